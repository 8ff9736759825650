// This file has the steps that several scenarios share.

package main

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
	"github.com/tikv/client-go/v2/txnkv/txnlock"

	"yadkv/tests/clients/go/hooked"
)

const (
	// waitTimeout bounds the wait for a condition that is certain to come true.
	waitTimeout = 60 * time.Second
	// longTTL is a lock TTL that does not expire during a scenario.
	longTTL = 2 * time.Minute
)

var ctx = context.Background()

type protocol int

const (
	twoPhase protocol = iota
	asyncCommit
	onePhase
)

func connect() *hooked.Client {
	client, err := hooked.Connect(pdAddresses)
	must(err)
	return client
}

func begin(client *hooked.Client, commit protocol) *txnkv.KVTxn {
	txn, err := client.Begin()
	must(err)
	txn.SetEnableAsyncCommit(commit == asyncCommit)
	txn.SetEnable1PC(commit == onePhase)
	return txn
}

func beginPessimistic(client *hooked.Client, commit protocol) *txnkv.KVTxn {
	txn := begin(client, commit)
	txn.SetPessimistic(true)
	return txn
}

// lock takes pessimistic locks that expire after the TTL, unless heartbeats extend it.
func lock(txn *txnkv.KVTxn, ttl time.Duration, keys ...[]byte) {
	setPessimisticTTL(ttl)
	must(txn.LockKeysWithWaitTime(ctx, kv.LockAlwaysWait, keys...))
}

func setPessimisticTTL(ttl time.Duration) {
	atomic.StoreUint64(&transaction.ManagedLockTTL, uint64(ttl.Milliseconds()))
}

func set(txn *txnkv.KVTxn, value string, keys ...[]byte) {
	for _, key := range keys {
		must(txn.Set(key, []byte(value)))
	}
}

// write commits the value to the keys and waits until their locks are gone.
func write(client *hooked.Client, value string, keys ...[]byte) {
	txn := begin(client, twoPhase)
	set(txn, value, keys...)
	must(txn.Commit(ctx))
	for _, key := range keys {
		waitUntilUnlocked(client, key)
	}
}

func now(client *hooked.Client) uint64 {
	timestamp, err := client.GetTimestamp(ctx)
	must(err)
	return timestamp
}

// readAt returns the key's value in a snapshot, or "" if the key does not exist there.
func readAt(client *hooked.Client, timestamp uint64, key []byte) string {
	entry, err := client.GetSnapshot(timestamp).Get(ctx, key)
	if !tikverr.IsErrNotFound(err) {
		must(err)
	}
	return string(entry.Value)
}

// expectValue checks the keys in one fresh snapshot.
func expectValue(client *hooked.Client, expected string, keys ...[]byte) {
	timestamp := now(client)
	for _, key := range keys {
		found := readAt(client, timestamp, key)
		expect(found == expected, "%s is %.20q, expected %q", key, found, expected)
	}
}

// lockOn returns the key's lock, or nil. It does not resolve the lock.
func lockOn(client *hooked.Client, key []byte) *txnlock.Lock {
	backoffer := tikv.NewBackoffer(ctx, int(waitTimeout.Milliseconds()))
	for {
		location, err := client.GetRegionCache().LocateKey(backoffer, key)
		must(err)
		scan := &kvrpcpb.ScanLockRequest{MaxVersion: math.MaxUint64, StartKey: key, EndKey: kv.NextKey(key), Limit: 1}
		response, err := client.SendReq(backoffer, tikvrpc.NewRequest(tikvrpc.CmdScanLock, scan), location.Region, waitTimeout)
		must(err)
		found := response.Resp.(*kvrpcpb.ScanLockResponse)
		if found.RegionError != nil {
			must(backoffer.Backoff(tikv.BoRegionMiss(), errors.New(found.RegionError.String())))
			continue
		}
		expect(found.Error == nil, "ScanLock failed: %v", found.Error)
		if len(found.Locks) == 0 {
			return nil
		}
		return txnlock.NewLock(found.Locks[0])
	}
}

func waitUntilUnlocked(client *hooked.Client, key []byte) {
	waitUntil("the lock on "+string(key)+" is gone", func() bool { return lockOn(client, key) == nil })
}

func waitUntilPrewritten(client *hooked.Client, key []byte) (found *txnlock.Lock) {
	waitUntil(string(key)+" is prewritten", func() bool {
		found = lockOn(client, key)
		return found != nil && !found.IsPessimistic()
	})
	return found
}

func waitUntilExpired(client *hooked.Client, lock *txnlock.Lock) {
	expiry := oracle.ExtractPhysical(lock.TxnID) + int64(lock.TTL)
	waitUntil("the lock expires", func() bool { return oracle.ExtractPhysical(now(client)) > expiry })
}

func waitUntil(what string, condition func() bool) {
	deadline := time.Now().Add(waitTimeout)
	for !condition() {
		expect(time.Now().Before(deadline), "not within %v: %s", waitTimeout, what)
		time.Sleep(20 * time.Millisecond)
	}
}

// inBackground starts the work and returns the channel of its result.
func inBackground[T any](work func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- work() }()
	return result
}

func within[T any](limit time.Duration, what string, result <-chan T) (value T) {
	select {
	case value = <-result:
	case <-time.After(limit):
		fail("not within %v: %s", limit, what)
	}
	return value
}

// event is a signal that fires at most once and can be awaited by many goroutines.
type event struct {
	fired chan struct{}
	fire  func()
}

func newEvent() event {
	fired := make(chan struct{})
	return event{fired, sync.OnceFunc(func() { close(fired) })}
}

func (e event) hasFired() bool {
	select {
	case <-e.fired:
		return true
	default:
		return false
	}
}

func containsKey(keys [][]byte, key []byte) bool {
	return slices.ContainsFunc(keys, func(other []byte) bool { return slices.Equal(other, key) })
}

func isCommitOf(request *tikvrpc.Request, key []byte) bool {
	return request.Type == tikvrpc.CmdCommit && containsKey(request.Commit().Keys, key)
}

func isPrewriteOf(request *tikvrpc.Request, key []byte) bool {
	hasKey := func(mutation *kvrpcpb.Mutation) bool { return slices.Equal(mutation.Key, key) }
	return request.Type == tikvrpc.CmdPrewrite && slices.ContainsFunc(request.Prewrite().Mutations, hasKey)
}

// drop keeps a request from its store until the process exits.
func drop() (*tikvrpc.Response, error) {
	select {}
}
