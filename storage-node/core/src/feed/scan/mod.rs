//! Reads a span's initial data, or its changes since a cursor, one page at a time.
//!
//! Everything comes from one engine snapshot, including the records that say what GC has deleted. GC
//! therefore cannot remove history during a scan.

mod page;
mod raw;
mod txn;

use super::items::marker;
use super::locks::LockTable;
use super::span::{Delay, Live, Span, rounded};
use crate::planted::{self, Planted};
use crate::region::fence::Fence;
use crate::region::history::{HistoryState, Marks, rows};
use crate::region::layout::{self, LoadError};
use crate::region::view::RegionView;
use page::{Page, Source};
use std::sync::Arc;
use yadkv_engine::{Engine, Snapshot};
use yadkv_proto::feedpb::{Item, ItemKind, Origin, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{AppliedRecord, RangeMark, RegionRecord};

/// The next step of a scan.
pub struct Scan {
    /// The ids of the session and the span.
    ids: (u64, u64),
    range: KeyRange,
    origin: (Origin, u64),
    options: SessionOptions,
    views: Vec<Arc<RegionView>>,
    page_bytes: usize,
    until: u64,
    open: Option<Open>,
}

/// The state of a scan after its first step.
struct Open {
    snapshot: Box<dyn Snapshot + Send>,
    /// `None` if there is nothing to read.
    source: Option<Box<dyn Source>>,
    live: Live,
    resolved: u64,
}

/// The result of a step.
pub struct Scanned {
    pub(super) session: u64,
    pub(super) span: u64,
    pub(super) items: Vec<Item>,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    Paused(Scan),
    Live(Live),
    NotReady(Delay),
    /// This replica cannot serve the span.
    Moved,
    /// Changes up to this timestamp are missing.
    TooOld(u64),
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

impl Scan {
    pub(super) fn new(
        ids: (u64, u64),
        span: &Span,
        options: SessionOptions,
        page_bytes: usize,
    ) -> Self {
        Self {
            ids,
            range: span.range.clone(),
            origin: span.origin,
            options,
            views: span.views.clone(),
            page_bytes,
            until: u64::MAX,
            open: None,
        }
    }

    /// Leaves out the changes after `until`.
    pub(super) fn until(self, until: u64) -> Self {
        Self { until, ..self }
    }

    /// Reads about one page. May block on disk I/O.
    pub fn run(self, kv: &Arc<dyn Engine>) -> Scanned {
        let ((session, span), mut page) = (self.ids, Page::new(self.page_bytes, self.until));
        let (items, outcome) = match self.step(kv, &mut page) {
            Ok(outcome) => (page.items, outcome),
            Err(outcome) => (Vec::new(), outcome),
        };
        Scanned {
            session,
            span,
            items,
            outcome,
        }
    }

    /// Ends the span instead of running the step.
    pub fn abandon(self) -> Scanned {
        Scanned {
            session: self.ids.0,
            span: self.ids.1,
            items: Vec::new(),
            outcome: Outcome::Moved,
        }
    }

    fn step(mut self, kv: &Arc<dyn Engine>, page: &mut Page) -> Result<Outcome, Outcome> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.open(kv, page)?,
        };
        let is_done = match &mut open.source {
            Some(source) => source.read(&*open.snapshot, page)?,
            None => true,
        };
        // Discarding a corrupt file removes rows even from snapshots, once their replica is gone.
        if self.views.iter().any(|view| view.is_closed()) {
            return Err(Outcome::Moved);
        }
        if !is_done {
            return Ok(Outcome::Paused(Self {
                open: Some(open),
                ..self
            }));
        }
        page.push(marker(ItemKind::Started, open.live.after));
        page.push(marker(ItemKind::Resolved, open.resolved));
        Ok(Outcome::Live(open.live))
    }

    fn open(&self, kv: &Arc<dyn Engine>, page: &mut Page) -> Result<Open, Outcome> {
        let ((origin, ts), kind) = (self.origin, self.options.kind());
        let view = self
            .views
            .iter()
            .find(|view| rounded(kind, view.range()).covers(&self.range))
            .ok_or(Outcome::Moved)?;
        let closed = view.closed_ts().get();
        let snapshot = kv.clone().owned_snapshot();
        let (applied, marks) = self.load_region(&*snapshot, view)?;
        let complete_from = self.complete_from(&*snapshot, &applied, &marks)?;
        if origin == Origin::Cursor && ts < complete_from {
            return Err(Outcome::TooOld(complete_from));
        }
        if (Fence {
            token: applied.fence_token,
            kinds: applied.fenced_kinds,
        })
        .covers(kind)
        {
            return Err(Outcome::NotReady(Delay::Fenced));
        }
        let (locks, resolved) = match kind.is_txn() {
            true => {
                let locks = txn::locks(&*snapshot, kind, &self.range)?;
                let resolved = locks.resolved(closed);
                (locks, resolved)
            }
            false => (LockTable::default(), closed.max(applied.last_stamp)),
        };
        let is_stale =
            origin == Origin::Snapshot && (closed < ts || resolved < ts.max(complete_from));
        if is_stale || locks.is_full() || (self.options.record && !applied.recording) {
            let blocker = locks.report_overdue(closed, &self.views);
            return Err(Outcome::NotReady(
                blocker.map_or(Delay::NotClosed, Delay::Locked),
            ));
        }
        let after = match origin {
            Origin::Cursor => {
                ts.saturating_add(planted::is(Planted::ResumeSkipsFirstTimestamp).into())
            }
            Origin::Now => ts.max(applied.changed_ts),
            Origin::Snapshot => {
                page.push(marker(ItemKind::Reset, resolved));
                resolved
            }
        };
        Ok(Open {
            snapshot,
            source: self.source(after, &applied, marks),
            live: Live {
                after,
                scanned_stamp: applied.last_stamp,
                locks,
            },
            resolved,
        })
    }

    /// Returns the region's apply state, and the marks that concern the span.
    fn load_region(
        &self,
        snapshot: &dyn Snapshot,
        view: &RegionView,
    ) -> Result<(AppliedRecord, Vec<RangeMark>), Outcome> {
        let record: RegionRecord =
            layout::load_at(snapshot, &layout::region_key(view.id()))?.ok_or(Outcome::Moved)?;
        let applied =
            layout::load_at(snapshot, &layout::applied_key(view.id()))?.ok_or(Outcome::Moved)?;
        let has_range = record
            .region
            .as_ref()
            .is_some_and(|region| KeyRange::of(region).covers(view.range()));
        if !layout::is_active(&record) || record.halted || !has_range {
            return Err(Outcome::Moved);
        }
        if !HistoryState::of(&applied).is_tracked() {
            return Err(Outcome::NotReady(Delay::NotClosed));
        }
        let mut marks = Marks(record.marks).within(&self.range).0;
        marks.retain(|mark| mark.kind == self.options.kind);
        Ok((applied, marks))
    }

    /// Returns the timestamp after which the snapshot has every change of the span.
    fn complete_from(
        &self,
        snapshot: &dyn Snapshot,
        applied: &AppliedRecord,
        marks: &[RangeMark],
    ) -> Result<u64, LoadError> {
        let is_txn = self.options.kind().is_txn();
        let collected = match is_txn {
            false if !applied.recording => u64::MAX,
            _ if planted::is(Planted::HistoryLossUnchecked) => 0,
            false => rows::truncated_ts(snapshot)?,
            true => applied.safe_point,
        };
        let gaps = marks.iter().filter(|mark| mark.is_gap).map(|mark| mark.ts);
        // Nothing can be missing after the last change.
        Ok(gaps
            .fold(collected.max(applied.history_from), u64::max)
            .min(applied.changed_ts))
    }

    fn source(
        &self,
        after: u64,
        applied: &AppliedRecord,
        marks: Vec<RangeMark>,
    ) -> Option<Box<dyn Source>> {
        let (kind, range) = (self.options.kind(), self.range.clone());
        Some(match self.origin.0 == Origin::Snapshot {
            false if applied.changed_ts <= after => return None,
            with_rows if kind.is_txn() => {
                Box::new(txn::Versions::new(self.options, &range, after, with_rows))
            }
            true => Box::new(raw::Values {
                kind,
                rest: range,
                ts: after,
                clock_ms: applied.clock_ms,
            }),
            false => Box::new(raw::History::new(
                kind,
                range,
                after..applied.changed_ts,
                marks,
            )),
        })
    }
}
