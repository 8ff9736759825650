// This file has the scenarios for client options that a store must either honour or refuse with an error.

package main

import (
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"

	"yadkv/tests/clients/go/hooked"
)

// pipelined expects an error for a kind of transaction that the stores do not support.
func pipelined() {
	a := key("a")
	client := connect()
	txn, err := client.Begin(tikv.WithPipelinedMemDB())
	must(err)
	set(txn, "new", a)
	err = within(10*time.Second, "the commit returns", inBackground(func() error { return txn.Commit(ctx) }))
	expect(err != nil && !tikverr.IsErrorUndetermined(err), "the commit must fail, but returned %v", err)
	expectValue(client, "", a)
}

// commitTSOfLockedKey asks for the commit timestamp of secondary keys whose Commit requests were lost.
func commitTSOfLockedKey() {
	primary, forGet, forBatchGet := key("a"), key("b"), key("c")
	splitAt(forGet, forBatchGet)
	client, reader := connect(), connect()
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if request.Type == tikvrpc.CmdCommit && !isCommitOf(request, primary) {
			return drop()
		}
		return send()
	})
	// A reader resolves locks in the background and retries at once. The delay lets the retry find the lock still there.
	reader.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if request.Type == tikvrpc.CmdResolveLock {
			time.Sleep(300 * time.Millisecond)
		}
		return send()
	})
	txn := begin(client, twoPhase)
	set(txn, "new", primary, forGet, forBatchGet)
	must(txn.Commit(ctx))
	expected := kv.NewValueEntry([]byte("new"), transaction.TxnProbe{KVTxn: txn}.GetCommitTS())
	check := func(call string, found kv.ValueEntry, err error) {
		expect(err == nil, "%s failed: %v", call, err)
		matches := string(found.Value) == "new" && found.CommitTS == expected.CommitTS
		expect(matches, "%s returned %v, expected %v", call, found, expected)
	}

	waitUntilPrewritten(reader, forGet)
	entry, err := reader.GetSnapshot(now(reader)).Get(ctx, forGet, kv.WithReturnCommitTS())
	check("Get", entry, err)
	waitUntilPrewritten(reader, forBatchGet)
	entries, err := reader.GetSnapshot(now(reader)).BatchGet(ctx, [][]byte{forBatchGet}, kv.WithReturnCommitTS())
	check("BatchGet", entries[string(forBatchGet)], err)
}

// readCommittedWithChecks reads with RCCheckTS, which must fail instead of returning a version that has been overwritten.
func readCommittedWithChecks() {
	changed, unchanged := key("a"), key("b")
	client := connect()
	write(client, "old", changed, unchanged)
	timestamp := now(client)
	write(client, "new", changed)
	snapshot := func() *txnkv.KVSnapshot {
		snapshot := client.GetSnapshot(timestamp)
		snapshot.SetIsolationLevel(txnkv.RCCheckTS)
		return snapshot
	}

	entry, err := snapshot().Get(ctx, unchanged)
	expect(err == nil && string(entry.Value) == "old", "Get of the unchanged key returned %q, %v", entry.Value, err)
	entry, err = snapshot().Get(ctx, changed)
	expect(tikverr.IsErrWriteConflict(err), "Get must report a write conflict, but returned %q, %v", entry.Value, err)
	_, err = snapshot().BatchGet(ctx, [][]byte{changed, unchanged})
	expect(tikverr.IsErrWriteConflict(err), "BatchGet must report a write conflict, but returned %v", err)
	_, err = snapshot().Iter(changed, key("c"))
	expect(tikverr.IsErrWriteConflict(err), "the scan must report a write conflict, but returned %v", err)
}
