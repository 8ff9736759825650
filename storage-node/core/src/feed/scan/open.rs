//! Takes the engine snapshot of a span, and decides whether it has the history that the client needs.
//!
//! Everything comes from that one snapshot, including the records that say what GC has deleted. GC
//! therefore cannot remove history during a scan.

use crate::feed::locks::{Holdback, LoadOrder, Loaded};
use crate::feed::span::{Delay, Live, Start};
use crate::planted::{self, Planted};
use crate::region::fence::Fence;
use crate::region::history::{self, HistoryState, Marks, rows};
use crate::region::layout::{self, LoadError};
use crate::region::view::RegionView;
use std::sync::Arc;
use yadkv_engine::{Engine, Snapshot};
use yadkv_proto::feedpb::{Origin, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{AppliedRecord, GapCause, RangeMark, RegionRecord};
use yadkv_proto::ts::Ts;

/// The end of a span's scan.
pub(in crate::feed) enum Outcome {
    Live(Live),
    NotReady(Delay),
    /// This replica cannot serve the span.
    Moved,
    /// Changes up to this timestamp are missing.
    TooOld {
        ts: Ts,
        reason: &'static str,
    },
}

impl From<LoadError> for Outcome {
    fn from(error: LoadError) -> Self {
        tracing::error!(%error, "cannot read the changes of a watch");
        Self::Moved
    }
}

impl From<yadkv_engine::Error> for Outcome {
    fn from(error: yadkv_engine::Error) -> Self {
        LoadError::from(error).into()
    }
}

/// A span that is about to be scanned.
pub(in crate::feed) struct Unopened {
    pub(in crate::feed) span: u64,
    pub(in crate::feed) range: KeyRange,
    pub(in crate::feed) start: Start,
    pub(in crate::feed) view: Arc<RegionView>,
    pub(in crate::feed) load: Option<LoadOrder>,
}

/// A span with its engine snapshot.
pub(super) struct Opened {
    pub(super) span: u64,
    pub(super) range: KeyRange,
    pub(super) origin: Origin,
    pub(super) view: Arc<RegionView>,
    pub(super) snapshot: Box<dyn Snapshot + Send>,
    pub(super) applied: AppliedRecord,
    /// The raw range deletions in the span.
    pub(super) deletions: Vec<RangeMark>,
    pub(super) live: Live,
    /// The snapshot has all changes up to this timestamp.
    pub(super) resolved: Ts,
}

impl Unopened {
    /// Opens the span, and adds its lock table to `loaded` if it has the order to load that.
    pub(super) fn open(
        self,
        kv: &Arc<dyn Engine>,
        options: SessionOptions,
        loaded: &mut Vec<Loaded>,
    ) -> Result<Opened, Outcome> {
        let start = self.start;
        let kind = options.kind();
        // The snapshot has everything up to a closed timestamp only if that was loaded first.
        let closed = self.view.closed_ts().get();
        let snapshot = kv.clone().owned_snapshot();
        let (applied, mut marks) = self.load_region(&*snapshot, options)?;
        let collected = self.collected(&*snapshot, options, &applied)?;
        let complete_from = complete_from(collected, &applied, &marks);
        // A cursor equal to `complete_from` is still good, because it needs only the later changes.
        if start.origin == Origin::Cursor && start.ts < complete_from {
            return Err(Outcome::TooOld {
                ts: complete_from,
                reason: reason(start.ts, collected, &applied, &marks),
            });
        }
        let fence = Fence {
            token: applied.fence_token,
            kinds: applied.fenced_kinds,
        };
        // The keys may be half restored, and ingested rows are not published as changes. The span waits until the
        // fence is lifted.
        if fence.covers(kind) {
            return Err(Outcome::NotReady(Delay::Fenced));
        }
        // A replica that lags may not have applied the gap for which another one has refused this cursor.
        let must_close = match start.origin {
            Origin::Cursor => start.decide_at,
            Origin::Now => Ts::ZERO,
            Origin::Snapshot => start.ts,
        };
        // A watch that wants a history also waits for the recording, or it could not resume from its first
        // checkpoints.
        if closed < must_close || (options.record && !applied.recording) {
            return Err(Outcome::NotReady(Delay::NotClosed));
        }
        // A lock in the snapshot can still commit below the closed timestamp. Raw stamps rise along the log, so the
        // snapshot has every raw write up to its last one.
        let holdback = if kind.is_txn() {
            Holdback::read(&*snapshot, kind, &self.range, closed)?
        } else {
            Holdback::without_locks(closed.max(Ts(applied.last_stamp)))
        };
        let blocker = holdback.report_overdue(std::slice::from_ref(&self.view));
        let resolved = holdback.resolved;
        // A client that resumes at keys holds back its checkpoints itself, so locks need not delay its rows.
        let earliest = if options.resumes_at_keys {
            complete_from
        } else {
            complete_from.max(start.ts)
        };
        // The rows are those at `resolved`, and below `complete_from` the versions that they need may be gone. The
        // span tries again later.
        if start.origin == Origin::Snapshot && resolved < earliest {
            return Err(Outcome::NotReady(
                blocker.map_or(Delay::NotClosed, Delay::Locked),
            ));
        }
        // The table is loaded from the span's own snapshot, so the scan has the commit of every lock that is gone
        // from it.
        if let Some(order) = self.load {
            loaded.push(order.run(&*snapshot)?);
        }
        let after = match start.origin {
            Origin::Cursor if planted::is(Planted::ResumeSkipsFirstTimestamp) => start.ts.next(),
            Origin::Cursor => start.ts,
            // No change in the snapshot is newer than `changed_ts`, so a span that starts there needs no history.
            Origin::Now => start.ts.max(Ts(applied.changed_ts)),
            Origin::Snapshot => resolved,
        };
        // With every origin the span starts at or after the last gap, so only the range deletions matter.
        marks.retain(|mark| !mark.is_gap);
        Ok(Opened {
            span: self.span,
            range: self.range,
            origin: start.origin,
            view: self.view,
            snapshot,
            live: Live {
                after,
                scanned_stamp: Ts(applied.last_stamp),
            },
            applied,
            deletions: marks,
            resolved,
        })
    }

    /// Returns the region's apply state, and the marks that concern the span.
    fn load_region(
        &self,
        snapshot: &dyn Snapshot,
        options: SessionOptions,
    ) -> Result<(AppliedRecord, Vec<RangeMark>), Outcome> {
        let id = self.view.id();
        let record: RegionRecord =
            layout::load_at(snapshot, &layout::region_key(id))?.ok_or(Outcome::Moved)?;
        let applied = layout::load_at(snapshot, &layout::applied_key(id))?.ok_or(Outcome::Moved)?;
        let has_range = record
            .region
            .as_ref()
            .is_some_and(|region| KeyRange::of(region).covers(self.view.range()));
        // The view may be older than the snapshot. Only the stored record says whose keys these are.
        if !layout::is_active(&record) || record.halted || !has_range {
            return Err(Outcome::Moved);
        }
        // An untracked region cannot say which changes it lacks. The span's demand makes the leader propose
        // `Track`.
        if !HistoryState::of(&applied).is_tracked() {
            return Err(Outcome::NotReady(Delay::NotClosed));
        }
        let mut marks = Marks(record.marks).within(&self.range).0;
        marks.retain(|mark| mark.kind == options.kind);
        Ok((applied, marks))
    }

    /// Returns the timestamp up to which GC may have deleted changes, or `None` if none are recorded.
    fn collected(
        &self,
        snapshot: &dyn Snapshot,
        options: SessionOptions,
        applied: &AppliedRecord,
    ) -> Result<Option<Ts>, LoadError> {
        let is_txn = options.kind().is_txn();
        if !is_txn && !applied.recording {
            return Ok(None);
        }
        if planted::is(Planted::HistoryLossUnchecked) {
            return Ok(Some(Ts::ZERO));
        }
        let here = if is_txn {
            Ts(applied.safe_point)
        } else {
            rows::truncated_ts(snapshot)?
        };
        // Stores collect at different times. The client's safe point keeps this replica from accepting a cursor
        // that another has refused.
        Ok(Some(here.max(self.start.safe_point)))
    }
}

/// Returns the timestamp after which the snapshot has every change of the span.
fn complete_from(collected: Option<Ts>, applied: &AppliedRecord, marks: &[RangeMark]) -> Ts {
    let gaps = marks
        .iter()
        .filter(|mark| mark.is_gap)
        .map(|mark| Ts(mark.ts));
    let missing = gaps.fold(
        // Without a recording, every change so far counts as missing.
        collected.unwrap_or(Ts::MAX).max(Ts(applied.history_from)),
        Ts::max,
    );
    // Nothing can be missing after the last change.
    missing.min(Ts(applied.changed_ts))
}

/// Explains why the changes after a cursor are incomplete.
fn reason(
    cursor: Ts,
    collected: Option<Ts>,
    applied: &AppliedRecord,
    marks: &[RangeMark],
) -> &'static str {
    let gaps = marks
        .iter()
        .filter(|mark| mark.is_gap && Ts(mark.ts) > cursor);
    let gap = gaps.max_by_key(|mark| (history::has_own_cause(mark), mark.ts));
    match (gap.map(RangeMark::cause), collected) {
        (Some(GapCause::Restored), _) => "a restore or import has replaced the keys",
        (Some(GapCause::Recovered), _) => "a disaster recovery has rebuilt the keys' region",
        (Some(GapCause::RangeDestroyed), _) => "a range of transactional keys was deleted",
        (Some(GapCause::Corrupted), _) => "the replica has found corrupt data",
        (Some(GapCause::NotRecorded), _) | (_, None) => {
            "the changes were not recorded: a region records raw keys only until gc.life after its last watch that is not live-only"
        }
        (Some(GapCause::UnknownCause), _) => {
            "the changes were not recorded, or the keys were replaced, under release 0.3"
        }
        // A Raft snapshot passes on how far its sender has collected.
        (None, Some(collected))
            if cursor < collected || rows::is_bucket_end(Ts(applied.history_from)) =>
        {
            "GC has deleted the changes, which it keeps for gc.life"
        }
        (None, Some(_)) => "the keys' region has had more range deletions than it can remember",
    }
}
