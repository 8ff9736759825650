// Command worker runs client-go transactions, one step at a time, for the fault test in tests/ecosystem/tests/mixed_clients:
//
//	worker PD_ADDRESSES
//
// It reads one JSON request per line from standard input and writes one JSON response per line to standard output.
// The test chooses the steps, records the history, and kills this process at random moments.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv/transaction"

	"yadkv/tests/clients/go/hooked"
)

const (
	// pessimisticTTLMillis is short, so that the locks of a killed worker expire during the run.
	pessimisticTTLMillis = 3000
	// requestLimit is how long a store may take to respond. client-go's retries would hide a lost response from the test.
	requestLimit = 20 * time.Second
)

type request struct {
	Step        string            `json:"step"`
	Pessimistic bool              `json:"pessimistic"`
	Protocol    string            `json:"protocol"`
	Keys        []string          `json:"keys"`
	Reverse     bool              `json:"reverse"`
	Fair        bool              `json:"fair"`
	WaitMillis  int64             `json:"wait_ms"`
	Writes      map[string]string `json:"writes"`
	// CancelMicros is the time after which the step's context is cancelled, or 0 for never.
	CancelMicros int64 `json:"cancel_us"`
}

type response struct {
	Timestamp uint64      `json:"timestamp"`
	Protocol  string      `json:"protocol"`
	Pairs     [][2]string `json:"pairs"`
	Error     string      `json:"error,omitempty"`
	// Undetermined and LockWaitTimeout classify the error, and Cancelled says that the step's context was cancelled.
	Undetermined    bool `json:"undetermined"`
	LockWaitTimeout bool `json:"lock_wait_timeout"`
	Cancelled       bool `json:"cancelled"`
}

func main() {
	atomic.StoreUint64(&transaction.ManagedLockTTL, pessimisticTTLMillis)
	client, err := hooked.Connect(os.Args[1])
	exitOn(err)
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		kind := request.Type
		watchdog := time.AfterFunc(requestLimit, func() {
			exitOn(fmt.Errorf("a store did not respond to a %v request within %v", kind, requestLimit))
		})
		defer watchdog.Stop()
		return send()
	})
	session := session{client: client}
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var step request
		err := input.Decode(&step)
		if errors.Is(err, io.EOF) {
			return
		}
		exitOn(err)
		result, err := session.run(step)
		if err != nil {
			result.Error = fmt.Sprintf("%s: %v", step.Step, err)
			result.Undetermined = tikverr.IsErrorUndetermined(err)
			result.LockWaitTimeout = errors.Is(err, tikverr.ErrLockWaitTimeout)
		}
		exitOn(output.Encode(result))
	}
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "client-go worker:", err)
		os.Exit(1)
	}
}
