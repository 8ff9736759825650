//! The spans and the queue that one watch has on this store.

use super::context::Context;
use super::items::{self, marker};
use super::poll::Poller;
use super::queue::{Encoded, Queue};
use super::scan::{Ended, Outcome, PageItem, Scan, Scanned};
use super::scanner::{Scanner, Turn};
use super::span::{Check, Delay, Span};
use super::update::{Update, UpdateKind};
use crate::closed_ts::demand::{self, ServedBy};
use crate::planted::{self, Planted};
use crate::region::store_state::StoreState;
use crate::request::tenant::conceal_region;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::feedpb::{Item, ItemKind, PollRequest, PollResponse, SessionOptions};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// A poll gets an empty response at the first check after this time.
const POLL_WAIT: Duration = Duration::from_millis(400);
/// The longest time between two checkpoints. A session is checked twice per interval.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A session as operators see it.
#[derive(Clone, Debug)]
pub struct SessionStatus {
    pub id: u64,
    pub options: SessionOptions,
    /// The smallest range that contains all spans.
    pub range: KeyRange,
    pub spans: usize,
    /// The spans that are not live yet.
    pub catching_up: usize,
    pub bytes: usize,
    /// The age of the lowest resolved timestamp.
    pub lag: Duration,
    pub delay: Option<String>,
}

/// A span in the feed's index.
#[derive(Clone, Copy)]
pub(super) struct Subscriber {
    pub(super) session: u64,
    pub(super) span: u64,
    pub(super) wants_previous: bool,
}

pub(super) struct Session {
    id: u64,
    /// The tenant that has opened the session, if it is one.
    pub(super) tenant: Option<Arc<str>>,
    options: SessionOptions,
    /// The number of the next request.
    sequence: u64,
    until: Ts,
    interval: Duration,
    page_bytes: usize,
    poller: Option<Poller>,
    polled_at: Moment,
    responded_at: Moment,
    /// The time that the pacer has given to the next response.
    pub(super) turn: Option<Moment>,
    queue: Queue,
    spans: BTreeMap<u64, Span>,
    scanner: Scanner,
    /// True if a scan has advanced since the last response.
    has_scanned: bool,
    /// The spans' memory and the first of their delays, as of the last check.
    span_bytes: usize,
    delay: Option<Delay>,
    pub(super) next_check: Moment,
    /// The session's part of [`Context::session_bytes`].
    pub(super) own_bytes: usize,
    /// True if it has got updates since the last flush.
    pub(super) has_updates: bool,
}

impl Session {
    pub(super) fn new(request: &PollRequest, tenant: Option<Arc<str>>, now: Moment) -> Self {
        let options = request.options.unwrap_or_default();
        Self {
            id: request.session,
            tenant,
            options,
            sequence: 0,
            until: Ts::MAX,
            interval: INTERVAL_MAX,
            page_bytes: 0,
            poller: None,
            polled_at: now,
            responded_at: Moment(0),
            turn: None,
            queue: Queue::default(),
            spans: BTreeMap::new(),
            scanner: Scanner::new(options),
            has_scanned: false,
            span_bytes: 0,
            delay: None,
            next_check: now,
            own_bytes: 0,
            has_updates: false,
        }
    }

    /// Returns whether a request continues the session, so that no response has been lost.
    pub(super) fn expects(&self, request: &PollRequest) -> bool {
        request.sequence == self.sequence && self.poller.is_none() && !request.close
    }

    pub(super) fn is_abandoned(&self, now: Moment, context: &Context) -> bool {
        now.since(self.polled_at) >= context.limits.idle_timeout
    }

    pub(super) fn close(self) {
        if let Some(poller) = self.poller {
            poller.session_lost();
        }
    }

    pub(super) fn poll(
        &mut self,
        request: PollRequest,
        poller: Poller,
        context: &Context,
        now: Moment,
    ) {
        self.sequence += 1;
        // The limit never rises, because the changes above it have already been left out and checkpoints would
        // cover them.
        self.until = self.until.min(Ts(request.until));
        self.interval = Duration::from_millis(request.interval_ms.into())
            .clamp(demand::INTERVAL_MIN, INTERVAL_MAX);
        self.page_bytes = match request.page_bytes {
            0 => context.limits.page_bytes,
            bytes => context.limits.page_bytes.min(bytes as usize),
        };
        for wanted in &request.subscribe {
            if self.spans.contains_key(&wanted.span) {
                continue;
            }
            match Span::new(
                wanted,
                self.options.kind(),
                &context.store_state.regions,
                now,
            ) {
                Ok(span) => {
                    self.scanner.add(wanted.span, &span);
                    self.spans.insert(wanted.span, span);
                }
                Err(mut error) => {
                    // The subscription's keys are authorized, but it may name any region.
                    if let Some(tenant) = &poller.tenant {
                        error = conceal_region(&tenant.rights, wanted.region_id, error);
                    }
                    let ended = Item {
                        region_error: Some(error.into()),
                        ..marker(ItemKind::Ended, Ts::ZERO)
                    };
                    self.push(wanted.span, &ended, context);
                }
            }
        }
        self.poller = Some(poller);
        self.polled_at = now;
    }

    pub(super) fn subscribers(&self) -> impl Iterator<Item = (DataKind, &KeyRange, Subscriber)> {
        self.spans.iter().map(|(id, span)| {
            let subscriber = Subscriber {
                session: self.id,
                span: *id,
                wants_previous: self.options.previous,
            };
            (self.options.kind(), &span.range, subscriber)
        })
    }

    pub(super) fn on_update(&mut self, id: u64, update: &Update, context: &mut Context) {
        let is_full = self.undelivered_bytes() >= context.limits.queue_bytes;
        let is_scanning = self.scanner.is_scanning(id);
        if is_scanning && is_full {
            context.counts.overflows += u64::from(self.scanner.drop_held());
        } else if is_scanning {
            self.scanner.hold(id, update);
        } else if !is_full {
            self.follow(id, update, context);
        } else if self.spans.get(&id).is_some_and(|span| span.live.is_some())
            && !planted::is(Planted::OverflowDropsSilently)
        {
            // The change does not fit. If the span stayed, its next checkpoint would claim to cover it.
            context.counts.overflows += 1;
            self.end(id, context);
        }
        self.charge(context);
    }

    /// Passes an update to a live span. A span that still waits will find it in its scan.
    fn follow(&mut self, id: u64, update: &Update, context: &Context) {
        let Some(span) = self.spans.get(&id) else {
            return;
        };
        // Stamps follow the log, which commit timestamps do not, so only the stamp tells whether the scan's
        // snapshot had this change.
        let Some(live) = span.live.filter(|live| update.stamp > live.scanned_stamp) else {
            return;
        };
        let item = match &update.kind {
            UpdateKind::Change(item) => item.clone(),
            UpdateKind::DeleteRange(deleted) => {
                let item = items::delete_range(update.stamp, deleted.intersect(&span.range));
                context.items.share(Encoded::new(&item))
            }
            // The live changes are incomplete from here on. The next subscription finds the missing ones in the
            // history, or learns that its cursor is too old.
            UpdateKind::Gap => return self.end(id, context),
        };
        let ts = item.get().ts;
        if live.after < ts && ts <= self.until {
            self.queue.push(id, item);
        }
    }

    /// Queues an item that only this session sends.
    fn push(&mut self, span: u64, item: &Item, context: &Context) {
        self.queue
            .push(span, context.items.share(Encoded::new(item)));
    }

    fn end(&mut self, span: u64, context: &Context) {
        self.end_with(span, &marker(ItemKind::Ended, Ts::ZERO), context);
    }

    fn end_with(&mut self, span: u64, item: &Item, context: &Context) {
        if self.spans.remove(&span).is_some() {
            self.push(span, item, context);
        }
    }

    pub(super) fn on_scanned(&mut self, scanned: Scanned, context: &mut Context) {
        let mut has_events = false;
        for PageItem { span: id, item } in scanned.items {
            has_events |= item.is_event();
            if !item.is_event()
                && let Some(span) = self.spans.get_mut(&id)
            {
                span.delay = None;
                if item.kind == ItemKind::Resolved {
                    span.resolved = item.ts;
                }
            }
            self.queue.push(id, context.items.share(item));
        }
        let mut held = None;
        match scanned.rest {
            Some(rest) => {
                // A step that only finds a span not ready is no progress.
                self.has_scanned |= scanned.ended.is_empty();
                self.scanner.on_paused(rest, has_events);
            }
            None => held = self.scanner.finish(),
        }
        for Ended { span: id, outcome } in scanned.ended {
            self.scanner.on_ended(id);
            let Some(span) = self.spans.get_mut(&id) else {
                continue;
            };
            match outcome {
                Outcome::NotReady(delay) => {
                    span.delay = Some(delay);
                    self.scanner.postpone(id);
                }
                // The span can go live only if every change since its snapshot has been held.
                Outcome::Live(live) if held.is_some() => span.live = Some(live),
                Outcome::Live(_) | Outcome::Moved => self.end(id, context),
                Outcome::TooOld { ts, reason } => {
                    context.counts.too_old += 1;
                    let item = Item {
                        value: Some(reason.into()),
                        ..marker(ItemKind::TooOld, ts)
                    };
                    self.end_with(id, &item, context);
                }
            }
        }
        // The held changes follow the scan's items and precede any new change or checkpoint, which keeps each key
        // in order.
        for held in held.into_iter().flatten() {
            self.follow(held.span, &held.update, context);
        }
    }

    /// The first half of a periodic check.
    pub(super) fn load_closed(&mut self, store_state: &StoreState, now: Moment) {
        for span in self.spans.values_mut() {
            span.load_closed(self.options.kind(), &store_state.regions, now);
        }
        let views = self.spans.values().flat_map(|span| &span.views);
        store_state.demand.renew(
            ServedBy::Local,
            views.map(|view| demand::Interest {
                region: view.id(),
                needs_history: self.options.record,
            }),
            self.interval,
            now,
        );
    }

    /// The second half, which queues the resolved timestamps.
    pub(super) fn resolve(&mut self, context: &mut Context, now: Moment) {
        let mut to_end = Vec::new();
        // Checkpoints must not fill the queue of a consumer that has stopped.
        let may_resolve = !self.queue.has_checkpoint();
        for (id, span) in &mut self.spans {
            let check = if may_resolve {
                span.resolve(&mut context.locks, now)
            } else {
                Check::Unchanged
            };
            if let Check::Resolved(ts) = check {
                let item = Encoded::new(&marker(ItemKind::Resolved, ts));
                self.queue.push(*id, context.items.share(item));
            }
            // A scan would go on sending items after the span's end. It reads its own snapshot, and ends the span
            // itself if the replica stops.
            let has_moved = span.has_moved(now) && !self.scanner.is_scanning(*id);
            if has_moved || matches!(check, Check::MustRescan) {
                to_end.push(*id);
            }
        }
        for id in to_end {
            self.end(id, context);
        }
        self.scanner.retry_postponed(&self.spans);
        self.span_bytes = self.spans.values().map(Span::bytes).sum();
        self.delay = self.spans.values().find_map(|span| span.delay);
        self.next_check = now.after(self.interval / 2);
    }

    /// Answers the waiting poll if that is due, and returns the next step of a scan.
    pub(super) fn flush(&mut self, context: &mut Context, now: Moment) -> Option<Scan> {
        self.has_updates = false;
        // Many scans that read ahead of their clients would evict each other.
        let may_scan = self.poller.is_some() || context.bytes() < context.limits.total_bytes / 2;
        self.respond(context, now);
        let mut scan = None;
        if may_scan && self.queue.bytes() < self.page_bytes {
            let mut to_end = Vec::new();
            let mut turn = Turn {
                session: self.id,
                spans: &mut self.spans,
                page_bytes: self.page_bytes,
                until: self.until,
                to_end: &mut to_end,
            };
            scan = self.scanner.next_step(&mut turn, context, now);
            for id in to_end {
                self.end(id, context);
            }
            self.respond(context, now);
        }
        self.charge(context);
        scan
    }

    fn respond(&mut self, context: &mut Context, now: Moment) {
        if self.poller.is_none() {
            return;
        }
        let is_due = if self.queue.bytes() == 0 {
            now.since(self.polled_at) >= POLL_WAIT
        } else if self.queue.bytes() >= self.page_bytes / 2 {
            true
        } else {
            let take_turn = || context.pacer.take_turn(self.responded_at, now);
            *self.turn.get_or_insert_with(take_turn) <= now
        };
        let Some(poller) = self.poller.take_if(|_| is_due) else {
            return;
        };
        let rest = PollResponse {
            delay: self
                .delay
                .map(|delay| delay.to_string())
                .unwrap_or_default(),
            is_scanning: std::mem::take(&mut self.has_scanned),
            issued_ts: context.store_state.stamps.last_issued().0,
            ..PollResponse::default()
        };
        let response = self.queue.respond(self.page_bytes, &rest);
        context.counts.events += response.events;
        self.responded_at = now;
        self.turn = None;
        (poller.respond)(response.bytes);
    }

    fn undelivered_bytes(&self) -> usize {
        self.queue.bytes() + self.scanner.held_bytes()
    }

    /// Returns the memory that the session would hold if it shared nothing.
    pub(super) fn bytes(&self) -> usize {
        self.undelivered_bytes() + self.own_bytes
    }

    fn charge(&mut self, context: &mut Context) {
        context.session_bytes -= self.own_bytes;
        self.own_bytes = self.queue.own_bytes() + self.scanner.own_bytes() + self.span_bytes;
        context.session_bytes += self.own_bytes;
    }

    /// `present` is an estimate of PD's time.
    pub(super) fn status(&self, present: Ts) -> SessionStatus {
        let spans = || self.spans.values();
        let start = spans().map(|span| &span.range.start).min();
        let end = spans()
            .map(|span| &span.range.end)
            .max_by_key(|end| (end.is_empty(), *end));
        let resolved = spans().map(|span| span.resolved.max(span.start.ts)).min();
        SessionStatus {
            id: self.id,
            options: self.options,
            range: KeyRange::new(
                start.cloned().unwrap_or_default(),
                end.cloned().unwrap_or_default(),
            ),
            spans: self.spans.len(),
            catching_up: spans().filter(|span| span.live.is_none()).count(),
            bytes: self.bytes(),
            lag: present.since(resolved.unwrap_or(present)),
            delay: self.delay.map(|delay| delay.to_string()),
        }
    }
}
