//! The end of a transaction: in one round trip if it has few keys, else in two phases.
//!
//! *Life of a commit*:
//! ```text
//! the store commits everything, later than anybody has read                       one region has all keys
//!
//! all keys are locked (prewrite), each with the earliest time for its part        several regions
//! → the latest of these times is that of the commit                               it has happened: the locks say so
//! → the keys follow in the background                                             whoever meets a lock looks at all of them
//!
//! all keys are locked, the primary first                                          many keys
//! → a timestamp → the primary is committed                                        it has happened
//! → the other keys follow in the background                                       whoever meets a lock asks the primary
//! ```
//! Signs of life go to the primary as long as that takes: nobody takes the transaction for dead.
//!
//! *Invariants*: what went wrong before everything was locked is no "maybe": nothing has happened, and locks are taken back in the
//! background. A lost answer to a call that decides is [`TransactionError::Undetermined`]; then nothing is taken back.
//!
//! *Why an error of a key is final although an earlier attempt may arrive late*: what somebody else has committed since the
//! transaction began stands in its way for ever.
//!
//! *Limits*: [`LOCK_TTL`] after its last sign of life a client counts as gone.
//!
//! *Next stop*: [`super::resolve`].

use super::change::Change;
use super::resolve::{Met, SMALL};
use super::transaction::{Inner, Locks, Transaction, ended};
use super::{Shared, TransactionError, TransactionResult, harmless};
use crate::error::Error;
use crate::raw::expect;
use crate::routing::budget::{Budget, Effect};
use crate::tso::Timestamp;
use bytes::Bytes;
use futures::future::{Either, select};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::{
    BatchRollbackRequest, CommitRequest, CommitResponse, Context, KeyError, Mutation, Op,
    PrewriteRequest, PrewriteResponse, TxnHeartBeatRequest, TxnHeartBeatResponse,
};
use yadkv_proto::time::Moment;

/// How long locks stand after a client's last sign of life. Shorter: a slow client loses its transaction; longer: others wait
/// for one that is gone.
const LOCK_TTL: Duration = Duration::from_secs(3);
/// Time between two signs of life.
pub(super) const BEAT: Duration = Duration::from_secs(1);
/// Keys of a transaction that is committed in one round trip. The lock of the primary names the others.
const KEYS_MAX: usize = 256;
/// Bytes of these names.
const KEYS_BYTES_MAX: usize = 8 << 10;

/// How long a prewrite waits for a live lock while its transaction holds pessimistic locks. The holder may be waiting for one of
/// those, and the deadlock detector does not see a client that backs off.
const WAIT_WITH_LOCKS_MAX: Duration = Duration::from_secs(1);

const PREWRITE: &str = "transaction prewrite";
const COMMIT: &str = "transaction commit";

/// A transaction on its way to the end.
#[derive(Clone)]
struct Ending {
    shared: Arc<Shared>,
    start: u64,
    primary: Bytes,
    size: u64,
    began: Moment,
    /// Keys that were locked before, each since which version.
    held: Arc<BTreeMap<Bytes, u64>>,
}

impl Transaction {
    /// Makes everything happen that it has written, or nothing; when that was.
    ///
    /// The call returns as soon as the outcome is decided, and a background task removes the remaining locks. Before the
    /// process exits, wait for it with [`TransactionClient::wait_for_background`](super::TransactionClient::wait_for_background).
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let transaction = client.transactions().begin().await?;
    /// transaction.put("a", "1")?;
    /// let done = transaction.commit().await?;
    /// assert_eq!(client.transactions().snapshot(done).get("a").await?.as_deref(), Some(&b"1"[..]));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn commit(self) -> TransactionResult<Timestamp> {
        let Inner {
            shared,
            view,
            writes,
            locks,
        } = &*self.0;
        let mut changes = {
            let mut writes = writes.lock();
            if writes.has_ended() {
                return Err(ended(COMMIT));
            }
            writes.end()
        };
        let Locks { primary, keys } = locks.lock().clone();
        for key in keys.keys() {
            changes.entry(key.clone()).or_insert(Change::Lock);
        }
        let mut mutations: Vec<Mutation> = changes.into_iter().map(mutation).collect();
        if mutations.is_empty() {
            return self.start().await;
        }
        let is_primary = |one: &Mutation| primary.as_ref() == Some(&one.key);
        let first = mutations.iter().position(is_primary).unwrap_or(0);
        mutations.swap(0, first);
        // One that has looked at nothing begins now.
        let (start, began) = match view.get() {
            Some(view) => (view.snapshot.timestamp(), view.began),
            None => (shared.tso.timestamp().await?, shared.router.runtime.now()),
        };
        let ending = Ending {
            shared: shared.clone(),
            start: start.version(),
            primary: mutations[0].key.clone(),
            size: mutations.len() as u64,
            began,
            held: Arc::new(keys),
        };
        let keys: Vec<Bytes> = mutations.iter().map(|one| one.key.clone()).collect();
        let ended = ending
            .alive(ending.end(mutations, view.get().is_some()))
            .await;
        match &ended {
            Ok(Ended::AtOnce(_)) | Err(TransactionError::Undetermined { .. }) => {}
            Ok(Ended::Locked(commit)) => ending.follow(keys, Some(*commit)),
            // The first one is the primary.
            Ok(Ended::InTwo(commit)) => ending.follow(keys[1..].to_vec(), Some(*commit)),
            Err(_) => ending.follow(keys, None),
        }
        match ended? {
            Ended::AtOnce(commit) | Ended::Locked(commit) | Ended::InTwo(commit) => Ok(commit),
        }
    }
}

fn mutation((key, change): (Bytes, Change)) -> Mutation {
    let op = match change {
        Change::Put(_) => Op::Put,
        Change::Insert(_) => Op::Insert,
        Change::Delete => Op::Del,
        Change::Lock => Op::Lock,
    };
    Mutation {
        op: op as i32,
        key,
        value: change.value().cloned().unwrap_or_default(),
        ..Default::default()
    }
}

/// How a transaction was committed.
enum Ended {
    /// All of it, by one call.
    AtOnce(Timestamp),
    /// By the locks of its keys, which are there still.
    Locked(Timestamp),
    /// Its primary: the others follow.
    InTwo(Timestamp),
}

/// What a prewrite says beside its changes, so that the transaction may be committed by it.
struct Short {
    /// Whoever looks at the past finds it behind everything that was committed before.
    least: u64,
    /// All keys but the primary.
    others: Vec<Bytes>,
}

impl Ending {
    async fn end(&self, mutations: Vec<Mutation>, has_read: bool) -> TransactionResult<Ended> {
        let keys_bytes: usize = mutations.iter().map(|one| one.key.len()).sum();
        if mutations.len() > KEYS_MAX || keys_bytes > KEYS_BYTES_MAX {
            return self.in_two(mutations).await.map(Ended::InTwo);
        }
        let least = match has_read {
            true => self.shared.tso.timestamp().await?.version(),
            false => self.start + 1,
        };
        let others = mutations[1..].iter().map(|one| one.key.clone()).collect();
        let short = Short { least, others };
        let mut budget = self.shared.router.budget(COMMIT, Effect::Checked);
        let ended = match self.at_once(&mut budget, &mutations, &short).await {
            Ok(None) => self.by_locks(&mut budget, mutations, &short).await,
            done => done.map(Option::flatten),
        };
        match ended {
            Ok(Some(ended)) => Ok(ended),
            Ok(None) => self.commit_primary().await.map(Ended::InTwo),
            // A call without an answer may do it still.
            Err(TransactionError::Client(Error::Unavailable { last, .. }))
                if budget.is_maybe_done() =>
            {
                Err(TransactionError::Undetermined { last })
            }
            // One that was carried out may have been forgotten since.
            Err(TransactionError::TooOld { reason }) if budget.is_maybe_done() => {
                Err(TransactionError::Undetermined { last: reason })
            }
            Err(error) => Err(error),
        }
    }

    /// Commits everything by one call. None: no region has all keys. None within: everything is locked, no more.
    async fn at_once(
        &self,
        budget: &mut Budget,
        mutations: &[Mutation],
        short: &Short,
    ) -> TransactionResult<Option<Option<Ended>>> {
        let router = &self.shared.router;
        let mut others = router.budget(PREWRITE, Effect::Checked);
        loop {
            let make = |context, mutations| {
                PrewriteRequest {
                    try_one_pc: true,
                    ..self.prewriting(context, mutations, Some(short))
                }
                .into()
            };
            let sent = router.send_together(budget, mutations, make);
            let Some(answer) = sent.await.map_err(harmless)? else {
                return Ok(None);
            };
            let response: PrewriteResponse = expect(budget, answer)?;
            if response.errors.is_empty() {
                let at = Timestamp::from_version;
                return Ok(Some(
                    match (response.one_pc_commit_ts, response.min_commit_ts) {
                        (0, 0) => None,
                        (0, commit) => Some(Ended::Locked(at(commit))),
                        (commit, _) => Some(Ended::AtOnce(at(commit))),
                    },
                ));
            }
            self.pass_all(budget, &mut others, response.errors).await?;
        }
    }

    /// Locks everything; when that has committed it, if it has.
    async fn by_locks(
        &self,
        budget: &mut Budget,
        mutations: Vec<Mutation>,
        short: &Short,
    ) -> TransactionResult<Option<Ended>> {
        let times = self.prewrite(budget, mutations, Some(short)).await?;
        let committed = !times.contains(&0);
        let commit = times.into_iter().max().filter(|_| committed);
        Ok(commit.map(|commit| Ended::Locked(Timestamp::from_version(commit))))
    }

    /// Deals with the locks that keep a prewrite from its keys, or says what else does.
    async fn pass_all(
        &self,
        prewrites: &Budget,
        budget: &mut Budget,
        errors: Vec<KeyError>,
    ) -> TransactionResult<()> {
        let mut dealt_with = BTreeSet::new();
        for error in errors {
            let Some(lock) = &error.locked else {
                let shown = |key| self.shared.shown(key);
                return Err(TransactionError::of(PREWRITE, error, &self.primary, shown));
            };
            if dealt_with.contains(&lock.lock_version) {
                continue;
            }
            let met = self.shared.pass(budget, lock, 0).await.map_err(harmless)?;
            // An earlier prewrite without a response could still commit the transaction, which a conflict would deny.
            let may_yield = !self.held.is_empty() && !prewrites.is_maybe_done();
            if met == Met::Lives && may_yield && budget.elapsed() >= WAIT_WITH_LOCKS_MAX {
                let key = self.shared.shown(lock.key.clone());
                return Err(TransactionError::Conflict { key });
            }
            // All of them come from one region: it has no lock of a large transaction then. One that lives was waited for.
            if met != Met::Gone || lock.txn_size > SMALL {
                dealt_with.insert(lock.lock_version);
            }
        }
        Ok(())
    }

    fn prewriting(
        &self,
        context: Box<Context>,
        mutations: Vec<Mutation>,
        short: Option<&Short>,
    ) -> PrewriteRequest {
        let check = |one: &Mutation| match self.held.contains_key(&one.key) {
            true => PessimisticAction::DoPessimisticCheck as i32,
            false => PessimisticAction::DoConstraintCheck as i32,
        };
        let has_primary = mutations.iter().any(|one| one.key == self.primary);
        PrewriteRequest {
            context: Some(context),
            primary_lock: self.primary.clone(),
            start_version: self.start,
            lock_ttl: ttl_ms(&self.shared, self.began),
            txn_size: self.size,
            for_update_ts: self.held.values().max().copied().unwrap_or(0),
            pessimistic_actions: match self.held.is_empty() {
                true => Vec::new(),
                false => mutations.iter().map(check).collect(),
            },
            // Readers may have it committed later than they read.
            min_commit_ts: short.map_or(self.start + 1, |short| short.least),
            use_async_commit: short.is_some(),
            secondaries: match short.filter(|_| has_primary) {
                Some(short) => short.others.clone(),
                None => Vec::new(),
            },
            // It may be declined.
            max_commit_ts: u64::MAX,
            mutations,
            ..Default::default()
        }
    }

    // ANCHOR: end
    /// Locks everything and commits the primary.
    async fn in_two(&self, mut mutations: Vec<Mutation>) -> TransactionResult<Timestamp> {
        let mut budget = self.shared.router.budget(PREWRITE, Effect::Checked);
        // Who meets another lock before the primary's takes the transaction for dead once its time is over.
        let others = mutations.split_off(1);
        self.prewrite(&mut budget, mutations, None).await?;
        self.prewrite(&mut budget, others, None).await?;
        self.commit_primary().await
    }
    // ANCHOR_END: end

    /// Locks keys; what each request says about the time of the commit.
    async fn prewrite(
        &self,
        budget: &mut Budget,
        mut mutations: Vec<Mutation>,
        short: Option<&Short>,
    ) -> TransactionResult<Vec<u64>> {
        let router = &self.shared.router;
        let mut others = router.budget(PREWRITE, Effect::Checked);
        let mut times = Vec::new();
        while !mutations.is_empty() {
            let make = |context, mutations| self.prewriting(context, mutations, short).into();
            let sent = router.send_all(budget, mutations, make).await;
            let mut again = Vec::new();
            for (sent, answer) in sent.map_err(harmless)? {
                let response: PrewriteResponse = expect(budget, answer)?;
                match response.errors.is_empty() {
                    true => times.push(response.min_commit_ts),
                    false => {
                        self.pass_all(budget, &mut others, response.errors).await?;
                        again.extend(sent);
                    }
                }
            }
            mutations = again;
        }
        Ok(times)
    }

    /// The one call that decides.
    async fn commit_primary(&self) -> TransactionResult<Timestamp> {
        let mut budget = self.shared.router.budget(COMMIT, Effect::Checked);
        loop {
            let commit = self.shared.tso.timestamp().await?;
            let request = |context| CommitRequest {
                context: Some(context),
                start_version: self.start,
                keys: vec![self.primary.clone()],
                commit_version: commit.version(),
                ..Default::default()
            };
            let sent = self.shared.point(&mut budget, &self.primary, |context| {
                request(context).into()
            });
            let response: CommitResponse = match sent.await {
                Err(Error::OutcomeUnknown { last, .. }) => {
                    return Err(TransactionError::Undetermined { last });
                }
                sent => sent?,
            };
            match response.error {
                // By a prewrite without an answer it was committed at another time.
                None if response.commit_version != 0 => {
                    return Ok(Timestamp::from_version(response.commit_version));
                }
                None => return Ok(commit),
                // A reader has pushed it behind itself.
                Some(error) if error.commit_ts_expired.is_some() => {}
                Some(error) => {
                    let shown = |key| self.shared.shown(key);
                    return Err(TransactionError::of(COMMIT, *error, &self.primary, shown));
                }
            }
        }
    }

    /// Does some work, and says meanwhile that it lives.
    async fn alive<T>(&self, work: impl Future<Output = T>) -> T {
        let beats = async {
            loop {
                self.shared.router.runtime.sleep(BEAT).await;
                let ttl_ms = ttl_ms(&self.shared, self.began);
                beat(&self.shared, &self.primary, self.start, ttl_ms).await;
            }
        };
        match select(pin!(work), pin!(beats)).await {
            Either::Left((done, _)) => done,
            Either::Right((never, _)) => never,
        }
    }

    /// Keys have the fate of their transaction, in the background: committed then, or rolled back.
    fn follow(&self, keys: Vec<Bytes>, commit: Option<Timestamp>) {
        let this = self.clone();
        if keys.is_empty() {
            return;
        }
        let follow = async move {
            let router = &this.shared.router;
            let call = "transaction follow-up";
            let sent =
                router.send_sharded(call, Effect::Checked, keys, |context, keys| match commit {
                    Some(commit) => CommitRequest {
                        context: Some(context),
                        start_version: this.start,
                        keys,
                        commit_version: commit.version(),
                        ..Default::default()
                    }
                    .into(),
                    None => BatchRollbackRequest {
                        context: Some(context),
                        start_version: this.start,
                        keys,
                        ..Default::default()
                    }
                    .into(),
                });
            sent.await
        };
        self.shared.in_background(follow);
    }
}

/// How long locks stand from now on: others count that from the transaction's beginning.
pub(super) fn ttl_ms(shared: &Shared, began: Moment) -> u64 {
    let open = shared.router.runtime.now().since(began);
    (open + LOCK_TTL).as_millis() as u64
}

/// A sign of life.
pub(super) async fn beat(shared: &Shared, primary: &Bytes, start: u64, ttl_ms: u64) {
    let request = |context| TxnHeartBeatRequest {
        context: Some(context),
        primary_lock: primary.clone(),
        start_version: start,
        advise_lock_ttl: ttl_ms,
        ..Default::default()
    };
    let router = &shared.router;
    let mut budget = router.budget("transaction heartbeat", Effect::Checked);
    let sent = shared.point(&mut budget, primary, |context| request(context).into());
    // One that is lost is followed by the next.
    let _: Result<TxnHeartBeatResponse, _> = sent.await;
}
