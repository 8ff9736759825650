//! The Percolator commands, as pure functions from a request and a snapshot to a [`WriteResult`].
//!
//! The caller, [`crate::txn::scheduler::group`], holds the latches. Any command may be duplicated or
//! delayed, so each one checks a key in this order:
//!
//! 1. The transaction's own lock: the command is a retry, or has found the lock that it acts on.
//! 2. The transaction's commit or rollback record, which determines the response.
//! 3. Another transaction's lock.
//! 4. The latest version. An optimistic prewrite checks this before the other lock.
//!
//! A command changes all its keys or none. It also runs the checks that the request allows it to
//! skip, because a retrying client does not know whether its first attempt took effect.

pub mod check_secondary_locks;
pub mod check_txn_status;
pub mod commit;
mod counters;
pub mod gc;
mod local_status;
pub mod pessimistic;
pub mod prewrite;
pub mod range_deletion;
pub mod region_locks;
pub mod resolve_lock;
pub mod rollback;

use crate::mvcc::errors::abort;
use crate::mvcc::format::{
    Commit, Content, SHORT_VALUE_MAX, TxnRecord, Version, expiry, versioned,
};
use crate::mvcc::key_reader::{KeyReader, TxnStatus};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::region::resolver_queue::DeferredLock;
use crate::request::describe;
use crate::request::read_result::{Invalid, ReadError, ResponseSize};
use crate::request::responder::Caller;
use bytes::Bytes;
use prost::Message;
use yadkv_engine::{Error, Snapshot};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{Context, KeyError, Mutation, Op};
use yadkv_proto::storagepb::{LockKind, LockRecord};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{TransactFamily, TransactRow};

/// The writes of a command, and the response to send once they are applied.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteResult {
    /// The rows to put or delete.
    pub rows: Vec<TransactRow>,
    pub response: StoreResponse,
    /// Locks that the command leaves to the store's lock resolver. A command that changes nothing
    /// else waits for them.
    pub deferred: Vec<DeferredLock>,
}

impl WriteResult {
    fn new(rows: Rows, response: StoreResponse) -> Self {
        Self {
            rows: rows.0,
            response,
            deferred: Vec::new(),
        }
    }

    pub(super) fn unchanged(response: StoreResponse) -> Self {
        Self::new(Rows::default(), response)
    }

    /// Leaves one lock to the store's lock resolver. The command waits for it, so the response is
    /// not sent.
    fn deferring(key: Bytes, start_ts: Ts, response: StoreResponse) -> Self {
        Self {
            deferred: vec![DeferredLock { key, start_ts }],
            ..Self::unchanged(response)
        }
    }
}

/// Validates a command and returns the stored keys that it must latch.
pub fn latch_keys(request: &StoreRequest) -> Result<Vec<Bytes>, Invalid> {
    let context = describe(request).map(|(_, context)| context);
    let stored = |keys: &[Bytes]| {
        let keys = keys.iter();
        keys.map(|key| keys::stored(context, key)).collect()
    };
    match request {
        StoreRequest::KvPrewrite(prewrite) => prewrite::keys(prewrite),
        StoreRequest::KvCommit(commit) => stored(&commit.keys),
        StoreRequest::KvBatchRollback(rollback) => stored(&rollback.keys),
        StoreRequest::KvResolveLock(resolve) => stored(&resolve.keys),
        StoreRequest::KvCleanup(cleanup) => stored(std::slice::from_ref(&cleanup.key)),
        StoreRequest::KvCheckTxnStatus(check) => stored(std::slice::from_ref(&check.primary_key)),
        StoreRequest::KvCheckSecondaryLocks(check) => stored(&check.keys),
        StoreRequest::KvTxnHeartBeat(heartbeat) => {
            stored(std::slice::from_ref(&heartbeat.primary_lock))
        }
        StoreRequest::KvPessimisticLock(lock) => pessimistic::keys(lock),
        StoreRequest::KvPessimisticRollback(rollback) => stored(&rollback.keys),
        StoreRequest::Sweep(_) if planted::is(Planted::GcWithoutLatch) => Ok(Vec::new()),
        StoreRequest::Sweep(sweep) => Ok(sweep.keys.clone()),
        _ => Ok(Vec::new()),
    }
}

/// Returns the stored keys of the mutations. Rejects duplicates, and V1 keys inside an API V2
/// keyspace.
fn unique_keys(context: Option<&Context>, mutations: &[Mutation]) -> Result<Vec<Bytes>, Invalid> {
    if mutations
        .iter()
        .any(|one| one.expires_ms != 0 && one.op != Op::Put as i32 && one.op != Op::Insert as i32)
    {
        return Err(Invalid("only a Put or an Insert can have an expiry".into()));
    }
    let stored = mutations
        .iter()
        .map(|mutation| keys::writable(context, &mutation.key));
    let stored = stored.collect::<Result<Vec<_>, _>>()?;
    let mut sorted: Vec<_> = stored.iter().collect();
    sorted.sort_unstable();
    if sorted.windows(2).any(|two| two[0] == two[1]) {
        Err(Invalid(
            "a key appears twice in the request; send only its last mutation".into(),
        ))
    } else {
        Ok(stored)
    }
}

/// Rejects a primary or secondary key that no resolver could look up.
fn check_named_keys(
    context: Option<&Context>,
    primary: &Bytes,
    secondaries: &[Bytes],
) -> Result<(), Invalid> {
    if primary.is_empty() {
        return Err(Invalid("a transaction needs a primary key".into()));
    }
    if planted::is(Planted::OrphanLockKept) {
        return Ok(());
    }
    keys::check(context, primary)
        .map_err(|invalid| Invalid(format!("the primary key is invalid: {invalid}")))?;
    secondaries
        .iter()
        .try_for_each(|key| keys::check(context, key))
        .map_err(|invalid| Invalid(format!("a secondary key is invalid: {invalid}")))
}

/// The timestamp to which a command raises `max_ts`, because its response tells a client what is
/// committed up to then.
pub fn read_ts(request: &StoreRequest) -> Option<Ts> {
    match request {
        StoreRequest::KvPrewrite(request) if prewrite::reads_keys(request) => {
            Some(Ts(request.start_version.max(request.for_update_ts)))
        }
        StoreRequest::KvPessimisticLock(request) if pessimistic::reads_keys(request) => {
            Some(Ts(request.for_update_ts))
        }
        StoreRequest::KvCheckTxnStatus(request) if !planted::is(Planted::StatusKeepsMaxTs) => {
            Some(check_txn_status::latest_timestamp(request))
        }
        _ => None,
    }
}

/// Evaluates a command. The snapshot must have been taken under the command's latches. For a 1PC or
/// async-commit prewrite, `min_commit_ts` comes from the concurrency manager.
pub fn evaluate(
    request: &StoreRequest,
    snapshot: &dyn Snapshot,
    region: &KeyRange,
    min_commit_ts: Option<Ts>,
    caller: &dyn Caller,
) -> Result<WriteResult, ReadError> {
    let size = ResponseSize::new(caller);
    match request {
        StoreRequest::KvPrewrite(request) => prewrite::evaluate(request, snapshot, min_commit_ts),
        StoreRequest::KvCommit(request) => commit::evaluate(request, snapshot),
        StoreRequest::KvBatchRollback(request) => rollback::evaluate(request, snapshot),
        StoreRequest::KvCleanup(request) => rollback::cleanup(request, snapshot),
        StoreRequest::KvCheckTxnStatus(request) => check_txn_status::evaluate(request, snapshot),
        StoreRequest::KvCheckSecondaryLocks(request) => {
            check_secondary_locks::evaluate(request, snapshot, size)
        }
        StoreRequest::KvTxnHeartBeat(request) => check_txn_status::heartbeat(request, snapshot),
        StoreRequest::KvResolveLock(request) => resolve_lock::evaluate(request, snapshot, region),
        StoreRequest::KvPessimisticLock(request) => pessimistic::evaluate(request, snapshot, size),
        StoreRequest::KvPessimisticRollback(request) => pessimistic::roll_back(request, snapshot),
        StoreRequest::Sweep(request) => gc::evaluate(request, snapshot),
        other => Err(Invalid(format!("{} is not a transactional command", other.name())).into()),
    }
}

/// Rejects the sentinel timestamps as `start_ts`.
fn check_start_ts(start_ts: Ts) -> Result<(), Invalid> {
    match start_ts {
        Ts::ZERO | Ts::MAX => Err(Invalid(format!(
            "invalid start_ts {start_ts}; get a timestamp from PD"
        ))),
        _ => Ok(()),
    }
}

/// A buffer for the MVCC writes of one command.
#[derive(Default)]
struct Rows(Vec<TransactRow>);

impl Rows {
    fn change(&mut self, family: TransactFamily, key: Bytes, value: Option<Bytes>) {
        self.0.push(TransactRow {
            family: family as i32,
            key,
            value,
            commits: false,
        });
    }

    fn lock(&mut self, key: &Bytes, lock: &LockRecord) {
        let stored = lock.encode_to_vec().into();
        self.change(TransactFamily::Locks, key.clone(), Some(stored));
    }

    fn unlock(&mut self, key: &Bytes) {
        self.change(TransactFamily::Locks, key.clone(), None);
    }

    fn put_version(&mut self, key: Bytes, version: &Version) {
        self.change(TransactFamily::States, key, Some(version.encode()));
    }

    /// Writes a version that watches see as a change.
    fn put_new_version(&mut self, key: Bytes, version: &Version) {
        self.0.push(TransactRow {
            family: TransactFamily::States as i32,
            key,
            value: Some(version.encode()),
            commits: true,
        });
    }

    fn put_txn_record(&mut self, key: &Bytes, start_ts: Ts, txn_record: &TxnRecord) {
        let key = versioned(key, start_ts);
        self.change(TransactFamily::Values, key, Some(txn_record.encode()));
    }

    /// Inlines a short value in the lock, or writes a long one to its own row.
    fn put_value(&mut self, key: &Bytes, lock: &mut LockRecord, value: &Bytes) {
        if lock.kind() == LockKind::Put {
            if value.len() <= SHORT_VALUE_MAX {
                lock.value = Some(value.clone());
            } else {
                self.put_txn_record(key, Ts(lock.start_ts), &TxnRecord::Value(value.clone()))
            }
        }
    }

    /// Replaces a lock by its commit record.
    fn commit(
        &mut self,
        key: &Bytes,
        reader: &KeyReader<'_>,
        lock: LockRecord,
        commit_ts: Ts,
    ) -> Result<(), Error> {
        self.unlock(key);
        self.write_commit(key, reader, lock, commit_ts)
    }

    /// Writes the commit record for `lock`, which need not be stored (1PC).
    fn write_commit(
        &mut self,
        key: &Bytes,
        reader: &KeyReader<'_>,
        lock: LockRecord,
        commit_ts: Ts,
    ) -> Result<(), Error> {
        let commit = Commit {
            start_ts: Ts(lock.start_ts),
            commit_ts,
        };
        let latest = reader.latest()?;
        let content = match lock.kind() {
            LockKind::Put => lock.value.map_or(Content::Long, Content::Short),
            LockKind::Delete => Content::Deleted,
            LockKind::OnlyLock => match latest {
                Some(mut latest) => {
                    let last = latest.last_commit().commit_ts;
                    if last < commit_ts {
                        latest.locked = Some(commit);
                        self.put_version(key.clone(), &latest);
                    }
                    self.put_txn_record(key, commit.start_ts, &TxnRecord::LockOnly(commit_ts));
                    return Ok(());
                }
                // The key has no version. Write a deletion, so that later conflict checks see this
                // commit.
                None => Content::Deleted,
            },
            // A delayed request left this lock. It carries no mutation.
            LockKind::Pessimistic => return Ok(()),
        };
        let version = Version {
            commit,
            content,
            locked: None,
            expires_ms: expiry(lock.expires_ms),
        };
        match latest {
            // The row without a timestamp must remain the newest version, because reads start there.
            Some(latest) if latest.commit.commit_ts > commit_ts => {
                self.put_new_version(versioned(key, commit_ts), &version);
            }
            Some(latest) => {
                self.put_version(versioned(key, latest.commit.commit_ts), &latest);
                self.put_new_version(key.clone(), &version);
            }
            None => self.put_new_version(key.clone(), &version),
        }
        Ok(())
    }

    /// Removes the lock, if any, and writes a rollback record that rejects a late prewrite.
    fn roll_back(&mut self, key: &Bytes, start_ts: Ts, is_locked: bool) {
        if is_locked {
            self.unlock(key);
        }
        if !planted::is(Planted::RollbackRecordOmitted) {
            self.put_txn_record(key, start_ts, &TxnRecord::RolledBack);
        }
    }
}

/// Rolls back a transaction at one key. If it is already committed there, returns its `commit_ts`
/// instead.
fn roll_back_key(
    rows: &mut Rows,
    key: &Bytes,
    start_ts: Ts,
    snapshot: &dyn Snapshot,
) -> Result<Option<Ts>, Error> {
    let reader = KeyReader::new(snapshot, key);
    let is_locked = reader
        .lock()?
        .is_some_and(|lock| Ts(lock.start_ts) == start_ts);
    if !is_locked {
        match reader.txn_status(start_ts)? {
            TxnStatus::Committed(commit_ts) => return Ok(Some(commit_ts)),
            TxnStatus::RolledBack => return Ok(None),
            TxnStatus::Unknown => {}
        }
    }
    rows.roll_back(key, start_ts, is_locked);
    Ok(None)
}

/// The error for a rollback of a committed transaction.
fn already_committed(start_ts: Ts, commit_ts: Ts) -> KeyError {
    abort(format!(
        "transaction {start_ts} was committed at {commit_ts}: it cannot be rolled back"
    ))
}
