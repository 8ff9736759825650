// Package hooked connects an unmodified client-go client whose requests to the stores pass through a hook.
// Tests use the hook to observe, delay or drop requests, as a network could.
package hooked

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap/zapcore"
)

// connectAttempts covers a PD election on a busy machine. client-go does not retry its first timestamp request.
const connectAttempts = 10

// Send forwards the hooked request to its store and waits for the response.
type Send func() (*tikvrpc.Response, error)

// Hook handles one request. Keys in the request do not have their keyspace prefix yet.
type Hook func(request *tikvrpc.Request, send Send) (*tikvrpc.Response, error)

// Client is a transactional API V2 client of the DEFAULT keyspace.
type Client struct {
	*txnkv.Client
	hook atomic.Pointer[Hook]
}

// Connect creates a client from a comma-separated list of PD addresses.
func Connect(pd string) (*Client, error) {
	// client-go logs to standard output, which the test programs need for their own protocol.
	log.SetLevel(zapcore.FatalLevel)
	for attempt := 1; ; attempt++ {
		inner, err := txnkv.NewClient(strings.Split(pd, ","),
			txnkv.WithAPIVersion(kvrpcpb.APIVersion_V2), txnkv.WithKeyspace("DEFAULT"))
		if err == nil {
			client := &Client{Client: inner}
			inner.SetTiKVClient(transport{inner.GetTiKVClient(), client})
			return client, nil
		}
		if attempt == connectAttempts {
			return nil, err
		}
		time.Sleep(time.Second)
	}
}

// SetHook routes all later requests through the hook, including those of background goroutines.
func (c *Client) SetHook(hook Hook) {
	c.hook.Store(&hook)
}

type transport struct {
	tikv.Client
	owner *Client
}

func (t transport) SendRequest(
	ctx context.Context, address string, request *tikvrpc.Request, timeout time.Duration,
) (*tikvrpc.Response, error) {
	send := func() (*tikvrpc.Response, error) {
		return t.Client.SendRequest(ctx, address, request, timeout)
	}
	if hook := t.owner.hook.Load(); hook != nil {
		return (*hook)(request, send)
	}
	return send()
}
