//! The state that a front's tasks and requests share.

use super::barrier::Barriers;
use super::queue::Queue;
use super::recent::Recent;
use super::requester::{Requester, Turns};
use crate::auth::token::TokenId;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::ids::{Position, Revision};
use crate::index::Entry;
use crate::limits::REQUEST_TIMEOUT;
use crate::log::{Batch, Log, Record};
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::frontpb::auth_record::Kind;
use crate::state::{State, Values};
use crate::tasks::{until, within};
use crate::wake::Hub;
use bytes::Bytes;
use event_listener::Event;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use yadkv_client::Timestamp;
use yadkv_client::runtime::Runtime;
use yadkv_fair::Unsent;
use yadkv_proto::time::Moment;

/// A front that has applied nothing for this long reports that there is no leader.
const NO_LEADER_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Node {
    pub(crate) config: Config,
    pub(crate) member_id: u64,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) state: RwLock<State>,
    /// Is notified after each applied batch.
    pub(crate) applied: Event,
    pub(crate) values: Values,
    pub(crate) hub: Hub,
    pub(crate) unsent: Unsent,
    pub(crate) flags: Mutex<Flags>,
    /// Is notified after a change of the flags.
    pub(crate) flags_changed: Event,
    /// The last known reason why writes get nowhere. A successful announcement clears it.
    pub(crate) obstacle: Mutex<Option<Obstacle>>,
    pub(crate) failed_writes: AtomicU64,
    pub(super) log: Log,
    /// The front itself, on behalf of its tasks and its followers.
    pub(super) own: Requester,
    pub(super) queue: Queue,
    pub(crate) turns: Turns,
    pub(super) barriers: Barriers,
    pub(super) recent: Mutex<Recent>,
    /// The tokens whose use this front has not recorded yet.
    pub(super) used_tokens: Mutex<BTreeSet<TokenId>>,
    pub(super) token_used: Event,
    /// The last time at which the stores had no room for a batch that used their reserve.
    pub(super) reserve_refused_at: Mutex<Option<Moment>>,
}

#[derive(Clone)]
pub(crate) struct Obstacle {
    pub(crate) reason: String,
    /// Whether only an operator can remove the obstacle. Clients then get its reason instead of etcd's timeout.
    pub(crate) is_lasting: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    /// The front is about to stop, and must not lead any longer.
    pub(crate) is_resigning: bool,
    pub(crate) is_leading: bool,
    /// The last announcement has reached the leader, so writes can.
    pub(crate) reaches_leader: bool,
    /// A recent result of [`Node::has_leader`], for the streams that wait for it.
    pub(crate) has_lost_leader: bool,
}

/// Returns a member's id, which stays the same when it restarts. It is positive, because some clients read it as signed.
pub(crate) fn member_id(url: &str) -> u64 {
    (xxhash_rust::xxh3::xxh3_64(url.as_bytes()) >> 1).max(1)
}

impl Node {
    pub(super) fn new(config: Config, runtime: Arc<dyn Runtime>, log: Log, state: State) -> Self {
        Self {
            member_id: member_id(&config.url),
            values: Values::new(config.cache_bytes),
            hub: Hub::new(state.head.revision),
            unsent: Unsent::patient(config.unsent_bytes),
            turns: Turns::new(config.read_threads),
            state: RwLock::new(state),
            applied: Event::new(),
            flags: Mutex::default(),
            flags_changed: Event::new(),
            obstacle: Mutex::default(),
            failed_writes: AtomicU64::new(0),
            own: Requester::default(),
            queue: Queue::default(),
            barriers: Barriers::default(),
            recent: Mutex::default(),
            used_tokens: Mutex::default(),
            token_used: Event::new(),
            reserve_refused_at: Mutex::default(),
            config,
            runtime,
            log,
        }
    }

    pub(crate) fn change_flags(&self, change: impl FnOnce(&mut Flags)) {
        let mut flags = self.flags.lock();
        let before = *flags;
        change(&mut flags);
        if *flags != before {
            self.flags_changed.notify(usize::MAX);
        }
    }

    pub(crate) fn has_leader(&self) -> bool {
        let applied_at = self.state.read().applied_at;
        self.runtime.now().since(applied_at) < NO_LEADER_AFTER
    }

    pub(crate) async fn keyspace_id(&self) -> Result<u32> {
        let id = self.log.keyspace_id().await;
        id.map_err(|error| Error::Stores(error.to_string()))
    }

    pub(crate) fn queued_writes(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision: revision.0,
            ..self.state.read().header(self.member_id)
        })
    }

    /// Applies a batch that another front, or an earlier term of this one, has committed.
    pub(super) fn apply(&self, mut batch: Batch, committed: Timestamp) {
        self.cache_values(&mut batch);
        let mut state = self.state.write();
        // A batch may arrive from the leader, from the change feed, and as this front's own takeover.
        if batch.head.key.position <= state.head.key.position {
            return;
        }
        let expected = state.head.key.position.0 + batch.rows.len() as u64 + 1;
        assert_eq!(batch.head.key.position.0, expected, "a batch was skipped");
        // The rows and the head change under one lock, so no reader sees part of a batch.
        for written in &batch.rows {
            state.index.apply(&written.row);
        }
        self.publish(&mut state, batch, committed);
        drop(state);
        self.applied.notify(usize::MAX);
    }

    /// Makes a batch visible whose rows this front has staged in its index.
    pub(super) fn apply_staged(&self, mut batch: Batch, committed: Timestamp) {
        // Values enter the cache only after the commit. After a failed one, another leader gives these positions to
        // other rows.
        self.cache_values(&mut batch);
        self.recent.lock().push(&batch, committed);
        self.publish(&mut self.state.write(), batch, committed);
        self.applied.notify(usize::MAX);
    }

    /// Caches the batch's values, and replaces them by the cached copies. The originals are parts of whole requests,
    /// which the batch would otherwise keep in memory.
    fn cache_values(&self, batch: &mut Batch) {
        for written in &mut batch.rows {
            written.value = self.values.insert(written.row.position, &written.value);
        }
    }

    fn publish(&self, state: &mut State, batch: Batch, committed: Timestamp) {
        let head = batch.head;
        // The state is still locked, so whoever reads the new revision finds the hub there too.
        if head.revision > state.head.revision {
            let changed = || state.index.changed_keys(state.head.revision.next());
            self.hub.publish(head.revision, changed);
        }
        let mut changes_rights = false;
        for written in &batch.rows {
            if let Record::Auth(record) = &written.row.record {
                Arc::make_mut(&mut state.policy).apply(written.row.position, record);
                changes_rights |= !matches!(record.kind, Some(Kind::TokenUses(_)));
            }
        }
        // A watcher whose permission is gone must be cancelled, even if its keys never change again.
        if changes_rights {
            self.hub.publish_unknown(head.revision);
        }
        // The index forgets only rows that are known to be deleted. If this front takes over, its cleaner finds the
        // remaining garbage there.
        if head.cleaned != state.head.cleaned || head.leases_cleaned != state.head.leases_cleaned {
            for position in state.index.trim(head.cleaned, head.leases_cleaned) {
                self.values.remove(position);
            }
        }
        state.advance(head, committed, self.runtime.now());
    }

    pub(crate) async fn wait_until_applied(&self, position: Position) {
        let is_applied = || self.state.read().head.key.position >= position;
        until(&self.applied, || is_applied().then_some(())).await;
    }

    /// Waits until this front has applied every write that was acknowledged before the call.
    pub(crate) async fn barrier(&self) -> Result<()> {
        self.in_time(async {
            self.wait_until_applied(self.barriers.pass().await).await;
            Ok(())
        })
        .await
    }

    pub(super) async fn in_time<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = within(&*self.runtime, REQUEST_TIMEOUT, work).await;
        ended.unwrap_or_else(|| match &*self.obstacle.lock() {
            Some(obstacle) if obstacle.is_lasting => Err(Error::Stores(obstacle.reason.clone())),
            _ => Err(Error::Timeout),
        })
    }

    pub(super) fn report(&self, reason: String, is_lasting: bool) {
        *self.obstacle.lock() = Some(Obstacle { reason, is_lasting });
    }

    /// Keeps GC from passing a snapshot for as long as this is polled.
    pub(crate) async fn hold_back_gc(&self, timestamp: Timestamp) {
        let name = format!("etcd-snapshot-{}", timestamp.version());
        let for_ever = std::future::pending();
        self.log
            .protect(&*self.runtime, &name, timestamp, for_ever)
            .await
    }

    /// Returns the entries' values in their order. `timestamp` is the state's snapshot from when the entries were taken.
    pub(crate) async fn read_values(
        &self,
        timestamp: Timestamp,
        entries: &[&Entry],
    ) -> Result<Vec<Bytes>> {
        self.values.read(&self.log, timestamp, entries).await
    }
}
