// Command access runs client-go's operations under a key prefix, and prints "ok" or the error for each.
// Its arguments are the PD addresses, the CA, a certificate, its key, and the prefix.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap/zapcore"
)

var ctx = context.Background()

func main() {
	log.SetLevel(zapcore.FatalLevel)
	pd, prefix := strings.Split(os.Args[1], ","), os.Args[5]
	security := config.NewSecurity(os.Args[2], os.Args[3], os.Args[4], nil)
	config.UpdateGlobal(func(global *config.Config) { global.Security = security })
	key, fresh, end := []byte(prefix+"key"), []byte(prefix+"new"), []byte(prefix+"z")

	raw, err := rawkv.NewClientWithOpts(ctx, pd, rawkv.WithSecurity(security),
		rawkv.WithAPIVersion(kvrpcpb.APIVersion_V2), rawkv.WithKeyspace("DEFAULT"))
	must(err)
	rawOperations(raw, key, fresh, end)
	client, err := txnkv.NewClient(pd, txnkv.WithAPIVersion(kvrpcpb.APIVersion_V2), txnkv.WithKeyspace("DEFAULT"))
	must(err)
	transactions(client, key, fresh, end)
}

func rawOperations(raw *rawkv.Client, key, fresh, end []byte) {
	value, err := raw.Get(ctx, key)
	report("read raw get", value != nil, err)
	values, err := raw.BatchGet(ctx, [][]byte{key})
	report("read raw batch", len(values) == 1 && len(values[0]) > 0, err)
	_, values, err = raw.Scan(ctx, key, end, 1)
	report("read raw scan", len(values) == 1 && len(values[0]) > 0, err)
	_, values, err = raw.ReverseScan(ctx, end, key, 1)
	report("read raw reverse", len(values) == 1 && len(values[0]) > 0, err)
	sum, err := raw.Checksum(ctx, key, end)
	report("read raw checksum", sum.TotalKvs > 0, err)
	report("write raw put", true, raw.Put(ctx, fresh, []byte("value")))
	report("write raw batch", true, raw.BatchPut(ctx, [][]byte{fresh}, [][]byte{[]byte("value")}))
	report("write raw delete range", true, raw.DeleteRange(ctx, fresh, end))
}

func transactions(client *txnkv.Client, key, fresh, end []byte) {
	begin := func() *txnkv.KVTxn {
		txn, err := client.Begin()
		must(err)
		return txn
	}
	_, err := begin().Get(ctx, key)
	report("read get", true, err)
	values, err := begin().BatchGet(ctx, [][]byte{key})
	report("read batch", len(values) == 1, err)
	rows, err := begin().Iter(key, end)
	report("read scan", err == nil && rows.Valid(), err)
	rows, err = begin().IterReverse(end, key)
	report("read reverse", err == nil && rows.Valid(), err)
	for _, mode := range []string{"2PC", "async commit", "1PC", "pessimistic"} {
		txn := begin()
		txn.SetEnableAsyncCommit(mode == "async commit")
		txn.SetEnable1PC(mode == "1PC")
		txn.SetPessimistic(mode == "pessimistic")
		err = nil
		if txn.IsPessimistic() {
			err = txn.LockKeysWithWaitTime(ctx, kv.LockAlwaysWait, fresh)
		}
		if err == nil {
			must(txn.Set(fresh, []byte("value")))
			err = txn.Commit(ctx)
		}
		report("write "+mode, true, err)
	}
}

func report(name string, isFound bool, err error) {
	if err == nil && !isFound {
		err = errors.New("missing")
	}
	if err != nil {
		fmt.Printf("%s\t%q\n", name, err.Error())
		return
	}
	fmt.Printf("%s\tok\n", name)
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
