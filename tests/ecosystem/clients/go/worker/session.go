// This file translates each step into calls of client-go.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"

	"yadkv/tests/clients/go/hooked"
)

// lockAttempts bounds the retries, each with a new for_update_ts, of a lock request that meets a newer version.
const lockAttempts = 5

// session holds the worker's one open transaction.
type session struct {
	client *hooked.Client
	txn    *txnkv.KVTxn
}

func (s *session) run(step request) (result response, err error) {
	// A step that succeeds keeps its context alive, because client-go's background work may still use it.
	ctx, cancel := context.WithCancel(context.Background())
	timer := time.AfterFunc(time.Duration(step.CancelMicros)*time.Microsecond, func() {
		if step.CancelMicros > 0 {
			cancel()
		}
	})
	defer func() {
		timer.Stop()
		result.Cancelled = ctx.Err() != nil
	}()
	switch step.Step {
	case "begin":
		return s.begin(step)
	case "get":
		return s.get(ctx, step)
	case "scan":
		return s.scan(step)
	case "lock":
		return s.lock(ctx, step)
	case "commit":
		return s.commit(ctx, step)
	case "rollback":
		return response{}, s.txn.Rollback()
	}
	panic(fmt.Sprintf("unknown step %q", step.Step))
}

func (s *session) begin(step request) (result response, err error) {
	if s.txn, err = s.client.Begin(); err != nil {
		return result, err
	}
	s.txn.SetPessimistic(step.Pessimistic)
	s.txn.SetEnableAsyncCommit(step.Protocol == "async_commit")
	s.txn.SetEnable1PC(step.Protocol == "1pc")
	return response{Timestamp: s.txn.StartTS()}, nil
}

func keysOf(step request) (keys [][]byte) {
	for _, key := range step.Keys {
		keys = append(keys, []byte(key))
	}
	return keys
}

func (s *session) get(ctx context.Context, step request) (result response, err error) {
	keys := keysOf(step)
	if len(keys) == 1 {
		entry, err := s.txn.Get(ctx, keys[0])
		if tikverr.IsErrNotFound(err) {
			return result, nil
		}
		return response{Pairs: [][2]string{{step.Keys[0], string(entry.Value)}}}, err
	}
	entries, err := s.txn.BatchGet(ctx, keys)
	for key, entry := range entries {
		result.Pairs = append(result.Pairs, [2]string{key, string(entry.Value)})
	}
	return result, err
}

// scan reads the range from the step's first key to its second.
func (s *session) scan(step request) (result response, err error) {
	bounds := keysOf(step)
	open, from, to := s.txn.Iter, bounds[0], bounds[1]
	if step.Reverse {
		open, from, to = s.txn.IterReverse, to, from
	}
	scanner, err := open(from, to)
	for err == nil && scanner.Valid() {
		result.Pairs = append(result.Pairs, [2]string{string(scanner.Key()), string(scanner.Value())})
		err = scanner.Next()
	}
	return result, err
}

func (s *session) lock(ctx context.Context, step request) (result response, err error) {
	if step.Fair {
		s.txn.StartAggressiveLocking()
		defer func() {
			// client-go leaves this mode by itself when a call has several keys.
			if !s.txn.IsInAggressiveLockingMode() {
				return
			}
			if err == nil {
				s.txn.DoneAggressiveLocking(ctx)
			} else {
				s.txn.CancelAggressiveLocking(context.Background())
			}
		}()
	}
	began := time.Now()
	for range lockAttempts {
		var forUpdateTS uint64
		if forUpdateTS, err = s.client.GetTimestamp(ctx); err != nil {
			return result, err
		}
		call := kv.NewLockCtx(forUpdateTS, step.WaitMillis, began)
		call.InitReturnValues(len(step.Keys))
		if err = s.txn.LockKeys(ctx, call, keysOf(step)...); tikverr.IsErrWriteConflict(err) {
			continue
		}
		for key, found := range call.Values {
			if found.Exists {
				result.Pairs = append(result.Pairs, [2]string{key, string(found.Value)})
			}
		}
		break
	}
	return result, err
}

func (s *session) commit(ctx context.Context, step request) (response, error) {
	for key, value := range step.Writes {
		exitOn(s.txn.Set([]byte(key), []byte(value)))
	}
	var info transaction.TxnInfo
	s.txn.SetCommitCallback(func(text string, _ error) { exitOn(json.Unmarshal([]byte(text), &info)) })
	err := s.txn.Commit(ctx)
	return response{Timestamp: info.CommitTS, Protocol: info.TxnCommitMode}, err
}
