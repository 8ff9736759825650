// Command cache keeps a copy of the raw keys under config/. Its arguments are the addresses of stores.
package main

//go:generate protoc -I../../../../../proto/proto --go_out=Mwatchpb.proto=./watchpb:. --go-grpc_out=Mwatchpb.proto=./watchpb:. watchpb.proto

import (
	"context"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"yadkv/tests/clients/go/cache/watchpb"
)

func main() {
	stores, cache := os.Args[1:], map[string]string{}
	request := &watchpb.WatchRequest{Prefix: []byte("config/"), Snapshot: true}
	for attempt := 0; ; attempt++ {
		err := follow(stores[attempt%len(stores)], request, cache)
		if status.Code(err) != codes.Unavailable {
			log.Fatal(err)
		}
		time.Sleep(time.Second)
	}
}

// follow updates the cache and the request's cursor until the call fails.
func follow(store string, request *watchpb.WatchRequest, cache map[string]string) error {
	// Keepalive pings detect a store that has lost power.
	connection, err := grpc.NewClient(store,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second}))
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
		if response.Cursor != "" {
			request.Cursor = response.Cursor
			show(cache)
		}
	}
}

func apply(event *watchpb.Event, cache map[string]string) {
	key, end := string(event.Key), string(event.End)
	switch event.Kind {
	case watchpb.Event_PUT:
		cache[key] = string(event.Value)
	case watchpb.Event_DELETE:
		delete(cache, key)
	case watchpb.Event_DELETE_RANGE, watchpb.Event_RESET:
		maps.DeleteFunc(cache, func(other, _ string) bool { return key <= other && (end == "" || other < end) })
	}
}

func show(cache map[string]string) {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(cache)) {
		pairs = append(pairs, key+"="+cache[key])
	}
	fmt.Println(strings.Join(pairs, " "))
}
