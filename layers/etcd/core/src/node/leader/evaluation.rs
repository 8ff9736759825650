//! Turns the queued commands into one batch. It never waits for a store.

use super::deadlines::Deadlines;
use super::members::Members;
use crate::auth::{self, Policy};
use crate::error::{Code, Error, Result};
use crate::ids::{LeaseId, Position, Revision, Term};
use crate::index::{Entry, Index};
use crate::kv::{self, Blocked, Staged, View};
use crate::limits::{LEASE_TTL_MIN, LEASES_MAX, QUEUED_REQUESTS_MAX};
use crate::log::{Batch, FORMAT, Head, Record, RowKey};
use crate::node::queue::{Answer, CleaningStep, Lane, Outcome, Queued, Responder, Work};
use crate::node::shared::Node;
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, TxnRequest,
};
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{AuthChange, Identity};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// A batch ends with the command that reaches one of these limits. With the largest request of the default limit it then
/// has 4 MiB, which the SDK commits in one phase.
const BATCH_BYTES: usize = 5 << 19;
const BATCH_ROWS: usize = 4096;
const BATCH_COMMANDS: usize = 8192;
/// The limit on rows while space is short. The cleaner then deletes rows faster than clients add them, and the stores'
/// reserve lasts for the heartbeats. Light clients are first in the queue, so this slows only the others.
const SHORT_BATCH_ROWS: usize = 64;
/// After the stores have refused even a batch that uses their reserve, batches are small for this long. They take those.
const LOW_RESERVE_TIME: Duration = Duration::from_secs(60);
const LOW_RESERVE_BATCH_BYTES: usize = 4 << 10;
/// It fits the deletion of a range between the longest keys.
const LOW_RESERVE_COMMAND_BYTES: usize = 17 << 10;
const RESERVE_LOW: &str = "yadkv: the stores have little room left even for deletions: delete ranges or fewer keys at once, or raise the storage quota";
/// If only one store is full, PD moves the log's leader away within this time. Puts wait that long before they fail.
const SPACE_PATIENCE: Duration = Duration::from_secs(4);
/// A batch also ends once its evaluation has taken this long. Expensive commands could otherwise delay the heartbeat
/// until a follower takes over.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// The most leases that expire in one batch. The others follow in the next.
const EXPIRIES_MAX: usize = 1000;

/// What a leader keeps between batches. A later term starts afresh.
pub(super) struct Leadership {
    term: Term,
    began: Moment,
    pub(super) deadlines: Deadlines,
    members: Members,
    /// The version of the head's region, and the time at which it was read.
    pub(super) region_version: u64,
    pub(super) checked_at: Moment,
    /// The last lease id that this leader has chosen. It counts up from the term, which is a timestamp, and so stays
    /// below the ids that later leaders choose.
    last_lease: i64,
}

impl Leadership {
    pub(super) fn new(node: &Node, term: Term) -> Self {
        let now = node.runtime.now();
        let state = node.state.read();
        let mut deadlines = Deadlines::default();
        // Renewals are not in the log. The last leader may have renewed any lease just before this term began, so each
        // gets its full TTL.
        for (lease, grant) in state.index.grants() {
            deadlines.set(*lease, grant.ttl, now);
        }
        Self {
            term,
            began: now,
            deadlines,
            region_version: state.head.region_version,
            checked_at: now,
            members: Members::inherit(&state.head.members, now),
            last_lease: (term.0 & i64::MAX as u64) as i64,
        }
    }
}

/// A command whose response waits for its batch.
pub(super) struct Evaluated {
    pub(super) responder: Responder,
    pub(super) answer: Result<Answer>,
    pub(super) revision: Revision,
}

pub(super) struct Prepared {
    pub(super) batch: Batch,
    /// The keys of the auth rows that the batch replaces.
    pub(super) replaced: Vec<Bytes>,
    pub(super) evaluated: Vec<Evaluated>,
}

pub(super) struct Evaluation<'a> {
    node: &'a Node,
    leadership: &'a mut Leadership,
    /// The next head. Its position and revision are set at the end.
    head: Head,
    staged: Staged,
    policy: Arc<Policy>,
    has_auth_rows: bool,
    is_reserve_low: bool,
    replaced: Vec<Bytes>,
    evaluated: Vec<Evaluated>,
    now: Moment,
}

impl<'a> Evaluation<'a> {
    /// Evaluates queued commands and expired leases, and leaves their rows in the index.
    pub(super) fn run(node: &'a Node, leadership: &'a mut Leadership, last: &Head) -> Prepared {
        let now = node.runtime.now();
        let refused_at = *node.reserve_refused_at.lock();
        let is_recent = |refused_at| now.since(refused_at) < LOW_RESERVE_TIME;
        let mut this = Self {
            node,
            leadership,
            head: last.clone(),
            staged: Staged::after(last),
            policy: node.state.read().policy.clone(),
            has_auth_rows: false,
            is_reserve_low: last.is_out_of_space && refused_at.is_some_and(is_recent),
            replaced: Vec::new(),
            evaluated: Vec::new(),
            now,
        };
        let began = this.now;
        let rows_max = if last.is_out_of_space || node.state.read().is_cleaner_behind() {
            SHORT_BATCH_ROWS
        } else {
            BATCH_ROWS
        };
        // Commands that arrive meanwhile wait for the next batch, so that this one ends.
        for _ in 0..node.queue.len().min(BATCH_COMMANDS) {
            let is_full = this.staged.bytes() >= BATCH_BYTES
                || (this.is_reserve_low && this.staged.bytes() >= LOW_RESERVE_BATCH_BYTES)
                || this.staged.len() >= rows_max
                || this.now.since(began) >= BATCH_TIME;
            // A second change could replace an auth row of the same batch, and followers would then wait for it for ever.
            if is_full || this.has_auth_rows {
                break;
            }
            let Some(queued) = node.queue.pop_data(this.now) else {
                break;
            };
            this.evaluate(queued);
            this.now = node.runtime.now();
        }
        // Every renewal that has arrived by `now` joins this batch, however full it is. Expiry comes last, so that such
        // a renewal still saves its lease.
        let urgent = std::iter::from_fn(|| node.queue.pop(Lane::Urgent, this.now));
        for queued in Vec::from_iter(urgent.take(QUEUED_REQUESTS_MAX)) {
            this.evaluate(queued);
        }
        this.expire_leases();
        let mut head = this.head;
        head.key.position = this.staged.next_position();
        head.revision = this.staged.revision;
        head.digest = node.state.read().index.digest() ^ this.policy.digest;
        head.members = this.leadership.members.current(this.now);
        if this.leadership.members.all_read(FORMAT) {
            head.format = FORMAT;
        }
        head.region_version = this.leadership.region_version;
        let rows = this.staged.into_rows();
        Prepared {
            batch: Batch { rows, head },
            replaced: this.replaced,
            evaluated: this.evaluated,
        }
    }

    fn evaluate(&mut self, queued: Queued) {
        let responder = queued.responder;
        // A forwarded command was sent to the leader of one term, and a step of the cleaner rests on that term's state.
        // Either may have waited in the queue while the leadership changed.
        if queued
            .only_in
            .is_some_and(|term| term != self.leadership.term)
        {
            return responder.send(Outcome::NotExecuted);
        }
        // The lock is taken for each command, so that reads get their turn.
        let mut state = self.node.state.write();
        let result = match &queued.work {
            Work::Command {
                kind,
                identity,
                values,
            } => self.command(&mut state.index, identity, kind, values.as_deref()),
            Work::Cleaning(step) => Ok(self.cleaning(*step)),
        };
        let answer = match result {
            Ok(answer) => Ok(answer),
            // The command has staged nothing, and its caller queues it again.
            Err(Blocked::Failed(Error::NoSpace))
                if self.head.is_out_of_space
                    && self.now.since(self.leadership.began) < SPACE_PATIENCE =>
            {
                return responder.send(Outcome::NotExecuted);
            }
            Err(Blocked::Failed(error)) => Err(error),
            // Reading the values here would hold up every other write. The command has staged nothing, so its caller
            // can read them and queue it again.
            Err(Blocked::Needs(entries)) => {
                let timestamp = state.snapshot;
                return responder.send(Outcome::Needs { entries, timestamp });
            }
        };
        // An error waits for the batch too. It may rest on staged rows that never commit, or on a state that another
        // leader has already changed.
        self.evaluated.push(Evaluated {
            responder,
            answer,
            revision: self.staged.revision,
        });
    }

    fn command(
        &mut self,
        index: &mut Index,
        identity: &Identity,
        kind: &Kind,
        loaded: Option<&BTreeMap<Position, Bytes>>,
    ) -> Result<Answer, Blocked> {
        // Only this check is ordered with the changes of the policy. A follower's copy may lack a revocation that has
        // been acknowledged.
        self.policy.rights(identity)?.check_command(index, kind)?;
        let body = match kind {
            Kind::Auth(change) => {
                self.change_policy(index, change)?;
                None
            }
            Kind::Txn(request) => return self.txn(index, request, loaded),
            Kind::Compact(request) => {
                self.compact(Revision(request.revision))?;
                None
            }
            Kind::Grant(request) => Some(Body::Grant(self.grant(index, request)?)),
            Kind::Revoke(request) => {
                self.revoke(index, LeaseId(request.id))?;
                None
            }
            Kind::KeepAlive(request) => {
                Some(Body::KeepAlive(self.renew(index, LeaseId(request.id))))
            }
            Kind::TimeToLive(request) => Some(Body::TimeToLive(self.time_to_live(index, request))),
            Kind::Leases(_) => {
                let leases = self.leadership.deadlines.leases();
                Some(Body::Leases(LeaseLeasesResponse {
                    header: None,
                    leases: leases.map(|lease| LeaseStatus { id: lease.0 }).collect(),
                }))
            }
            Kind::Announce(url) => {
                self.leadership
                    .members
                    .on_announcement(url, identity.format, self.now);
                None
            }
        };
        Ok(Answer::Other(body))
    }

    fn txn(
        &mut self,
        index: &mut Index,
        request: &TxnRequest,
        loaded: Option<&BTreeMap<Position, Bytes>>,
    ) -> Result<Answer, Blocked> {
        // A value that the caller has loaded is still right, because a position names one put for ever. If the key has
        // been written since, its entry has another position, and the command asks again.
        let value = |entry: &Entry| {
            let position = entry.version.position;
            self.staged
                .value(position)
                .or_else(|| loaded?.get(&position).cloned())
                .or_else(|| self.node.values.cached(entry))
        };
        let view = View {
            index,
            revision: self.staged.revision,
            compacted: self.head.compacted,
            is_full: index.is_full(&self.head),
            value: &value,
        };
        let plan = kv::plan(&view, request)?;
        let written_max = if self.is_reserve_low {
            LOW_RESERVE_COMMAND_BYTES
        } else {
            kv::execute::WRITTEN_BYTES_MAX
        };
        let draft = match kv::execute::write(index, &mut self.staged, &plan, written_max) {
            Err(Error::RequestTooLarge) if self.is_reserve_low => {
                Err(Error::relayed(Code::RESOURCE_EXHAUSTED, RESERVE_LOW))
            }
            written => written,
        }?;
        Ok(Answer::Txn(draft))
    }

    fn change_policy(&mut self, index: &mut Index, change: &AuthChange) -> Result<()> {
        let change = change.kind.as_ref().ok_or(Error::UnknownCommand)?;
        for record in auth::records(&self.policy, change)? {
            let position = self.staged.next_position();
            // This changes a copy. Reads keep the committed policy until the batch is published, and a failed batch has
            // nothing to undo.
            let replaced = Arc::make_mut(&mut self.policy).apply(position, &record);
            self.replaced
                .extend(replaced.into_iter().map(RowKey::of_auth));
            self.staged
                .append(index, Record::Auth(Box::new(record)), Bytes::new());
            self.has_auth_rows = true;
        }
        Ok(())
    }

    fn compact(&mut self, revision: Revision) -> Result<()> {
        if revision <= self.head.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.staged.revision {
            return Err(Error::FutureRevision);
        }
        // No row is deleted yet. The cleaner begins only once this head is committed, and announces that in another.
        self.head.compacted = revision;
        Ok(())
    }

    fn cleaning(&mut self, step: CleaningStep) -> Answer {
        let head = &mut self.head;
        match step {
            CleaningStep::Begin(revision) => head.cleaning = revision,
            CleaningStep::Cleaned(revision) => head.cleaned = revision,
            CleaningStep::LeasesCleaned(position) => head.leases_cleaned = position,
        }
        assert!(head.is_consistent(), "the cleaner has run ahead: {head:?}");
        Answer::Other(None)
    }

    fn grant(
        &mut self,
        index: &mut Index,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse> {
        if index.is_full(&self.head) || index.grants().len() >= LEASES_MAX {
            return Err(Error::NoSpace);
        }
        let mut lease = LeaseId(request.id);
        if index.grants().contains_key(&lease) {
            return Err(Error::LeaseExists);
        }
        while lease == LeaseId::NONE || index.grants().contains_key(&lease) {
            self.leadership.last_lease += 1;
            lease = LeaseId(self.leadership.last_lease);
        }
        let ttl = request.ttl.max(LEASE_TTL_MIN);
        self.staged
            .append(index, Record::Grant { lease, ttl }, Bytes::new());
        self.leadership.deadlines.promise(lease, ttl, self.now);
        Ok(LeaseGrantResponse {
            header: None,
            id: lease.0,
            ttl,
        })
    }

    fn revoke(&mut self, index: &mut Index, lease: LeaseId) -> Result<()> {
        if !index.grants().contains_key(&lease) {
            return Err(Error::LeaseNotFound);
        }
        let mut revision = None;
        // As in etcd, only a revocation that deletes keys takes a revision. A front that loads the log would take a
        // revision without events for a lost row.
        if index.keys().attached(lease).next().is_some() {
            self.staged.revision = self.staged.revision.next();
            revision = Some(self.staged.revision);
        }
        self.staged
            .append(index, Record::Revocation { lease, revision }, Bytes::new());
        self.leadership.deadlines.remove(lease);
        Ok(())
    }

    fn renew(&mut self, index: &Index, lease: LeaseId) -> LeaseKeepAliveResponse {
        let ttl = index.grants().get(&lease).map(|grant| grant.ttl);
        if let Some(ttl) = ttl {
            self.leadership.deadlines.promise(lease, ttl, self.now);
        }
        LeaseKeepAliveResponse {
            header: None,
            id: lease.0,
            ttl: ttl.unwrap_or(0),
        }
    }

    fn time_to_live(
        &self,
        index: &Index,
        request: &LeaseTimeToLiveRequest,
    ) -> LeaseTimeToLiveResponse {
        let lease = LeaseId(request.id);
        let mut response = LeaseTimeToLiveResponse {
            id: lease.0,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        };
        let Some(grant) = index.grants().get(&lease) else {
            return response;
        };
        response.granted_ttl = grant.ttl;
        response.ttl = self
            .leadership
            .deadlines
            .remaining(lease, self.now)
            .as_secs() as i64;
        if request.keys {
            let keys = index.keys().attached(lease);
            response.keys = keys.map(|key| Bytes::copy_from_slice(key)).collect();
        }
        response
    }

    fn expire_leases(&mut self) {
        for _ in 0..EXPIRIES_MAX {
            let Some(lease) = self.leadership.deadlines.first_expired(self.now) else {
                return;
            };
            let revoked = self.revoke(&mut self.node.state.write().index, lease);
            assert!(revoked.is_ok(), "only a granted lease has a deadline");
        }
    }
}
