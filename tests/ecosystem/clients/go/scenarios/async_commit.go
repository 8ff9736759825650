// This file has the scenarios in which other clients meet the locks of an async-commit transaction.

package main

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/config"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/txnlock"

	"yadkv/tests/clients/go/hooked"
)

func readWithGo(key []byte) string {
	client := connect()
	return readAt(client, now(client), key)
}

func readWithSDK(key []byte) string {
	return askDriver("sdk-get", key)
}

// insertAndDelete makes client-go send CheckNotExists for the key, which it does not list among the secondaries.
func insertAndDelete(txn *txnkv.KVTxn, key []byte) {
	must(txn.GetMemBuffer().SetWithFlags(key, []byte("inserted"), kv.SetPresumeKeyNotExists))
	must(txn.Delete(key))
}

// preventFallback keeps a slow machine from turning async commit into 2PC by exceeding max_commit_ts.
func preventFallback() {
	config.UpdateGlobal(func(config *config.Config) { config.TiKVClient.AsyncCommit.SafeWindow = waitTimeout })
}

// failedExistenceCheck has a reader meet a fully prewritten transaction whose CheckNotExists fails afterwards.
func failedExistenceCheck(read func(key []byte) string) {
	a, b := key("a"), key("b")
	splitAt(b)
	preventFallback()
	client, rival := connect(), connect()
	write(rival, "old", a)

	release := newEvent()
	rival.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if isCommitOf(request, b) {
			<-release.fired
		}
		return send()
	})
	holder := beginPessimistic(rival, twoPhase)
	lock(holder, longTTL, b)
	set(holder, "rival", b)
	holderCommit := inBackground(func() error { return holder.Commit(ctx) })
	waitUntilPrewritten(rival, b)

	txn := begin(client, asyncCommit)
	// client-go derives the TTL from the size. Two MiB give over 8 s, so the lock outlives the scenario on a slow machine too.
	set(txn, strings.Repeat("new ", 512<<10), a)
	insertAndDelete(txn, b)
	commit := inBackground(func() error { return txn.Commit(ctx) })
	expect(waitUntilPrewritten(rival, a).UseAsyncCommit, "the transaction must use async commit")
	reader := inBackground(func() string { return read(a) })
	// Nothing may happen in this time, so there is no condition to wait for.
	time.Sleep(1500 * time.Millisecond)
	release.fire()
	must(within(waitTimeout, "the rival commits", holderCommit))

	err := within(waitTimeout, "the commit returns", commit)
	expect(tikverr.IsErrWriteConflict(err) || tikverr.IsErrKeyExist(err), "the commit must fail, but returned %v", err)
	found := within(waitTimeout, "the reader returns", reader)
	expect(found == "old", "the reader saw %.20q, written by a transaction that failed", found)
	expectValue(rival, "old", a)
}

// insertThenDelete commits put(a), insert(b), delete(b), once with a live client and once with one that dies when acknowledged.
func insertThenDelete() {
	a, b := key("a"), key("b")
	splitAt(b)
	preventFallback()
	client, observer := connect(), connect()
	commit := func(value string) {
		txn := begin(client, asyncCommit)
		set(txn, value, a)
		insertAndDelete(txn, b)
		must(txn.Commit(ctx))
		expect(lockOn(observer, b) == nil, "b has a lock, which client-go will never commit")
		expectValue(observer, value, a)
		expectValue(observer, "", b)
	}
	commit("first")
	waitUntilUnlocked(observer, a)
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if request.Type == tikvrpc.CmdCommit {
			return drop()
		}
		return send()
	})
	commit("second")
}

type lockRemover func(client *hooked.Client, key []byte)

// latePrimaryPrewrite delays the primary's prewrite until a reader has pushed the transaction and another client has
// removed the pessimistic lock on the primary.
func latePrimaryPrewrite(remove lockRemover) {
	// An attempt proves little if the lock expires before the reader pushes it, or if a store's resolver rolls it back first.
	everPushed := false
	for _, attempt := range []string{"1", "2", "3", "4"} {
		pushed, committed := tryLatePrimaryPrewrite(key(attempt+"/primary"), key(attempt+"/secondary"), remove)
		if pushed && committed {
			return
		}
		everPushed = everPushed || pushed
	}
	expect(everPushed, "the reader never pushed the transaction")
}

func tryLatePrimaryPrewrite(primary, secondary []byte, remove lockRemover) (pushed, committed bool) {
	splitAt(primary, secondary)
	client, reader, writer := connect(), connect(), connect()
	// A new region raises max_ts to the present at its first async commit, which must not be the late prewrite.
	first := begin(writer, asyncCommit)
	set(first, "old", primary, secondary)
	must(first.Commit(ctx))
	waitUntilUnlocked(writer, primary)
	waitUntilUnlocked(writer, secondary)
	cutOff, reachable := newEvent(), newEvent()
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if isPrewriteOf(request, primary) || (request.Type == tikvrpc.CmdTxnHeartBeat && cutOff.hasFired()) {
			<-reachable.fired
		}
		return send()
	})
	var sawPush atomic.Bool
	reader.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		response, err := send()
		if err == nil && request.Type == tikvrpc.CmdCheckTxnStatus {
			if response.Resp.(*kvrpcpb.CheckTxnStatusResponse).Action == kvrpcpb.Action_MinCommitTSPushed {
				sawPush.Store(true)
			}
		}
		return response, err
	})

	txn := beginPessimistic(client, asyncCommit)
	lock(txn, 2*time.Second, primary)
	cutOff.fire()
	lock(txn, 10*time.Second, secondary)
	set(txn, "new", primary, secondary)
	commit := inBackground(func() error { return txn.Commit(ctx) })
	waitUntilPrewritten(writer, secondary)
	snapshot := now(reader)
	expect(readAt(reader, snapshot, secondary) == "old", "the reader saw an uncommitted write")

	remove(writer, primary)
	reachable.fire()
	err := within(waitTimeout, "the commit returns", commit)

	found := readAt(reader, snapshot, primary)
	expect(found == "old", "one snapshot shows the old secondary and the %s primary", found)
	if err == nil {
		expectValue(writer, "new", primary, secondary)
	} else {
		expectValue(writer, "old", primary, secondary)
	}
	return sawPush.Load(), err == nil
}

// removeWhenExpired resolves the key's lock as a blocked writer does, without a request that could raise max_ts.
// It polls, so that it removes the lock before a store's own lock resolver rolls the transaction back.
func removeWhenExpired(writer *hooked.Client, key []byte) {
	waitUntil("the writer removes the expired lock", func() bool {
		lock := lockOn(writer, key)
		if lock == nil {
			return true
		}
		// The resolver checks expiry against the last timestamp that its client has fetched.
		now(writer)
		backoffer := tikv.NewBackoffer(ctx, int(waitTimeout.Milliseconds()))
		_, err := writer.GetLockResolver().ResolveLocks(backoffer, 0, []*txnlock.Lock{lock})
		must(err)
		return false
	})
}

// removeWithRustCleanup runs the Rust client's cleanup_locks from the primary onwards. That client takes the removal of a
// pessimistic primary lock for a rollback, and asks the stores to roll back the secondaries.
func removeWithRustCleanup(_ *hooked.Client, primary []byte) {
	askDriver("rust-clean-up", primary, key("~"))
}
