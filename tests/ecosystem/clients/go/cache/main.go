// Command cache keeps a copy of the raw keys under config/. Its arguments are the addresses of stores.
package main

//go:generate protoc -I../../../../../proto/proto --go_out=Mwatchpb.proto=./watchpb:. --go-grpc_out=Mwatchpb.proto=./watchpb:. watchpb.proto

import (
	"context"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"yadkv/tests/clients/go/cache/watchpb"
)

func main() {
	stores, cache := os.Args[1:], map[string]*watchpb.Event{}
	request := &watchpb.WatchRequest{Prefix: []byte("config/"), Snapshot: true}
	for attempt := 0; ; attempt++ {
		err := follow(stores[attempt%len(stores)], request, cache)
		if status.Code(err) != codes.Unavailable {
			log.Fatal(err)
		}
		time.Sleep(time.Second)
	}
}

// follow updates the cache and the request's position until the call fails.
func follow(store string, request *watchpb.WatchRequest, cache map[string]*watchpb.Event) error {
	connection, err := grpc.NewClient(store,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		// A value may exceed gRPC's default of 4 MiB.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		// These detect a store that hangs or has lost power, during the call and before it.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 5 * time.Second}))
	if err != nil {
		return err
	}
	defer connection.Close()
	stream, err := watchpb.NewWatchClient(connection).Watch(context.Background(), request)
	if err != nil {
		return err
	}
	for {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, event := range response.Events {
			apply(event, cache)
		}
		if response.ResumePoint != "" {
			request.ResumePoint = response.ResumePoint
		}
		if response.Cursor != "" {
			request.Cursor = response.Cursor
			show(cache)
		}
	}
}

func apply(event *watchpb.Event, cache map[string]*watchpb.Event) {
	key, end := string(event.Key), string(event.End)
	switch event.Kind {
	case watchpb.Event_PUT:
		cache[key] = event
	case watchpb.Event_DELETE:
		delete(cache, key)
	case watchpb.Event_DELETE_RANGE, watchpb.Event_RESET:
		maps.DeleteFunc(cache, func(other string, _ *watchpb.Event) bool { return key <= other && (end == "" || other < end) })
	}
}

func show(cache map[string]*watchpb.Event) {
	// Expiring is not an event, so the cache checks the time itself.
	now := uint64(time.Now().UnixMilli())
	maps.DeleteFunc(cache, func(_ string, put *watchpb.Event) bool { return put.ExpiresMs != 0 && put.ExpiresMs <= now })
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(cache)) {
		pairs = append(pairs, key+"="+string(cache[key].Value))
	}
	fmt.Println(strings.Join(pairs, " "))
}
