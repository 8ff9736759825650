// This file has the scenarios in which a region changes its leader or its range during a request.

package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	pd "github.com/tikv/pd/client"
	"github.com/tikv/pd/client/clients/router"
	"github.com/tikv/pd/client/opt"

	"yadkv/tests/clients/go/hooked"
)

// leaderStepsDown makes the leader replicate the deciding request and step down before it hears an acknowledgement.
// The application gives up at the first region error, which client-go takes as proof that the request had no effect.
func leaderStepsDown(commit protocol) {
	a := key("a")
	preventFallback()
	client, observer := connect(), connect()
	write(client, "old", a)

	var killed uint32
	var oldLeader string
	isolated := newEvent()
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		decides := isCommitOf(request, a) || (commit == onePhase && isPrewriteOf(request, a))
		if !decides || isolated.hasFired() {
			return send()
		}
		oldLeader = askDriver("deafen-leader", a)
		isolated.fire()
		response, err := send()
		if err == nil {
			if regionError, _ := response.GetRegionError(); regionError != nil {
				atomic.StoreUint32(&killed, 1)
			}
		}
		return response, err
	})
	txn := begin(client, commit)
	txn.SetVars(kv.NewVariables(&killed))
	set(txn, "new", a)
	result := inBackground(func() error { return txn.Commit(ctx) })
	within(waitTimeout, "the deciding request is sent", isolated.fired)
	askDriver("heal-after-election", a, []byte(oldLeader))

	switch err := within(waitTimeout, "the commit returns", result); {
	case err == nil:
		expectValue(observer, "new", a)
	case tikverr.IsErrorUndetermined(err):
		found := readAt(observer, now(observer), a)
		expect(found == "old" || found == "new", "a is %q", found)
	default:
		found := readAt(observer, now(observer), a)
		expect(found == "old", "the commit failed with %q, but a is %q", err, found)
	}
}

// mergingPD runs a function before the first GetPrevRegion request.
type mergingPD struct {
	pd.Client
	merge func()
}

func (p mergingPD) GetPrevRegion(ctx context.Context, key []byte, options ...opt.GetRegionOption) (*router.Region, error) {
	p.merge()
	return p.Client.GetPrevRegion(ctx, key, options...)
}

// reverseScanDuringMerge removes the boundary that the scanner has just found with GetRegion, before its GetPrevRegion.
func reverseScanDuringMerge() {
	const total = 900
	var keys [][]byte
	for number := range total {
		keys = append(keys, key(fmt.Sprintf("%03d", number)))
	}
	splitAt(keys[300], keys[600])
	writer := connect()
	txn := begin(writer, twoPhase)
	set(txn, "value", keys...)
	must(txn.Commit(ctx))
	waitUntilUnlocked(writer, keys[300])
	waitUntilUnlocked(writer, keys[600])

	// A fresh client has an empty region cache, so it asks PD at every boundary.
	client, merged := connect(), false
	merge := sync.OnceFunc(func() {
		askDriver("merge-at", keys[600])
		merged = true
	})
	tikv.StoreProbe{KVStore: client.KVStore}.SetRegionCachePDClient(mergingPD{client.GetPDClient(), merge})
	scanner, err := client.GetSnapshot(now(client)).IterReverse(key("999"), keys[0])
	must(err)
	found := 0
	for ; scanner.Valid(); found++ {
		expected := keys[total-1-found]
		expect(string(scanner.Key()) == string(expected), "the scan returned %s in place of %s", scanner.Key(), expected)
		must(scanner.Next())
	}
	expect(merged, "the scan sent no GetPrevRegion")
	expect(found == total, "the scan returned %d of %d keys and no error", found, total)
}
