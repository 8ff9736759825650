//! Builds and sends the prewrites of a commit, and deals with the locks that block them.

use super::{Committer, PREWRITE, blind, ttl_ms};
use crate::planted::{self, Planted};
use crate::routing::expect;
use crate::routing::retry::RetryBudget;
use crate::txn::lock_resolver::{Others, Resolution, has_expired, resolves_others};
use crate::txn::lock_wait::LockWaiter;
use crate::txn::{TransactionError, TransactionResult};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use yadkv_proto::kvrpcpb::{
    Assertion, AssertionLevel, Context, KeyError, LockInfo, Mutation, Op, PrewriteRequest,
    PrewriteResponse,
};

/// The prewrite fields that enable async commit and 1PC.
pub(super) struct AsyncCommit {
    /// Orders this transaction after all that were committed before the call to `commit`.
    pub(super) min_commit_ts: u64,
    pub(super) secondaries: Vec<Bytes>,
}

/// The kind of lock that a prewrite asks for.
#[derive(Clone, Copy)]
pub(super) enum Locking<'a> {
    AsyncCommit(&'a AsyncCommit),
    /// No lock if the store commits in one phase, at or above this timestamp. Otherwise locks for 2PC.
    OnePhase {
        min_commit_ts: u64,
    },
    /// Locks for 2PC, whose commit timestamp a reader may push above its snapshot.
    Pushable,
    /// Locks for 2PC, for which a reader waits.
    Unpushable,
}

impl Committer {
    /// Prewrites the mutations and returns the `min_commit_ts` of each response.
    pub(super) async fn prewrite(
        &self,
        budget: &mut RetryBudget,
        mut mutations: Vec<Mutation>,
        locking: Locking<'_>,
    ) -> TransactionResult<Vec<u64>> {
        let router = &self.shared.router;
        let mut others = self.budget(PREWRITE).within(budget);
        let mut times = Vec::new();
        while !mutations.is_empty() {
            let make =
                |context, mutations| self.prewrite_request(context, mutations, locking).into();
            let on_known = |sent: &[Mutation], response: Option<&StoreResponse>| {
                self.reached.on_known(sent, response)
            };
            let sent = router.send_all(budget, mutations, make, &on_known).await;
            // The prewrites may have extended the deadline.
            others = others.within(budget);
            let mut again = Vec::new();
            for (sent, answer) in sent.map_err(|error| budget.without_effect(error))? {
                let response: PrewriteResponse = expect(budget, answer)?;
                if response.errors.is_empty() {
                    times.push(response.min_commit_ts)
                } else {
                    self.handle_key_errors(budget, &mut others, response.errors, false)
                        .await?;
                    // Only the blocked request is repeated. The other keys keep their locks.
                    again.extend(sent);
                }
            }
            mutations = again;
        }
        Ok(times)
    }

    pub(super) fn lock_waiter(&self, is_one_phase: bool) -> LockWaiter {
        LockWaiter {
            start: self.start,
            has_pessimistic_locks: !self.held.is_empty(),
            is_one_phase,
        }
    }

    /// Returns how long a prewrite may wait for a live lock before it reports a conflict.
    fn wait_limit(&self, lock: &LockInfo, is_one_phase: bool) -> Duration {
        if !self.yields {
            self.lock_waiter(is_one_phase).limit(lock)
        } else if self.is_blind && is_one_phase {
            // If blind writes yielded, one lock would make all later writers of the key escalate.
            blind::WAIVER
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether the commit yields to a lock without a status check, which would queue for the hot key too.
    ///
    /// An older prewrite is checked, because it has probably been committed before this transaction started.
    fn yields_unasked(&self, lock: &LockInfo, is_one_phase: bool) -> bool {
        let is_concurrent =
            lock.lock_type() == Op::PessimisticLock || lock.lock_version > self.start;
        self.yields
            && self.wait_limit(lock, is_one_phase).is_zero()
            && is_concurrent
            && !has_expired(lock, self.start)
    }

    /// Resolves or waits for the locks that blocked a prewrite, and returns any other key error.
    pub(super) async fn handle_key_errors(
        &self,
        prewrites: &mut RetryBudget,
        budget: &mut RetryBudget,
        errors: Vec<KeyError>,
        is_one_phase: bool,
    ) -> TransactionResult<()> {
        let mut dealt_with = BTreeSet::new();
        for error in &errors {
            let Some(lock) = &error.locked else {
                let user_key = |key| self.shared.user_key(key);
                return Err(TransactionError::of(
                    PREWRITE,
                    error.clone(),
                    &self.primary,
                    user_key,
                ));
            };
            if dealt_with.contains(&lock.lock_version) {
                continue;
            }
            let conflict = || TransactionError::Conflict {
                key: self.shared.user_key(lock.key.clone()),
            };
            // An earlier prewrite without a response could still commit the transaction, which a conflict would deny.
            let may_give_up = !prewrites.may_have_executed();
            if may_give_up && self.yields_unasked(lock, is_one_phase) {
                return Err(conflict());
            }
            let resolution = self
                .shared
                .resolve_or_wait(budget, lock, Others::Listed(&errors), 0)
                .await
                .map_err(|error| budget.without_effect(error))?;
            prewrites.adopt(budget);
            if resolution == Resolution::Alive
                && may_give_up
                && budget.elapsed() >= self.wait_limit(lock, is_one_phase)
            {
                return Err(conflict());
            }
            // The errors come from one region, where a large transaction is resolved all at once. A
            // live transaction needs only one backoff.
            if resolution != Resolution::Resolved || resolves_others(lock) {
                dealt_with.insert(lock.lock_version);
            }
        }
        Ok(())
    }

    /// Builds a request that is about to be sent, and counts its keys as reached.
    pub(super) fn prewrite_request(
        &self,
        context: Box<Context>,
        mutations: Vec<Mutation>,
        locking: Locking<'_>,
    ) -> PrewriteRequest {
        self.reached.on_sending(&mutations);
        let check = |one: &Mutation| {
            if self.held.contains_key(&one.key) {
                PessimisticAction::DoPessimisticCheck as i32
            } else {
                PessimisticAction::DoConstraintCheck as i32
            }
        };
        let has_primary = mutations.iter().any(|one| one.key == self.primary);
        let asserts = |one: &Mutation| one.assertion() != Assertion::None;
        let assertion_level = if mutations.iter().any(asserts) {
            AssertionLevel::Strict
        } else {
            AssertionLevel::Off
        };
        PrewriteRequest {
            context: Some(context),
            assertion_level: assertion_level as i32,
            primary_lock: self.primary.clone(),
            start_version: self.start,
            lock_ttl: ttl_ms(&self.shared, self.began),
            txn_size: self.size,
            for_update_ts: self.for_update_ts(),
            pessimistic_actions: if self.held.is_empty() {
                Vec::new()
            } else {
                mutations.iter().map(check).collect()
            },
            for_update_ts_constraints: self.constraints(&mutations),
            min_commit_ts: match locking {
                Locking::AsyncCommit(async_commit) => async_commit.min_commit_ts,
                Locking::OnePhase { min_commit_ts } => min_commit_ts,
                Locking::Pushable => self.start + 1,
                Locking::Unpushable => 0,
            },
            use_async_commit: matches!(locking, Locking::AsyncCommit(_)),
            // A resolver gets from any lock to the primary, and from there to all others.
            secondaries: match locking {
                Locking::AsyncCommit(async_commit) if has_primary => {
                    async_commit.secondaries.clone()
                }
                _ => Vec::new(),
            },
            // A non-zero value tells the store that this client can fall back to 2PC.
            max_commit_ts: u64::MAX,
            counters: Vec::from_iter(
                self.counters
                    .iter()
                    .filter(|counter| mutations.iter().any(|one| one.key == counter.key))
                    .cloned(),
            ),
            mutations,
            ..Default::default()
        }
    }

    /// Names the pessimistic lock that each key must still have. [`crate::txn::pessimistic`] shows the update that
    /// could be lost otherwise.
    fn constraints(&self, mutations: &[Mutation]) -> Vec<ForUpdateTsConstraint> {
        let mut constraints = Vec::new();
        if planted::is(Planted::RelockAccepted) {
            return constraints;
        }
        for (index, mutation) in (0..).zip(mutations) {
            if let Some(for_update_ts) = self.held.get(&mutation.key) {
                constraints.push(ForUpdateTsConstraint {
                    index,
                    expected_for_update_ts: *for_update_ts,
                });
            }
        }
        constraints
    }
}
