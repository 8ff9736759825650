//! A key range of a session, and the local replicas that hold it.

use super::locks::{Holdback, LockTables, Reading, TableRef};
use crate::region::registry::RegionRegistry;
use crate::region::view::RegionView;
use crate::request::region_error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::feedpb::{Origin, Subscription};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;
use yadkv_proto::{codec, errorpb};

/// A span on a follower ends after this time without progress, so that the client finds the leader.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A span ends if some of its keys have no replica for longer than a split or merge takes.
const UNCOVERED_TIMEOUT: Duration = Duration::from_millis(500);

/// The reason why a span does not advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delay {
    NotClosed,
    Fenced,
    /// The start timestamp of a transaction.
    Locked(Ts),
    TooManyLocks,
}

impl fmt::Display for Delay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotClosed => formatter
                .write_str("the closed timestamp is not advancing: it needs PD and a quorum"),
            Self::Fenced => formatter
                .write_str("a restore or import is replacing the keys: see `yadkv backup status`"),
            Self::Locked(start_ts) => write!(
                formatter,
                "transaction {start_ts} holds a lock: see `yadkv ctl locks`"
            ),
            Self::TooManyLocks => formatter.write_str(
                "transactions hold more locks than the store can track: see `yadkv ctl locks`",
            ),
        }
    }
}

/// The start that the client has asked for, as in its `Subscription`.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub(super) origin: Origin,
    pub(super) ts: Ts,
    pub(super) decide_at: Ts,
    pub(super) safe_point: Ts,
}

/// The state from which a span follows live changes.
#[derive(Clone, Copy)]
pub(super) struct Live {
    /// The client wants only the changes after this timestamp.
    pub(super) after: Ts,
    /// The scan has covered the commands up to this stamp.
    pub(super) scanned_stamp: Ts,
}

/// The result of a periodic check.
pub(super) enum Check {
    Unchanged,
    Resolved(Ts),
    /// The span's locks are no longer known.
    MustRescan,
}

pub(super) struct Span {
    pub(super) range: KeyRange,
    pub(super) start: Start,
    pub(super) views: Vec<Arc<RegionView>>,
    /// `None` until the scan has finished.
    pub(super) live: Option<Live>,
    /// The lock table of a transactional span, from the start of its scan.
    pub(super) locks: Option<TableRef>,
    pub(super) resolved: Ts,
    pub(super) delay: Option<Delay>,
    closed: Ts,
    advanced_at: Moment,
    uncovered_since: Option<Moment>,
}

/// Returns a region's range as the clients of one kind of data see it.
pub(super) fn rounded(kind: DataKind, range: &KeyRange) -> KeyRange {
    match kind {
        DataKind::RawV1Data => range.clone(),
        _ => KeyRange::new(codec::ceil(&range.start), codec::ceil(&range.end)),
    }
}

impl Span {
    /// Accepts a subscription on its region's leader, which is the first replica to apply changes.
    pub(super) fn new(
        wanted: &Subscription,
        kind: DataKind,
        registry: &RegionRegistry,
        now: Moment,
    ) -> Result<Self, errorpb::Error> {
        let range = KeyRange::new(wanted.start.to_vec(), wanted.end.to_vec());
        let view = registry
            .get(RegionId(wanted.region_id))
            .ok_or_else(|| region_error::region_not_found(wanted.region_id))?;
        if !view.raft().is_leader() {
            return Err(region_error::not_leader(view.id(), view.leader()));
        }
        if !rounded(kind, view.range()).covers(&range) {
            return Err(region_error::epoch_not_match(view.current_regions()));
        }
        Ok(Self {
            range,
            start: Start {
                origin: wanted.origin(),
                ts: Ts(wanted.ts),
                decide_at: Ts(wanted.decide_at),
                safe_point: Ts(wanted.safe_point),
            },
            views: vec![view],
            live: None,
            locks: None,
            resolved: Ts::ZERO,
            delay: None,
            closed: Ts::ZERO,
            advanced_at: now,
            uncovered_since: None,
        })
    }

    /// Returns the replica that has all keys of the span. There is none once its region has split.
    pub(super) fn view(&self, kind: DataKind) -> Option<&Arc<RegionView>> {
        let covers = |view: &&Arc<RegionView>| rounded(kind, view.range()).covers(&self.range);
        self.views.iter().find(covers)
    }

    /// Loads the closed timestamp, following the keys through splits and merges.
    pub(super) fn load_closed(&mut self, kind: DataKind, registry: &RegionRegistry, now: Moment) {
        if !self.views.iter().all(|view| view.is_current()) {
            let views = registry.overlapping(&self.range);
            let covered: RangeSet = views
                .iter()
                .map(|view| rounded(kind, view.range()))
                .collect();
            // The new regions appear one by one. The minimum over some of them would say nothing of the other
            // keys.
            if !covered.gaps(&self.range).is_empty() {
                self.uncovered_since.get_or_insert(now);
                return;
            }
            self.views = views;
            self.uncovered_since = None;
        }
        let closed = self.views.iter().map(|view| {
            // A transaction can commit below the last stamp, and a raw write cannot.
            if kind.is_txn() {
                view.closed_ts().get()
            } else {
                view.closed_ts().for_raw_writes()
            }
        });
        // The views of a split or merge start again at 0, but what was closed for these keys stays closed.
        if let Some(closed) = closed.min().filter(|closed| *closed > self.closed) {
            self.closed = closed;
            self.advanced_at = now;
        }
    }

    /// Returns whether the client should look for another replica.
    pub(super) fn has_moved(&self, now: Moment) -> bool {
        self.uncovered_since
            .is_some_and(|since| now.since(since) >= UNCOVERED_TIMEOUT)
            || (self.is_stalled(now) && !self.views.iter().all(|view| view.raft().is_leader()))
    }

    fn is_stalled(&self, now: Moment) -> bool {
        now.since(self.advanced_at) >= FOLLOWER_TIMEOUT
    }

    /// Advances the resolved timestamp. The span and the tables must have got all changes that were
    /// published before [`Self::load_closed`].
    pub(super) fn resolve(&mut self, tables: &mut LockTables, now: Moment) -> Check {
        // The scan has yet to send changes below the closed timestamp.
        if self.live.is_none() {
            return Check::Unchanged;
        }
        let reading = match &self.locks {
            Some(table) => tables.read(table, &self.range, self.closed),
            None => Reading::Locks(Holdback::without_locks(self.closed)),
        };
        let holdback = match reading {
            Reading::Locks(holdback) => holdback,
            Reading::Crowded => {
                self.delay = Some(Delay::TooManyLocks);
                return Check::Unchanged;
            }
            Reading::Gone => return Check::MustRescan,
        };
        assert!(
            holdback.resolved <= self.closed,
            "a checkpoint never passes the closed timestamp"
        );
        let blocker = holdback.report_overdue(&self.views);
        self.delay = if self.is_stalled(now) {
            Some(Delay::NotClosed)
        } else {
            blocker.map(Delay::Locked)
        };
        if holdback.resolved <= self.resolved {
            return Check::Unchanged;
        }
        self.resolved = holdback.resolved;
        Check::Resolved(self.resolved)
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.range.start.len() + self.range.end.len()
    }
}
