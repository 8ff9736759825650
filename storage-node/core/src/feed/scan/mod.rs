//! Reads the past of a session's spans, one page at a time: the [`snapshot`] of one span, or the
//! [`catch_up`] of some.

mod catch_up;
mod open;
mod page;
mod raw;
mod snapshot;
mod time_index;
mod txn;

pub(super) use open::{Outcome, Unopened};
pub(super) use page::{PageItem, StepLimits};

use super::items::marker;
use super::locks::Loaded;
use catch_up::CatchUp;
use open::Opened;
use page::Page;
use snapshot::Rows;
use std::collections::VecDeque;
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::feedpb::{ItemKind, Origin, SessionOptions};

/// The work of opening a span, as a size of rows.
const OPEN_BYTES: usize = 4 << 10;

/// The state of a scan between its steps.
pub(super) struct Paused {
    options: SessionOptions,
    unopened: VecDeque<Unopened>,
    work: Work,
}

enum Work {
    Snapshot(Box<Opened>, Rows),
    /// This is empty until a span is opened.
    CatchUp(CatchUp),
}

/// The next step of a scan.
pub struct Scan {
    session: u64,
    limits: StepLimits,
    state: Box<Paused>,
}

/// A span whose scan is over.
pub(super) struct Ended {
    pub(super) span: u64,
    pub(super) outcome: Outcome,
}

/// The result of a step.
pub struct Scanned {
    pub(super) session: u64,
    pub(super) items: Vec<PageItem>,
    pub(super) loaded: Vec<Loaded>,
    pub(super) ended: Vec<Ended>,
    /// `None` if all spans have ended.
    pub(super) rest: Option<Box<Paused>>,
}

impl Paused {
    pub(super) fn new(options: SessionOptions, first: Unopened) -> Self {
        Self {
            options,
            unopened: [first].into(),
            work: Work::CatchUp(CatchUp::new(options)),
        }
    }

    /// Adds a span without a snapshot to a catch-up.
    pub(super) fn join(&mut self, span: Unopened) {
        self.unopened.push_back(span);
    }

    /// Returns whether the next step has nothing to do but to send changes.
    pub(super) fn is_ready_to_send(&self) -> bool {
        self.unopened.is_empty() && matches!(&self.work, Work::CatchUp(work) if work.is_indexed())
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.work {
            Work::Snapshot(_, rows) => rows.bytes(),
            Work::CatchUp(work) => work.bytes(),
        }
    }

    pub(super) fn next_step(self: Box<Self>, session: u64, limits: StepLimits) -> Scan {
        Scan {
            session,
            limits,
            state: self,
        }
    }

    fn opened(&self) -> Vec<&Opened> {
        match &self.work {
            Work::Snapshot(opened, _) => vec![opened],
            Work::CatchUp(work) => work.spans().collect(),
        }
    }

    fn remove(&mut self, span: u64) {
        match &mut self.work {
            Work::Snapshot(..) => self.work = Work::CatchUp(CatchUp::new(self.options)),
            Work::CatchUp(work) => work.remove(span),
        }
    }

    fn open(&mut self, kv: &Arc<dyn Engine>, page: &mut Page, result: &mut Scanned) {
        while !page.is_full()
            && let Some(unopened) = self.unopened.pop_front()
        {
            page.spend(OPEN_BYTES.min(page.limits.work_bytes / 4));
            let span = unopened.span;
            match (
                unopened.open(kv, self.options, &mut result.loaded),
                &mut self.work,
            ) {
                (Err(outcome), _) => result.ended.push(Ended { span, outcome }),
                (Ok(opened), Work::CatchUp(work)) if opened.origin != Origin::Snapshot => {
                    work.join(opened)
                }
                (Ok(opened), work) => {
                    page.push(span, &marker(ItemKind::Reset, opened.resolved));
                    let rows = Rows::new(self.options, &opened.range);
                    *work = Work::Snapshot(Box::new(opened), rows);
                }
            }
        }
    }

    /// Returns whether the spans that have not failed are complete.
    fn read(&mut self, page: &mut Page, failed: &mut Vec<Ended>) -> bool {
        match &mut self.work {
            Work::CatchUp(work) => work.read(page, failed),
            Work::Snapshot(opened, rows) => match rows.read(opened, page) {
                Ok(is_done) => is_done,
                Err(error) => {
                    let span = opened.span;
                    let outcome = error.into();
                    failed.push(Ended { span, outcome });
                    self.remove(span);
                    false
                }
            },
        }
    }
}

impl Scan {
    /// Reads about one page. May block on disk I/O.
    pub fn run(self, kv: &Arc<dyn Engine>) -> Scanned {
        let mut result = self.empty_result();
        let mut state = self.state;
        let mut page = Page::new(self.limits);
        state.open(kv, &mut page, &mut result);
        // Finishing the scan while a span is unopened would drop that span without telling its client.
        let is_done = state.unopened.is_empty() && state.read(&mut page, &mut result.ended);

        // Discarding a corrupt file removes rows even from snapshots, once their replica is gone.
        let gone = state
            .opened()
            .into_iter()
            .filter(|opened| opened.view.lifecycle().is_stopped());
        let gone: Vec<u64> = gone.map(|opened| opened.span).collect();
        for span in gone {
            state.remove(span);
            let outcome = Outcome::Moved;
            result.ended.push(Ended { span, outcome });
        }
        // The page of a span that has failed may lack rows.
        for ended in &result.ended {
            page.items.retain(|item| item.span != ended.span);
        }

        if is_done {
            for opened in state.opened() {
                let span = opened.span;
                page.push(span, &marker(ItemKind::Started, opened.live.after));
                page.push(span, &marker(ItemKind::Resolved, opened.resolved));
                let outcome = Outcome::Live(opened.live);
                result.ended.push(Ended { span, outcome });
            }
        } else if !state.unopened.is_empty() || !state.opened().is_empty() {
            result.rest = Some(state);
        }
        result.items = page.items;
        result
    }

    /// Ends the spans instead of running the step.
    pub fn abandon(self) -> Scanned {
        let mut result = self.empty_result();
        let unopened = self.state.unopened.iter().map(|unopened| unopened.span);
        let opened = self.state.opened().into_iter().map(|opened| opened.span);
        for span in unopened.chain(opened) {
            let outcome = Outcome::Moved;
            result.ended.push(Ended { span, outcome });
        }
        result
    }

    fn empty_result(&self) -> Scanned {
        Scanned {
            session: self.session,
            items: Vec::new(),
            loaded: Vec::new(),
            ended: Vec::new(),
            rest: None,
        }
    }
}
