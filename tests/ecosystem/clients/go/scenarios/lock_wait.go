// This file has the scenarios in which a pessimistic transaction waits for another one.

package main

import (
	"errors"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
)

// hibernatedLockWait waits, with a limit, for a dead client's lock in a region that gets no other traffic.
func hibernatedLockWait() {
	a := key("a")
	dead, client := connect(), connect()
	// The first heartbeat is due after half of the TTL, so the holder stays silent.
	lock(beginPessimistic(dead, twoPhase), 10*longTTL, a)
	// A short limit ends while the request still keeps the region awake. A long one ends after it has hibernated again.
	for _, limit := range []time.Duration{500 * time.Millisecond, 2500 * time.Millisecond} {
		askDriver("wait-for-hibernation", a)
		txn := beginPessimistic(client, twoPhase)
		wait := inBackground(func() error { return txn.LockKeysWithWaitTime(ctx, limit.Milliseconds(), a) })
		err := within(limit+4*time.Second, "the lock wait ends", wait)
		expect(errors.Is(err, tikverr.ErrLockWaitTimeout), "the wait must time out, but returned %v", err)
	}
}

// fairLocking waits for a key for longer than a store holds one request, in the mode that client-go also calls aggressive.
func fairLocking() {
	a := key("a")
	client := connect()
	holder := beginPessimistic(client, twoPhase)
	lock(holder, longTTL, a)

	impatient := beginPessimistic(client, twoPhase)
	impatient.StartAggressiveLocking()
	err := impatient.LockKeysWithWaitTime(ctx, 100, a)
	expect(errors.Is(err, tikverr.ErrLockWaitTimeout), "the short wait must time out, but returned %v", err)

	txn := beginPessimistic(client, twoPhase)
	txn.StartAggressiveLocking()
	request := kv.NewLockCtx(now(client), kv.LockAlwaysWait, time.Now())
	request.InitReturnValues(1)
	wait := inBackground(func() error { return txn.LockKeys(ctx, request, a) })
	select {
	case err := <-wait:
		fail("the wait ended while the key was held: %v", err)
	case <-time.After(1500 * time.Millisecond):
	}
	set(holder, "holder", a)
	must(holder.Commit(ctx))
	must(within(waitTimeout, "the waiter gets the lock", wait))
	found := request.Values[string(a)]
	expect(string(found.Value) == "holder", "the lock returned the value %q", found.Value)
	expect(found.LockedWithConflictTS != 0, "the lock did not report the holder's newer commit")
	txn.DoneAggressiveLocking(ctx)
	set(txn, "waiter", a)
	must(txn.Commit(ctx))
	expectValue(client, "waiter", a)
}

// crossedPrewrites has two pessimistic transactions each prewrite, without locking it first, the key that the other holds.
func crossedPrewrites() {
	keys := [][]byte{key("a"), key("b")}
	names := []string{"first", "second"}
	splitAt(keys[1])
	client := connect()
	write(client, "old", keys...)
	var txns []*txnkv.KVTxn
	for index, name := range names {
		txn := beginPessimistic(connect(), twoPhase)
		lock(txn, longTTL, keys[index])
		set(txn, name, keys...)
		txns = append(txns, txn)
	}
	var commits []<-chan error
	for _, txn := range txns {
		commits = append(commits, inBackground(func() error { return txn.Commit(ctx) }))
	}
	winner, deadline := "old", time.Now().Add(10*time.Second)
	for index, commit := range commits {
		err := within(time.Until(deadline), "both commits return", commit)
		expect(!tikverr.IsErrorUndetermined(err), "the %s commit has no certain outcome", names[index])
		if err == nil {
			expect(winner == "old", "both transactions committed")
			winner = names[index]
		}
	}
	expectValue(client, winner, keys...)
}
