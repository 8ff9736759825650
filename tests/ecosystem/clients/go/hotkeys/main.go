// Command hotkeys moves money between ten accounts from many goroutines of client-go:
//
//	hotkeys PD_ADDRESSES optimistic|pessimistic CLIENTS SECONDS
//
// It prints the number of transfers, their rate and their p99 as JSON. An account is a decimal number under the key
// "hot/0" to "hot/9", and a missing one has 0, so the balances always add up to 0.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"

	"yadkv/tests/clients/go/hooked"
)

const (
	accounts = 10
	// The backoff after a lost attempt doubles up to this limit.
	backoffMax = 100 * time.Millisecond
)

var ctx = context.Background()

type bank struct {
	client        *hooked.Client
	isPessimistic bool
}

func main() {
	if len(os.Args) != 5 || !slices.Contains([]string{"optimistic", "pessimistic"}, os.Args[2]) {
		log.Fatal("usage: hotkeys PD_ADDRESSES optimistic|pessimistic CLIENTS SECONDS")
	}
	clients, err := strconv.Atoi(os.Args[3])
	check(err)
	seconds, err := strconv.Atoi(os.Args[4])
	check(err)
	client, err := hooked.Connect(os.Args[1])
	check(err)
	b := bank{client: client, isPessimistic: os.Args[2] == "pessimistic"}

	began := time.Now()
	end := began.Add(time.Duration(seconds) * time.Second)
	perClient := make([][]time.Duration, clients)
	var running sync.WaitGroup
	for index := range perClient {
		running.Add(1)
		go func() {
			defer running.Done()
			for time.Now().Before(end) {
				perClient[index] = append(perClient[index], b.transfer())
			}
		}()
	}
	running.Wait()
	elapsed := time.Since(began)
	awaitBackgroundCommits(client)

	latencies := slices.Concat(perClient...)
	slices.Sort(latencies)
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"transfers": len(latencies),
		"per_s":     float64(len(latencies)) / elapsed.Seconds(),
		"p99_ms":    latencies[len(latencies)*99/100].Milliseconds(),
	}))
}

// awaitBackgroundCommits locks and releases each account, which waits for the locks before it. client-go removes its
// locks in the background, and those that it leaves at its exit block other clients for 20 s.
func awaitBackgroundCommits(client *hooked.Client) {
	locker := bank{client: client, isPessimistic: true}
	for account := range accounts {
		txn, err := client.Begin()
		check(err)
		txn.SetPessimistic(true)
		_, err = locker.read(txn, fmt.Appendf(nil, "hot/%d", account))
		check(err)
		check(txn.Rollback())
	}
}

// transfer repeats one transfer until it commits, and returns the time that this took.
func (b bank) transfer() time.Duration {
	began := time.Now()
	pair := rand.Perm(accounts)[:2]
	slices.Sort(pair)
	keys := [][]byte{fmt.Appendf(nil, "hot/%d", pair[0]), fmt.Appendf(nil, "hot/%d", pair[1])}
	for backoff := time.Millisecond; ; backoff = min(2*backoff, backoffMax) {
		err := b.attempt(keys)
		if err == nil {
			return time.Since(began)
		}
		var deadlock *tikverr.ErrDeadlock
		var retryable *tikverr.ErrRetryable
		if !tikverr.IsErrWriteConflict(err) && !errors.As(err, &deadlock) && !errors.As(err, &retryable) {
			log.Fatal(err)
		}
		time.Sleep(rand.N(backoff))
	}
}

func (b bank) attempt(keys [][]byte) error {
	txn, err := b.client.Begin()
	if err != nil {
		return err
	}
	txn.SetEnableAsyncCommit(true)
	txn.SetEnable1PC(true)
	txn.SetPessimistic(b.isPessimistic)
	for index, key := range keys {
		value, err := b.read(txn, key)
		if err != nil {
			return errors.Join(err, txn.Rollback())
		}
		balance := 0
		if len(value) > 0 {
			balance, err = strconv.Atoi(string(value))
			check(err)
		}
		check(txn.Set(key, []byte(strconv.Itoa(balance+1-2*index))))
	}
	return txn.Commit(ctx)
}

// read returns the key's value, which a pessimistic transaction locks first.
func (b bank) read(txn *txnkv.KVTxn, key []byte) ([]byte, error) {
	if !b.isPessimistic {
		entry, err := txn.Get(ctx, key)
		if tikverr.IsErrNotFound(err) {
			return nil, nil
		}
		return entry.Value, err
	}
	// A lock request that meets a newer commit is repeated with a new timestamp, as a SQL statement is.
	for {
		forUpdateTS, err := b.client.GetTimestamp(ctx)
		if err != nil {
			return nil, err
		}
		lock := kv.NewLockCtx(forUpdateTS, kv.LockAlwaysWait, time.Now())
		lock.InitReturnValues(1)
		if err := txn.LockKeys(ctx, lock, key); !tikverr.IsErrWriteConflict(err) {
			return lock.Values[string(key)].Value, err
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
