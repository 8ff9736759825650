// This file has the scenarios with stale reads and watches.

package main

import (
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/tikvrpc"

	"yadkv/tests/clients/go/hooked"
)

// staleReads checks that every replica serves a safe timestamp, and that a newer one still gives the right value.
func staleReads() {
	client, a := connect(), key("a")
	read := func(timestamp uint64, expected string) {
		snapshot := client.GetSnapshot(timestamp)
		snapshot.SetIsStalenessReadOnly(true)
		entry, err := snapshot.Get(ctx, a)
		must(err)
		expect(string(entry.Value) == expected, "a stale read returns %q, expected %q", entry.Value, expected)
	}
	write(client, "old", a)
	old := now(client)
	waitUntil("the timestamp is safe", func() bool { return client.GetMinSafeTS(oracle.GlobalTxnScope) >= old })

	served, rejected := map[uint64]bool{}, false
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		response, err := send()
		if request.StaleRead && err == nil {
			if regionError, _ := response.GetRegionError(); regionError == nil {
				served[request.Peer.StoreId] = true
			} else if regionError.DataIsNotReady != nil {
				rejected = true
			}
		}
		return response, err
	})
	value := ""
	waitUntil("all replicas have served a read, and one was not ready", func() bool {
		value += "+"
		write(client, value, a)
		read(now(client), value)
		read(old, "old")
		return len(served) == 3 && rejected
	})
}

// destroyedRange checks that a watch does not resume across a range deletion, which leaves no MVCC versions.
func destroyedRange() {
	client := connect()
	write(client, "old", key("a"))
	cursor := askDriver("first-cursor", key(""))
	_, err := client.DeleteRange(ctx, key("a"), key("b"), 1)
	must(err)
	askDriver("cursor-is-too-old", key(""), []byte(cursor))
}
