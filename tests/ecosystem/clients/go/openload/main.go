// Command openload makes one call of client-go for each number on its standard input, without waiting for earlier ones:
//
//	openload PD_ADDRESSES scans|puts|transactions
//
// When a call ends, it prints the number and whether the call has succeeded. The benchmark `overload` sets the pace.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/rawkv"

	"yadkv/tests/clients/go/hooked"
)

// These match the benchmark's loads of the SDK.
const (
	timeout     = 20 * time.Second
	scanKeys    = 1000
	writtenKeys = 1 << 16
)

type call func(ctx context.Context, key int) error

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: openload PD_ADDRESSES scans|puts|transactions")
	}
	send, isKnown := connect(os.Args[1])[os.Args[2]]
	if !isKnown {
		log.Fatalf("no such load: %s", os.Args[2])
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var number int
		_, err := fmt.Sscan(lines.Text(), &number)
		check(err)
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			fmt.Println(number, send(ctx, number%writtenKeys) == nil)
		}()
	}
}

func connect(pd string) map[string]call {
	transactions, err := hooked.Connect(pd)
	check(err)
	raw, err := rawkv.NewClientWithOpts(context.Background(), strings.Split(pd, ","),
		rawkv.WithAPIVersion(kvrpcpb.APIVersion_V2), rawkv.WithKeyspace("DEFAULT"))
	check(err)
	value := make([]byte, 64<<10)
	_, err = rand.Read(value)
	check(err)
	return map[string]call{
		"scans": func(ctx context.Context, _ int) error {
			_, _, err := raw.Scan(ctx, []byte("scan/"), []byte("scan0"), scanKeys)
			return err
		},
		"puts": func(ctx context.Context, key int) error {
			return raw.Put(ctx, fmt.Appendf(nil, "put/%d", key), value)
		},
		"transactions": func(ctx context.Context, key int) error {
			txn, err := transactions.Begin()
			if err != nil {
				return err
			}
			check(txn.Set(fmt.Appendf(nil, "a/%d", key), value[:16<<10]))
			check(txn.Set(fmt.Appendf(nil, "z/%d", key), value[:16<<10]))
			return txn.Commit(ctx)
		},
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
