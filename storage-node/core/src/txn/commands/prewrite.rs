//! `Prewrite`: checks for conflicts and locks each key together with its mutation.
//!
//! There are three commit modes:
//!
//! - Two-phase commit (2PC): the client commits the locks later.
//! - One-phase commit (1PC): the request holds all mutations and commits them directly.
//! - Async commit: each lock carries a `min_commit_ts`, and the primary lock lists the secondary
//!   keys. Once all keys are locked, the transaction is committed at the highest `min_commit_ts`,
//!   even if its client dies.
//!
//! The last two take their timestamp from [`crate::region::concurrency_manager`]. If that is not
//! possible, the prewrite writes ordinary locks and the client falls back to 2PC. A client that
//! sets no `max_commit_ts` cannot fall back, so its request is rejected.
//!
//! An async commit of `k` and `m`, with `start_ts` 10:
//!
//! ```text
//! region of k    has served a read at 14    locks k with min_commit_ts 15, and lists m
//! region of m    has served a read at 17    locks m with min_commit_ts 18
//! ```
//!
//! The client and any resolver compute 18 from the same locks, and neither read has missed the commit.
//!
//! A blind write is a 1PC whose transaction has read nothing. It commits on top of a newer version instead of
//! conflicting with it, because it could just as well have started after that commit. [`crate::txn::scheduler::group`] makes
//! sure that PD has reached its commit timestamp.

use super::{Rows, WriteResult, check_named_keys, check_start_ts, counters, unique_keys};
use crate::mvcc::errors::{abort, already_exists, assertion_failed, conflict, locked};
use crate::mvcc::format::{Commit, Version};
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::region::layout::FORMAT;
use crate::request::read_result::{Invalid, ReadError};
use bytes::Bytes;
use prost::Message;
use std::cell::{LazyCell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_engine::Snapshot;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::write_conflict::Reason;
use yadkv_proto::kvrpcpb::{
    Assertion, AssertionLevel, Context, KeyError, Mutation, Op, PrewriteRequest, PrewriteResponse,
};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;

/// The key limit of a blind write, which is that of the SDK's 1PC.
const BLIND_KEYS_MAX: usize = 256;
/// The size from which a response lists no further lock.
const REPORTED_LOCK_BYTES_MAX: usize = 1 << 20;

/// Validates the request and returns its stored keys.
pub(super) fn keys(request: &PrewriteRequest) -> Result<Vec<Bytes>, Invalid> {
    check_start_ts(Ts(request.start_version))?;
    if request.for_update_ts != 0 && request.for_update_ts < request.start_version {
        let reason = "for_update_ts must not be below start_ts";
        return Err(Invalid(reason.into()));
    }
    if is_empty_range(request) {
        return Ok(Vec::new());
    }
    counters::check(request)?;
    let context = request.context.as_deref();
    check_named_keys(context, &request.primary_lock, &request.secondaries)?;
    if cannot_fall_back(request) && !needs_min_commit_ts(request) {
        return Err(Invalid(TWO_PC_REQUIRED.into()));
    }
    for mutation in &request.mutations {
        kind(mutation)?;
    }
    if is_blind(request) && !may_be_blind(request) {
        return Err(Invalid(format!(
            "overwrites_until needs an optimistic 1PC of at most {BLIND_KEYS_MAX} puts and deletes without assertions"
        )));
    }
    unique_keys(context, &request.mutations)
}

/// Returns whether the request is a [range deletion](super::range_deletion) that has found no key.
fn is_empty_range(request: &PrewriteRequest) -> bool {
    request.range_deletion.is_some() && request.mutations.is_empty()
}

/// Returns whether the request is a blind write.
pub fn is_blind(request: &PrewriteRequest) -> bool {
    request.overwrites_until != 0
}

/// Returns whether nothing in the request depends on the keys' earlier state.
fn may_be_blind(request: &PrewriteRequest) -> bool {
    let overwrites = |mutation: &Mutation| matches!(mutation.op(), Op::Put | Op::Del);
    is_one_pc(request)
        && request.for_update_ts == 0
        && request.mutations.len() <= BLIND_KEYS_MAX
        && request.mutations.iter().all(overwrites)
        && !reads_keys(request)
}

/// Returns the lock kind for a mutation, or `None` if it only checks the key.
fn kind(mutation: &Mutation) -> Result<Option<LockKind>, Invalid> {
    match Op::try_from(mutation.op) {
        Ok(Op::Put | Op::Insert) => Ok(Some(LockKind::Put)),
        Ok(Op::Del) => Ok(Some(LockKind::Delete)),
        Ok(Op::Lock) => Ok(Some(LockKind::OnlyLock)),
        Ok(Op::CheckNotExists) => Ok(None),
        _ => Err(Invalid(format!(
            "operation {} cannot be prewritten",
            mutation.op
        ))),
    }
}

/// The action for one mutation.
enum Step {
    /// Write the mutation, replacing the given pessimistic lock if there is one.
    Write(LockKind, Option<LockRecord>),
    /// Write the mutation of a blind write above this commit, which is newer than the transaction.
    Overwrite(LockKind, Commit),
    /// The mutation was only an existence check, or a range deletion leaves the key out.
    Checked,
    /// The transaction has already prewritten the key.
    Prewritten(LockRecord),
    /// The transaction is already committed at this timestamp.
    Committed(Ts),
}

#[derive(Clone, Copy)]
enum CommitMode {
    /// Commit now, at this timestamp.
    OnePc(Ts),
    /// Write async-commit locks with this `min_commit_ts`.
    AsyncCommit(Ts),
    /// Write ordinary locks.
    TwoPc,
}

/// The error for a client that cannot fall back to 2PC.
const TWO_PC_REQUIRED: &str =
    "this transaction cannot use 1PC or async commit; use two-phase commit";

/// Returns whether the request may use 1PC. It must include the primary key, where readers that hit
/// its in-memory locks check the status.
pub fn is_one_pc(request: &PrewriteRequest) -> bool {
    let primary = |mutation: &Mutation| mutation.key == request.primary_lock;
    request.try_one_pc && request.mutations.iter().any(primary)
}

/// Returns whether the request needs a `min_commit_ts` from the concurrency manager before it is
/// evaluated.
pub fn needs_min_commit_ts(request: &PrewriteRequest) -> bool {
    request.use_async_commit || is_one_pc(request) || request.range_deletion.is_some()
}

/// Returns whether the response reveals a key's existence.
pub fn reads_keys(request: &PrewriteRequest) -> bool {
    let reads = |mutation: &Mutation| {
        matches!(
            Op::try_from(mutation.op),
            Ok(Op::Insert | Op::CheckNotExists)
        ) || mutation.assertion != Assertion::None as i32
    };
    request.mutations.iter().any(reads)
}

/// Returns the stored keys that a validated request puts or deletes.
pub fn written_keys(request: &PrewriteRequest) -> Vec<Bytes> {
    let changes =
        |mutation: &&Mutation| matches!(kind(mutation), Ok(Some(LockKind::Put | LockKind::Delete)));
    let changed = request.mutations.iter().filter(changes);
    let stored = changed.map(|mutation| keys::stored(request.context.as_deref(), &mutation.key));
    stored.filter_map(Result::ok).collect()
}

/// Builds the fields that all locks of the request share. This is also its in-memory lock.
pub fn base_lock(request: &PrewriteRequest) -> LockRecord {
    LockRecord {
        format: FORMAT,
        primary: request.primary_lock.clone(),
        start_ts: request.start_version,
        // A live lock with a TTL of 0 crashes the Rust client.
        ttl_ms: request.lock_ttl.max(1),
        txn_size: request.txn_size,
        min_commit_ts: match request.for_update_ts {
            0 => request.min_commit_ts,
            // The commit must be above the transaction's own reads.
            read => request.min_commit_ts.max(read.saturating_add(1)),
        },
        for_update_ts: request.for_update_ts,
        ..LockRecord::default()
    }
}

/// A stored key, its mutation and the action for it.
struct PlannedMutation<'a> {
    key: Bytes,
    mutation: &'a Mutation,
    step: Step,
    latest: OnceCell<Option<Version>>,
}

/// Evaluates the command. `earliest_ts` is the lowest commit timestamp for 1PC or async commit, if
/// those are available.
pub(super) fn evaluate(
    request: &PrewriteRequest,
    snapshot: &dyn Snapshot,
    earliest_ts: Option<Ts>,
) -> Result<WriteResult, ReadError> {
    let wrap = StoreResponse::KvPrewrite;
    // Without it, the client of a range deletion would leave out the rest of the region.
    let deletion = request.range_deletion.as_ref();
    let next_key = deletion.and_then(|deletion| deletion.next_key.clone());
    if is_empty_range(request) {
        return Ok(WriteResult::unchanged(wrap(PrewriteResponse {
            next_key,
            ..Default::default()
        })));
    }
    // The time for expiry, which is as close to the commit as the request knows.
    let now =
        Ts(request.start_version.max(request.for_update_ts)).max(earliest_ts.unwrap_or(Ts::ZERO));
    let steps = match steps(request, snapshot, now)? {
        Ok(steps) => steps,
        Err(errors) => {
            return Ok(WriteResult::unchanged(wrap(PrewriteResponse {
                errors,
                ..Default::default()
            })));
        }
    };
    let ended = steps.iter().find_map(|planned| match &planned.step {
        Step::Committed(commit_ts) => Some(*commit_ts),
        _ => None,
    });
    if let Some(commit_ts) = ended {
        let mut response = PrewriteResponse::default();
        if request.try_one_pc {
            response.one_pc_commit_ts = commit_ts.0;
        } else if request.use_async_commit {
            response.min_commit_ts = commit_ts.0;
        }
        return Ok(WriteResult::unchanged(wrap(response)));
    }
    let mode = commit_mode(request, &steps, earliest_ts)?;
    if let Some(error) = unwaived_conflict(request, &steps, mode) {
        return Ok(WriteResult::unchanged(wrap(PrewriteResponse {
            errors: vec![error],
            ..Default::default()
        })));
    }
    let mut rows = Rows::default();
    let mut latest = None;
    let secondaries = LazyCell::new(|| BTreeSet::from_iter(&request.secondaries));
    for PlannedMutation {
        key,
        mutation,
        step,
        latest: version,
    } in steps
    {
        let reader = KeyReader::new(snapshot, &key).with_latest(version);
        let (kind, held) = match step {
            Step::Write(kind, held) => (kind, held),
            Step::Overwrite(kind, _) => (kind, None),
            Step::Prewritten(lock) => {
                latest = latest.max(Some(lock.min_commit_ts));
                continue;
            }
            Step::Checked
                if matches!(mode, CommitMode::AsyncCommit(_))
                    && is_listed(request, &secondaries, mutation) =>
            {
                rows.lock(&key, &existence_lock(request, mutation));
                continue;
            }
            Step::Checked | Step::Committed(_) => continue,
        };
        let mut lock = mutation_lock(request, mutation, kind, held.as_ref(), mode);
        latest = latest.max(Some(lock.min_commit_ts));
        match counters::value(request, mutation, &reader, now)? {
            Ok(put) => {
                lock.expires_ms = put.expires_ms;
                rows.put_value(&key, &mut lock, &put.value);
            }
            Err(error) => {
                return Ok(WriteResult::unchanged(wrap(PrewriteResponse {
                    errors: vec![error],
                    ..Default::default()
                })));
            }
        }
        match mode {
            CommitMode::OnePc(commit_ts) => {
                if held.is_some() {
                    rows.unlock(&key);
                }
                rows.write_commit(&key, &reader, lock, commit_ts)?;
            }
            CommitMode::AsyncCommit(_) | CommitMode::TwoPc => rows.lock(&key, &lock),
        }
    }
    let response = match mode {
        CommitMode::OnePc(one_pc_commit_ts) => PrewriteResponse {
            one_pc_commit_ts: one_pc_commit_ts.0,
            next_key,
            ..Default::default()
        },
        // A lock resolver sees only the locks, so a request that only checks keys must not report
        // more than the bound that every lock has.
        CommitMode::AsyncCommit(_) => PrewriteResponse {
            min_commit_ts: latest.unwrap_or_else(|| earliest_commit(request).0),
            ..Default::default()
        },
        CommitMode::TwoPc => PrewriteResponse::default(),
    };
    Ok(WriteResult::new(rows, wrap(response)))
}

/// Returns the conflict of a blind write that cannot commit at once. Its client relies on such a write leaving no
/// locks above a newer commit.
fn unwaived_conflict(
    request: &PrewriteRequest,
    steps: &[PlannedMutation<'_>],
    mode: CommitMode,
) -> Option<KeyError> {
    if matches!(mode, CommitMode::OnePc(_)) {
        return None;
    }
    steps.iter().find_map(|planned| match planned.step {
        Step::Overwrite(_, last) => Some(optimistic_conflict(request, planned.mutation, last)),
        _ => None,
    })
}

fn optimistic_conflict(request: &PrewriteRequest, mutation: &Mutation, last: Commit) -> KeyError {
    let start_ts = Ts(request.start_version);
    let primary = &request.primary_lock;
    conflict(&mutation.key, primary, start_ts, last, Reason::Optimistic)
}

/// The lower bound on the commit timestamp that every lock of the transaction has.
pub fn earliest_commit(request: &PrewriteRequest) -> Ts {
    Ts(base_lock(request).min_commit_ts).max(Ts(request.start_version).next())
}

/// Returns whether the primary lock lists a `CheckNotExists` key. The Rust client lists and commits
/// such a key, so without a lock its transaction would be rolled back after the acknowledgement.
/// client-go does neither.
///
/// Only the primary's request is sure to carry the list. The Rust client 0.4 is the one that sets
/// no bound on the commit timestamp.
fn is_listed(
    request: &PrewriteRequest,
    secondaries: &BTreeSet<&Bytes>,
    mutation: &Mutation,
) -> bool {
    (cannot_fall_back(request) && request.min_commit_ts == 0) || secondaries.contains(&mutation.key)
}

/// The lock for a listed `CheckNotExists` key. It does not raise the commit timestamp, so a
/// resolver reaches the same timestamp whether or not it looks at the key.
fn existence_lock(request: &PrewriteRequest, mutation: &Mutation) -> LockRecord {
    let mode = CommitMode::AsyncCommit(earliest_commit(request));
    mutation_lock(request, mutation, LockKind::OnlyLock, None, mode)
}

/// Returns the action for each mutation, or the errors that fail the whole request.
fn steps<'a>(
    request: &'a PrewriteRequest,
    snapshot: &dyn Snapshot,
    now: Ts,
) -> Result<Result<Vec<PlannedMutation<'a>>, Vec<KeyError>>, ReadError> {
    let mut steps = Vec::with_capacity(request.mutations.len());
    let mut locks = Vec::new();
    let mut lock_bytes = 0;
    let mut failed_check = None;
    let mut failed_assertion = None;
    let mut expected_locks = BTreeMap::new();
    for constraint in &request.for_update_ts_constraints {
        let expected = Ts(constraint.expected_for_update_ts);
        expected_locks
            .entry(constraint.index as usize)
            .or_insert(expected);
    }
    for (index, mutation) in request.mutations.iter().enumerate() {
        let key = keys::stored(request.context.as_deref(), &mutation.key)?;
        let expected_lock = expected_locks.get(&index).copied();
        let reader = KeyReader::new(snapshot, &key);
        let checked = check_mutation(request, index, expected_lock, &reader, now)?;
        let latest = reader.into_latest();
        match checked {
            // The request is repeated after its transaction was committed, so what has happened to
            // other keys since is irrelevant.
            Ok(step @ Step::Committed(_)) => {
                return Ok(Ok(vec![PlannedMutation {
                    key,
                    mutation,
                    step,
                    latest,
                }]));
            }
            Ok(step) => steps.push(PlannedMutation {
                key,
                mutation,
                step,
                latest,
            }),
            // Report the blocking locks together, so that the client can resolve them in one batch. It meets those that
            // do not fit with its next attempt.
            Err(error) if error.locked.is_some() => {
                if lock_bytes < REPORTED_LOCK_BYTES_MAX {
                    lock_bytes += error.encoded_len();
                    locks.push(error);
                }
            }
            // Clients report a failed assertion as corrupt data. A conflict on another key may be
            // the real cause.
            Err(error) if error.assertion_failed.is_some() => {
                failed_assertion.get_or_insert(error);
            }
            // A key that is only checked keeps no commit record. One of the following keys may
            // still show the commit.
            Err(error) if kind(mutation)?.is_none() => {
                failed_check.get_or_insert(error);
            }
            Err(error) => return Ok(Err(vec![failed_check.unwrap_or(error)])),
        }
    }
    Ok(match failed_check.or(failed_assertion) {
        Some(error) => Err(vec![error]),
        None if locks.is_empty() => Ok(steps),
        None => Err(locks),
    })
}

/// Chooses the commit mode. The timestamp respects the `min_commit_ts` of the pessimistic locks,
/// which readers may rely on.
fn commit_mode(
    request: &PrewriteRequest,
    steps: &[PlannedMutation<'_>],
    earliest_ts: Option<Ts>,
) -> Result<CommitMode, Invalid> {
    let pushed_ts = steps.iter().map(|planned| match &planned.step {
        Step::Write(_, Some(held)) => held.min_commit_ts.max(held.for_update_ts.saturating_add(1)),
        Step::Overwrite(_, last) => last.commit_ts.next().0,
        _ => 0,
    });
    let pushed_ts = pushed_ts.max().unwrap_or(0);
    let latest = match request.max_commit_ts {
        0 => u64::MAX,
        latest => latest,
    };
    // Keys that are already prewritten keep their commit mode.
    let mut held = steps.iter().filter_map(|planned| match &planned.step {
        Step::Prewritten(lock) => Some(lock.async_commit),
        _ => None,
    });
    let adds = steps
        .iter()
        .any(|planned| matches!(planned.step, Step::Write(..) | Step::Overwrite(..)));
    let may_use_one_pc = is_one_pc(request) && held.clone().next().is_none();
    let is_repeated = !adds && !may_use_one_pc && held.clone().all(|is_async| is_async);
    if request.use_async_commit && is_repeated {
        // These locks may already have committed the transaction, so report their timestamp
        // regardless of `max_ts`.
        return Ok(CommitMode::AsyncCommit(Ts::ZERO));
    }
    match earliest_ts
        .map(|earliest_ts| earliest_ts.max(Ts(pushed_ts)))
        .filter(|earliest_ts| *earliest_ts <= Ts(latest))
    {
        Some(earliest_ts) if may_use_one_pc => Ok(CommitMode::OnePc(earliest_ts)),
        Some(earliest_ts) if request.use_async_commit && held.all(|is_async| is_async) => {
            Ok(CommitMode::AsyncCommit(earliest_ts))
        }
        _ if cannot_fall_back(request) => Err(Invalid(TWO_PC_REQUIRED.into())),
        _ => Ok(CommitMode::TwoPc),
    }
}

/// Builds the lock for one mutation.
fn mutation_lock(
    request: &PrewriteRequest,
    mutation: &Mutation,
    kind: LockKind,
    held: Option<&LockRecord>,
    mode: CommitMode,
) -> LockRecord {
    let mut lock = base_lock(request);
    lock.set_kind(kind);
    if matches!(mode, CommitMode::TwoPc) && request.min_commit_ts == 0 {
        // Readers push only a lock with a bound. A client that sets none may be unable to repeat
        // its commit at a later timestamp.
        lock.min_commit_ts = 0;
    }
    if let Some(held) = held {
        lock.ttl_ms = lock.ttl_ms.max(held.ttl_ms);
        lock.min_commit_ts = lock.min_commit_ts.max(held.min_commit_ts);
        lock.for_update_ts = lock.for_update_ts.max(held.for_update_ts);
    }
    if let CommitMode::AsyncCommit(earliest_ts) = mode {
        lock.async_commit = true;
        lock.min_commit_ts = Ts(lock.min_commit_ts).max(earliest_ts).0;
        if mutation.key == request.primary_lock {
            lock.secondaries.clone_from(&request.secondaries);
        }
    }
    lock
}

/// Returns whether the client cannot fall back to 2PC.
pub fn cannot_fall_back(request: &PrewriteRequest) -> bool {
    (request.use_async_commit || request.try_one_pc) && request.max_commit_ts == 0
}

/// Returns a mutation's pessimistic action, or `None` in an optimistic transaction. Clients may
/// send fewer or more actions than mutations.
fn pessimistic_action(request: &PrewriteRequest, index: usize) -> Option<PessimisticAction> {
    if request.for_update_ts == 0 {
        return None;
    }
    let action = request.pessimistic_actions.get(index).copied();
    let known = action.and_then(|action| PessimisticAction::try_from(action).ok());
    Some(known.unwrap_or(PessimisticAction::SkipPessimisticCheck))
}

fn lock_lost(start_ts: Ts) -> KeyError {
    abort(format!(
        "PessimisticLockNotFound: transaction {start_ts} has lost its lock on the key; retry the transaction"
    ))
}

/// `expected_lock` is the `for_update_ts` that the client expects of its pessimistic lock, if it names one.
fn check_mutation(
    request: &PrewriteRequest,
    index: usize,
    expected_lock: Option<Ts>,
    reader: &KeyReader<'_>,
    now: Ts,
) -> Result<Result<Step, KeyError>, ReadError> {
    let start_ts = Ts(request.start_version);
    let mutation = &request.mutations[index];
    // The key has been written since the range deletion began, perhaps by an earlier copy of it.
    if request.range_deletion.is_some()
        && reader
            .latest()?
            .is_some_and(|latest| latest.commit.commit_ts > start_ts)
    {
        return Ok(Ok(Step::Checked));
    }
    let lock = reader.lock()?;
    let (own, other) = match lock {
        Some(lock) if Ts(lock.start_ts) == start_ts => (Some(lock), None),
        other => (None, other),
    };
    match &own {
        Some(own) if own.kind() != LockKind::Pessimistic => {
            return Ok(Ok(Step::Prewritten(own.clone())));
        }
        Some(_) if request.for_update_ts == 0 => {
            let reason = format!("LockTypeNotMatch: transaction {start_ts} is pessimistic");
            return Ok(Err(abort(reason)));
        }
        _ => {}
    }
    // A delayed copy of this request can arrive after the transaction has ended. A new lock would let it
    // commit twice, or after its rollback.
    let status = if planted::is(Planted::RepeatedPrewriteLocks)
        || (is_blind(request) && planted::is(Planted::BlindSkipsStatus))
    {
        TxnStatus::Unknown
    } else {
        reader.txn_status(start_ts)?
    };
    match status {
        TxnStatus::Committed(commit_ts) => return Ok(Ok(Step::Committed(commit_ts))),
        TxnStatus::RolledBack => {
            let itself = Commit {
                start_ts,
                commit_ts: start_ts,
            };
            let key = &mutation.key;
            let primary = &request.primary_lock;
            let reason = Reason::SelfRolledBack;
            return Ok(Err(conflict(key, primary, start_ts, itself, reason)));
        }
        TxnStatus::Unknown => {}
    }
    let latest = reader.latest()?;
    let last = latest.as_ref().map(Version::last_commit);
    let newer = last.filter(|last| last.commit_ts > start_ts);
    // An optimistic transaction that has lost is told so even if the key is locked again. It would otherwise poll a
    // hot key until its timeout.
    if let Some(newer) = newer
        && request.for_update_ts == 0
        && newer.commit_ts > Ts(request.overwrites_until)
    {
        return Ok(Err(optimistic_conflict(request, mutation, newer)));
    }
    if let Some(lock) = other {
        return Ok(Err(match pessimistic_action(request, index) {
            Some(PessimisticAction::DoPessimisticCheck) => lock_lost(start_ts),
            // The holder may be waiting for one of this transaction's locks, and the deadlock
            // detector does not see a client that backs off. A TTL of 0 tells the client to abort
            // the holder.
            Some(_) => locked(&mutation.key, &LockRecord { ttl_ms: 0, ..lock }),
            None => locked(&mutation.key, &lock),
        }));
    }
    if is_blind(request)
        && let Some(newer) = newer
        && let Some(kind) = kind(mutation)?
    {
        return Ok(Ok(Step::Overwrite(kind, newer)));
    }
    let checked = match &own {
        // The lock was lost and taken again, so the client may have read an older value.
        Some(own) if expected_lock.is_some_and(|expected| expected != Ts(own.for_update_ts)) => {
            Err(lock_lost(start_ts))
        }
        Some(_) => Ok(()),
        None => check_write_conflict(request, index, last),
    };
    let asserts = checks_assertion(request, index, own.is_some());
    if let Err(error) =
        checked.and_then(|()| check_existence(request, mutation, latest, now, asserts))
    {
        return Ok(Err(error));
    }
    Ok(Ok(match kind(mutation)? {
        Some(kind) => Step::Write(kind, own),
        None => Step::Checked,
    }))
}

/// Checks an unlocked key of a pessimistic transaction for a write conflict. An expected lock may be missing because
/// a resolver considered it abandoned.
fn check_write_conflict(
    request: &PrewriteRequest,
    index: usize,
    last: Option<Commit>,
) -> Result<(), KeyError> {
    let start_ts = Ts(request.start_version);
    let Some(last) = last else {
        return Ok(());
    };
    match pessimistic_action(request, index) {
        // The key is unchanged since `start_ts`, so losing the lock did no harm.
        Some(PessimisticAction::DoPessimisticCheck) if last.commit_ts < start_ts => Ok(()),
        Some(PessimisticAction::DoPessimisticCheck) => Err(lock_lost(start_ts)),
        // The client locked another key in place of this one, and read this one at `for_update_ts`.
        Some(PessimisticAction::SkipPessimisticCheck)
            if last.commit_ts <= Ts(request.for_update_ts) =>
        {
            Ok(())
        }
        Some(PessimisticAction::SkipPessimisticCheck) => Err(lock_lost(start_ts)),
        _ if last.commit_ts <= start_ts => Ok(()),
        _ => {
            let key = &request.mutations[index].key;
            let primary = &request.primary_lock;
            let reason = Reason::LazyUniquenessCheck;
            Err(conflict(key, primary, start_ts, last, reason))
        }
    }
}

/// Returns whether a mutation's assertion is checked. Level `Fast` leaves out the keys whose
/// conflict check the client has waived.
fn checks_assertion(request: &PrewriteRequest, index: usize, is_locked: bool) -> bool {
    let is_retry = |context: &Context| context.is_retry_request;
    match (
        request.assertion_level(),
        pessimistic_action(request, index),
    ) {
        (AssertionLevel::Off, _) => false,
        (AssertionLevel::Strict, _) => true,
        (AssertionLevel::Fast, None) => !request.skip_constraint_check,
        (AssertionLevel::Fast, Some(PessimisticAction::DoConstraintCheck)) => true,
        (AssertionLevel::Fast, Some(PessimisticAction::DoPessimisticCheck)) => !is_locked,
        (AssertionLevel::Fast, Some(PessimisticAction::SkipPessimisticCheck)) => {
            request.context.as_deref().is_some_and(is_retry)
        }
    }
}

/// Checks the existence constraint of an insert and, if `asserts` is set, the mutation's assertion.
fn check_existence(
    request: &PrewriteRequest,
    mutation: &Mutation,
    latest: Option<Version>,
    now: Ts,
    asserts: bool,
) -> Result<(), KeyError> {
    let exists = latest
        .as_ref()
        .is_some_and(|latest| latest.has_value_at(now));
    let inserts = matches!(
        Op::try_from(mutation.op),
        Ok(Op::Insert | Op::CheckNotExists)
    );
    if inserts && exists {
        return Err(already_exists(&mutation.key));
    }
    let wrong = match Assertion::try_from(mutation.assertion) {
        Ok(Assertion::Exist) => !exists,
        Ok(Assertion::NotExist) => exists,
        _ => false,
    };
    if wrong && asserts {
        let found = latest.map(|latest| latest.commit);
        return Err(assertion_failed(mutation, Ts(request.start_version), found));
    }
    Ok(())
}
