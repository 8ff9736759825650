package main

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/oracle"
	"github.com/tikv/client-go/v2/txnkv"
)

type transactional struct {
	connect func() *txnkv.Client
	first   *txnkv.Client
}

func newTransactional(pd []string, v2 bool) keys {
	connect := func() *txnkv.Client {
		var options []txnkv.ClientOpt
		if v2 {
			options = append(options, txnkv.WithAPIVersion(kvrpcpb.APIVersion_V2), txnkv.WithKeyspace("DEFAULT"))
		}
		client, err := txnkv.NewClient(pd, options...)
		must(err)
		return client
	}
	return transactional{connect, connect()}
}

// quick begins a transaction with 1PC and async commit enabled.
func quick(client *txnkv.Client) *txnkv.KVTxn {
	change, err := client.Begin()
	must(err)
	change.SetEnable1PC(true)
	change.SetEnableAsyncCommit(true)
	return change
}

// put writes all pairs in one transaction.
func (t transactional) put(pairs [][2][]byte) {
	change := quick(t.first)
	for _, pair := range pairs {
		must(change.Set(pair[0], pair[1]))
	}
	must(change.Commit(context.Background()))
}

func each(client *txnkv.Client, start, end []byte, visit func(*txnkv.KVTxn, []byte)) {
	look, err := client.Begin()
	must(err)
	var names [][]byte
	found, err := look.Iter(start, end)
	must(err)
	for found.Valid() {
		names = append(names, append([]byte{}, found.Key()...))
		must(found.Next())
	}
	for _, name := range names {
		visit(look, name)
	}
	must(look.Commit(context.Background()))
}

func (t transactional) count(answer map[string]any) {
	count := func(client *txnkv.Client) (found int) {
		each(client, nil, nil, func(*txnkv.KVTxn, []byte) { found++ })
		return
	}
	fresh := t.connect()
	answer["first"], answer["fresh"], answer["cached"] = count(t.first), count(fresh), count(fresh)
}

func number(value []byte) int {
	if len(value) == 0 {
		return 0
	}
	number, err := strconv.Atoi(string(value))
	must(err)
	return number
}

// hold acquires a pessimistic lock on a key and returns its value.
func (t transactional) hold(change *txnkv.KVTxn, name []byte) ([]byte, error) {
	change.SetPessimistic(true)
	for {
		now, err := t.first.CurrentTimestamp(oracle.GlobalTxnScope)
		must(err)
		wait := kv.NewLockCtx(now, kv.LockAlwaysWait, time.Now())
		wait.InitReturnValues(1)
		err = change.LockKeys(context.Background(), wait, name)
		if err == nil {
			return wait.Values[string(name)].Value, nil
		}
		// After a write conflict, retry with a later for_update_ts.
		if !tikverr.IsErrWriteConflict(err) {
			return nil, err
		}
	}
}

// contend increments a counter concurrently and mirrors it to a second key. It returns the final
// value, or -1 if the two keys differ.
func (t transactional) contend(clients, times int, holds bool) int {
	ctx, name, other := context.Background(), []byte("number"), []byte("copy")
	read := func(change *txnkv.KVTxn, name []byte) int {
		found, err := change.Get(ctx, name)
		if !tikverr.IsErrNotFound(err) {
			must(err)
		}
		return number(found.Value)
	}
	var all sync.WaitGroup
	for range clients {
		all.Go(func() {
			for done := 0; done < times; {
				change, before := quick(t.first), 0
				if holds {
					found, err := t.hold(change, name)
					must(err)
					before = number(found)
				} else {
					before = read(change, name)
				}
				after := []byte(strconv.Itoa(before + 1))
				must(change.Set(name, after))
				must(change.Set(other, after))
				err := change.Commit(ctx)
				if err == nil {
					done++
				} else if holds || !tikverr.IsErrWriteConflict(err) {
					must(err)
				}
			}
		})
	}
	all.Wait()
	look := quick(t.connect())
	if found := read(look, name); found == read(look, other) {
		return found
	}
	return -1
}

// cross makes two transactions lock two keys in opposite orders, and counts the deadlock errors.
func (t transactional) cross() int {
	names := [][]byte{[]byte("copy"), []byte("number")}
	var began, all sync.WaitGroup
	var deadlocks atomic.Int32
	began.Add(len(names))
	for place, name := range names {
		all.Go(func() {
			change := quick(t.first)
			_, err := t.hold(change, name)
			must(err)
			began.Done()
			began.Wait()
			_, err = t.hold(change, names[1-place])
			var deadlock *tikverr.ErrDeadlock
			if errors.As(err, &deadlock) {
				deadlocks.Add(1)
			} else {
				must(err)
			}
			must(change.Rollback())
		})
	}
	all.Wait()
	return int(deadlocks.Load())
}

// spread reads each write back from any replica, or from learners, and counts the stale reads.
func (t transactional) spread(clients, times int, learners bool) int {
	ctx, from := context.Background(), kv.ReplicaReadMixed
	if learners {
		from = kv.ReplicaReadLearner
	}
	var all sync.WaitGroup
	var old atomic.Int32
	for client := range clients {
		all.Go(func() {
			name := []byte("spread" + strconv.Itoa(client))
			for time := range times {
				change := quick(t.first)
				must(change.Set(name, []byte(strconv.Itoa(time+1))))
				must(change.Commit(ctx))
				now, err := t.first.CurrentTimestamp(oracle.GlobalTxnScope)
				must(err)
				look := t.first.GetSnapshot(now)
				look.SetReplicaRead(from)
				found, err := look.Get(ctx, name)
				must(err)
				if number(found.Value) != time+1 {
					old.Add(1)
				}
			}
		})
	}
	all.Wait()
	return int(old.Load())
}

// outlive keeps reading in one transaction, and reports whether it gets the GC error once the safe
// point has passed its start_ts.
func (t transactional) outlive() bool {
	change := quick(t.first)
	for look := range 600 {
		time.Sleep(100 * time.Millisecond)
		// Read a new key each time, because the client caches earlier reads.
		_, err := change.Get(context.Background(), []byte("number"+strconv.Itoa(look)))
		if err != nil && !tikverr.IsErrNotFound(err) {
			// The store and the client use the same error text.
			return strings.Contains(err.Error(), "GC life time is shorter than transaction duration")
		}
	}
	return false
}

func (t transactional) remove(start, end []byte) {
	each(t.connect(), start, end, func(change *txnkv.KVTxn, name []byte) { must(change.Delete(name)) })
}
