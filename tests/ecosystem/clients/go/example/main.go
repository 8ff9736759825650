// Command example is the Go example of the manual. Its argument is a PD address.

// ANCHOR: example
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
)

func main() {
	ctx, pd := context.Background(), os.Args[1:]

	// API V2 with the keyspace DEFAULT holds the same keys that the yadkv CLI uses.
	raw, err := rawkv.NewClientWithOpts(ctx, pd,
		rawkv.WithAPIVersion(kvrpcpb.APIVersion_V2), rawkv.WithKeyspace("DEFAULT"))
	check(err)
	defer raw.Close()
	check(raw.Put(ctx, []byte("greeting"), []byte("hello from Go")))
	greeting, err := raw.Get(ctx, []byte("greeting"))
	check(err)
	fmt.Println(string(greeting))

	client, err := txnkv.NewClient(pd,
		txnkv.WithAPIVersion(kvrpcpb.APIVersion_V2), txnkv.WithKeyspace("DEFAULT"))
	check(err)
	defer client.Close()
	txn, err := client.Begin()
	check(err)
	check(txn.Set([]byte("ada"), []byte("9")))
	check(txn.Set([]byte("bob"), []byte("1")))
	check(txn.Commit(ctx))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// ANCHOR_END: example
