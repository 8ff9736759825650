// This file has the scenario in which a pessimistic transaction changes its primary key and leaves a lock that names the old one.

package main

import (
	"errors"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/tikvrpc"

	"yadkv/tests/clients/go/hooked"
)

// oldPrimary says what the transaction does with the key that it first chose as its primary.
type oldPrimary int

const (
	// lockedAgain makes it a secondary, which a careless resolver mistakes for an expired primary.
	lockedAgain oldPrimary = iota
	// abandoned leaves it unlocked, which a careless resolver caches as a rollback of the whole transaction.
	abandoned
	// leftLocked keeps its lock too, whose expiry a careless resolver takes for a rollback of the whole transaction.
	leftLocked
)

// resolver removes the left-over lock, and may then meet the transaction's secondary lock.
type resolver func(observer *hooked.Client, leftOver, secondary []byte)

func resolveWithSDK(_ *hooked.Client, leftOver, secondary []byte) {
	askDriver("sdk-put", leftOver)
	found := askDriver("sdk-get", secondary)
	expect(found == "old", "the SDK read %q before the transaction committed", found)
}

// resolveWithRust puts both locks into one region. The Rust client takes the old primary's expiry for a rollback, and asks
// the store to roll back all of the transaction's locks in that region.
func resolveWithRust(_ *hooked.Client, leftOver, secondary []byte) {
	askDriver("merge-at", secondary)
	askDriver("rust-put", leftOver)
}

// resolveWithStore relies on GC, which makes the stores resolve every lock that is older than the GC life time.
func resolveWithStore(observer *hooked.Client, leftOver, _ []byte) {
	askDriver("shorten-gc-life")
	waitUntilUnlocked(observer, leftOver)
	askDriver("restore-gc-life")
}

func stalePrimary(old oldPrimary, resolve resolver) {
	a, b, afterB, c, d := key("a"), key("b"), key("bb"), key("c"), key("d")
	splitAt(b, afterB, c, d)
	client, observer := connect(), connect()
	write(observer, "old", a, b, afterB, c, d)
	lock(beginPessimistic(observer, twoPhase), longTTL, c)

	committing, resolved := newEvent(), newEvent()
	client.SetHook(func(request *tikvrpc.Request, send hooked.Send) (*tikvrpc.Response, error) {
		if request.Type == tikvrpc.CmdPessimisticRollback && (old == leftLocked || containsKey(request.PessimisticRollback().Keys, b)) {
			return &tikvrpc.Response{Resp: &kvrpcpb.PessimisticRollbackResponse{}}, nil
		}
		// A late heartbeat for the old primary would extend its lock by the TTL that is meant for the new one.
		if request.Type == tikvrpc.CmdTxnHeartBeat && string(request.TxnHeartBeat().PrimaryLock) == string(a) {
			return drop()
		}
		if isCommitOf(request, d) {
			committing.fire()
			<-resolved.fired
		}
		return send()
	})
	txn := beginPessimistic(client, twoPhase)
	setPessimisticTTL(time.Second)
	err := txn.LockKeysWithWaitTime(ctx, 100, a, b, c)
	expect(errors.Is(err, tikverr.ErrLockWaitTimeout), "locking c must time out, but returned %v", err)
	if old != leftLocked {
		waitUntilUnlocked(observer, a)
	}
	leftOver := lockOn(observer, b)
	expect(leftOver != nil && string(leftOver.Primary) == string(a), "b must have a lock that names a: %v", leftOver)

	secondary := a
	if old != lockedAgain {
		secondary = afterB
	}
	lock(txn, longTTL, d)
	lock(txn, time.Second, secondary)
	set(txn, "new", d, secondary)
	commit := inBackground(func() error { return txn.Commit(ctx) })
	within(waitTimeout, "the transaction commits its primary", committing.fired)
	waitUntilExpired(observer, waitUntilPrewritten(observer, secondary))
	resolve(observer, b, secondary)
	resolved.fire()
	must(within(waitTimeout, "the commit returns", commit))
	expectValue(observer, "new", d, secondary)
}
