//! Decides which spans of a session are scanned next, and holds back their live changes meanwhile.
//!
//! A session has one scan at a time. Catch-ups go first, because their history is getting older. Snapshots
//! follow in key order, which keeps a consumer's resume point short. The spans of an ordered watch catch up
//! together, since its client can deliver nothing until all of them have advanced.

use super::context::Context;
use super::locks::Access;
use super::scan::{Paused, Scan, StepLimits, Unopened};
use super::span::{Span, rounded};
use super::update::Update;
use crate::planted::{self, Planted};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use yadkv_proto::feedpb::{Origin, SessionOptions};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// The time for which the catch-up of an ordered watch waits for spans that were not ready.
const JOIN_TIME: Duration = Duration::from_secs(2);

/// A live change that arrived during its span's scan.
pub(super) struct Held {
    pub(super) span: u64,
    pub(super) update: Update,
}

/// The scan in progress.
struct Current {
    spans: BTreeSet<u64>,
    is_snapshot: bool,
    began: Moment,
    has_sent_events: bool,
    /// `None` while a step is running.
    paused: Option<Box<Paused>>,
    /// The scan's memory after its last step.
    bytes: usize,
    /// `None` if the live changes did not fit.
    held: Option<Vec<Held>>,
    held_bytes: usize,
}

/// What a session passes in to get its next step.
pub(super) struct Turn<'a> {
    pub(super) session: u64,
    pub(super) spans: &'a mut BTreeMap<u64, Span>,
    pub(super) page_bytes: usize,
    pub(super) until: Ts,
    /// Receives the spans that the session must end.
    pub(super) to_end: &'a mut Vec<u64>,
}

pub(super) struct Scanner {
    options: SessionOptions,
    catch_ups: VecDeque<u64>,
    /// By start key.
    snapshots: BTreeSet<(Bytes, u64)>,
    /// The spans that were not ready, until the next periodic check.
    postponed: Vec<u64>,
    current: Option<Current>,
}

impl Scanner {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self {
            options,
            catch_ups: VecDeque::new(),
            snapshots: BTreeSet::new(),
            postponed: Vec::new(),
            current: None,
        }
    }

    pub(super) fn add(&mut self, id: u64, span: &Span) {
        if span.start.origin == Origin::Snapshot {
            self.snapshots.insert((span.range.start.clone(), id));
        } else {
            self.catch_ups.push_back(id);
        }
    }

    pub(super) fn postpone(&mut self, id: u64) {
        self.postponed.push(id);
    }

    pub(super) fn retry_postponed(&mut self, spans: &BTreeMap<u64, Span>) {
        for id in std::mem::take(&mut self.postponed) {
            if let Some(span) = spans.get(&id) {
                self.add(id, span);
            }
        }
    }

    pub(super) fn is_scanning(&self, id: u64) -> bool {
        self.current
            .as_ref()
            .is_some_and(|current| current.spans.contains(&id))
    }

    /// Returns the size of the held changes, including those that other sessions share.
    pub(super) fn held_bytes(&self) -> usize {
        self.current
            .as_ref()
            .map_or(0, |current| current.held_bytes)
    }

    /// Returns the memory that no other session shares.
    pub(super) fn own_bytes(&self) -> usize {
        self.current.as_ref().map_or(0, |current| {
            current.bytes + current.held.as_ref().map_or(0, Vec::capacity) * size_of::<Held>()
        })
    }

    /// Keeps a change of a span that is being scanned.
    pub(super) fn hold(&mut self, span: u64, update: &Update) {
        if let Some(current) = &mut self.current
            && let Some(held) = &mut current.held
            && !planted::is(Planted::ScanMissesLiveChanges)
        {
            current.held_bytes += update.bytes();
            let update = update.clone();
            held.push(Held { span, update });
        }
    }

    /// Gives up the live changes, and returns whether they were still complete. The scan continues to
    /// its resolved timestamp, so a slow consumer still advances.
    pub(super) fn drop_held(&mut self) -> bool {
        self.current.as_mut().is_some_and(|current| {
            current.held_bytes = 0;
            current.held.take().is_some()
        })
    }

    /// Removes a span whose scan is over.
    pub(super) fn on_ended(&mut self, id: u64) {
        if let Some(current) = &mut self.current {
            current.spans.remove(&id);
        }
    }

    /// Keeps a scan that needs more steps.
    pub(super) fn on_paused(&mut self, rest: Box<Paused>, has_sent_events: bool) {
        if let Some(current) = &mut self.current {
            current.has_sent_events |= has_sent_events;
            current.bytes = rest.bytes();
            current.paused = Some(rest);
        }
    }

    /// Ends the scan, and returns the live changes since it began if they are complete.
    pub(super) fn finish(&mut self) -> Option<Vec<Held>> {
        self.current.take()?.held
    }

    pub(super) fn next_step(
        &mut self,
        turn: &mut Turn,
        context: &mut Context,
        now: Moment,
    ) -> Option<Scan> {
        self.end_long_snapshot(turn, context, now);
        let mut current = match self.current.take() {
            Some(current) => current,
            None => self.begin(turn, context, now)?,
        };
        let step = self.resume(&mut current, turn, context, now);
        self.current = Some(current);
        step
    }

    fn end_long_snapshot(&mut self, turn: &mut Turn, context: &Context, now: Moment) {
        // Without a history, the keys that the client has got could not catch up.
        let has_history = self.options.record || self.options.kind().is_txn();
        // A snapshot that has sent nothing would start over for ever. One whose step is running must stay, or that
        // step's result would be taken for the next scan's.
        let is_due = |current: &mut Current| {
            current.is_snapshot
                && current.has_sent_events
                && current.paused.is_some()
                && now.since(current.began) >= context.limits.snapshot_time
        };
        if self.options.resumes_at_keys
            && has_history
            && let Some(current) = self.current.take_if(is_due)
        {
            turn.to_end.extend(current.spans);
        }
    }

    fn begin(&mut self, turn: &mut Turn, context: &mut Context, now: Moment) -> Option<Current> {
        // A scan must not begin while apply could write a change without publishing it.
        while context.store_state.changes.is_complete() {
            let next_snapshot = || self.snapshots.pop_first().map(|(_, id)| id);
            let id = self.catch_ups.pop_front().or_else(next_snapshot)?;
            if let Some(span) = self.prepare(id, turn, context) {
                return Some(Current {
                    spans: [id].into(),
                    is_snapshot: span.start.origin == Origin::Snapshot,
                    began: now,
                    has_sent_events: false,
                    paused: Some(Box::new(Paused::new(self.options, span))),
                    bytes: 0,
                    // Holding begins before the scan takes its snapshot, so no change falls between the two.
                    held: Some(Vec::new()),
                    held_bytes: 0,
                });
            }
        }
        None
    }

    fn resume(
        &mut self,
        current: &mut Current,
        turn: &mut Turn,
        context: &mut Context,
        now: Moment,
    ) -> Option<Scan> {
        let mut paused = current.paused.take()?;
        let mut may_send = true;
        if self.options.ordered && !current.is_snapshot {
            while let Some(id) = self.catch_ups.pop_front() {
                if let Some(span) = self.prepare(id, turn, context) {
                    // This holds the span's live changes from now on, which is before the next step takes its
                    // snapshot.
                    current.spans.insert(id);
                    paused.join(span);
                }
            }
            let is_catch_up = |id| {
                turn.spans
                    .get(id)
                    .is_some_and(|span| span.start.origin == Origin::Cursor)
            };
            may_send =
                now.since(current.began) >= JOIN_TIME || !self.postponed.iter().any(is_catch_up);
        }
        if !may_send && paused.is_ready_to_send() {
            current.paused = Some(paused);
            return None;
        }
        let limits = StepLimits {
            page_bytes: turn.page_bytes,
            work_bytes: context.limits.page_bytes,
            index_bytes: context.index_allowance(current.bytes),
            until: turn.until,
            may_send,
        };
        Some(paused.next_step(turn.session, limits))
    }

    /// Returns `None` if the span has ended, must end, or must wait for its lock table.
    fn prepare(&mut self, id: u64, turn: &mut Turn, context: &mut Context) -> Option<Unopened> {
        let kind = self.options.kind();
        let span = turn.spans.get_mut(&id)?;
        let Some(view) = span.view(kind).cloned() else {
            turn.to_end.push(id);
            return None;
        };
        let mut load = None;
        if kind.is_txn() {
            match context
                .locks
                .access(kind, &rounded(kind, view.range()), &span.range)
            {
                Access::Ready(table) => span.locks = Some(table),
                Access::Load(table, order) => {
                    span.locks = Some(table);
                    load = Some(order);
                }
                Access::Busy => {
                    self.postpone(id);
                    return None;
                }
            }
        }
        Some(Unopened {
            span: id,
            range: span.range.clone(),
            start: span.start,
            view,
            load,
        })
    }
}
