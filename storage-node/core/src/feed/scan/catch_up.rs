//! Reads the changes of one or more spans since their cursors, in timestamp order.
//!
//! Changes are stored by key, but a consumer can resume only from a point in time. A catch-up therefore
//! first collects the timestamps and keys in a [`TimeIndex`], and then reads the values in its order. Every
//! page ends with resolved timestamps, so no later failure sends it again.
//!
//! ```text
//! stored    a@7 a@3 b@5 c@9 c@5
//! sent      a@3 b@5 | PROGRESS 5 up to b, RESOLVED 4 | c@5 a@7 | RESOLVED 8 | c@9 | STARTED
//! ```
//!
//! A span may join at any time. Nothing is sent until its changes are in the index too.

use super::open::{Opened, Outcome};
use super::page::Page;
use super::time_index::{Entry, TimeIndex};
use super::{Ended, raw, txn};
use crate::feed::items::{self, marker};
use crate::planted::{self, Planted};
use crate::region::history::range_of;
use bytes::Bytes;
use std::collections::VecDeque;
use yadkv_engine::Result;
use yadkv_proto::feedpb::{Item, ItemKind, Origin, SessionOptions};
use yadkv_proto::ts::Ts;

/// The number of times per page that a single span gets its resolved timestamp. A response may begin
/// with other items, and so end before the page does.
const MARKERS_PER_PAGE: usize = 4;

enum Finder {
    Raw(raw::Finder),
    Txn(txn::Finder),
}

/// A span in a catch-up.
struct Member {
    opened: Opened,
    /// The timestamp of the last change that has been sent, or the cursor.
    sent_ts: Ts,
    /// The key of that change. `None` stands for all keys.
    sent_key: Option<Box<[u8]>>,
    /// The last resolved timestamp that has been sent.
    announced: Ts,
    finder: Option<Finder>,
}

impl Member {
    fn has_sent(&self, ts: Ts, key: &[u8]) -> bool {
        match &self.sent_key {
            Some(sent) => (ts, key) <= (self.sent_ts, sent),
            None => ts <= self.sent_ts,
        }
    }
}

pub(super) struct CatchUp {
    options: SessionOptions,
    /// A member keeps its position, to which the index refers. It is `None` once it has failed.
    members: Vec<Option<Member>>,
    /// The positions of the members whose changes the index still lacks.
    unindexed: VecDeque<usize>,
    index: TimeIndex,
}

impl CatchUp {
    pub(super) fn new(options: SessionOptions) -> Self {
        Self {
            options,
            members: Vec::new(),
            unindexed: VecDeque::new(),
            index: TimeIndex::default(),
        }
    }

    pub(super) fn join(&mut self, opened: Opened) {
        // A region that has not changed since the cursor may have no history at all, and needs none.
        if Ts(opened.applied.changed_ts) > opened.live.after {
            self.unindexed.push_back(self.members.len());
        }
        self.members.push(Some(Member {
            sent_ts: opened.live.after,
            sent_key: None,
            announced: Ts::ZERO,
            finder: None,
            opened,
        }));
    }

    pub(super) fn bytes(&self) -> usize {
        self.index.bytes() + self.members.len() * size_of::<Member>()
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.unindexed.is_empty()
    }

    pub(super) fn spans(&self) -> impl Iterator<Item = &Opened> {
        self.members.iter().flatten().map(|member| &member.opened)
    }

    /// Leaves out a span from now on.
    pub(super) fn remove(&mut self, span: u64) {
        for slot in &mut self.members {
            slot.take_if(|member| member.opened.span == span);
        }
    }

    /// Does a page of work, and returns whether it was the last. A span whose rows cannot be read is
    /// added to `failed`, and the others continue.
    pub(super) fn read(&mut self, page: &mut Page, failed: &mut Vec<Ended>) -> bool {
        // Any unread row could be the oldest change, so no resolved timestamp is safe until every member is
        // indexed.
        while let Some(&position) = self.unindexed.front() {
            if page.is_full() {
                return false;
            }
            match self.find(position, page) {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => self.fail(position, error.into(), failed),
            }
            self.unindexed.pop_front();
        }
        if !page.limits.may_send {
            return false;
        }
        self.send(page, failed);
        let next_ts = self.index.next_ts();
        // The spans may then report a resolved timestamp beyond `until`, although those changes were left out. The
        // client caps it at its own limit, and subscribes again for the rest.
        let Some(next_ts) = next_ts.filter(|ts| *ts <= page.limits.until) else {
            return true;
        };
        self.announce(next_ts, page);
        if self.index.bytes() == 0 {
            self.begin_pass(next_ts);
        }
        false
    }

    fn fail(&mut self, position: usize, outcome: Outcome, failed: &mut Vec<Ended>) {
        if let Some(member) = self.members[position].take() {
            let span = member.opened.span;
            failed.push(Ended { span, outcome });
        }
    }

    /// Starts to look for the changes from the horizon on, which the last index has left out.
    fn begin_pass(&mut self, horizon: Ts) {
        self.index = TimeIndex::default();
        for (position, slot) in self.members.iter_mut().enumerate() {
            let Some(member) = slot else { continue };
            // Everything before the horizon has been sent. A member that has got into the horizon's timestamp keeps
            // its key, so that the next pass neither repeats nor skips a change there.
            if member.sent_ts < horizon.prev() {
                member.sent_ts = horizon.prev();
                member.sent_key = None;
            }
            if Ts(member.opened.applied.changed_ts) >= horizon {
                self.unindexed.push_back(position);
            }
        }
    }

    /// Adds some changes of a member to the index, and returns whether they were the last.
    fn find(&mut self, position: usize, page: &mut Page) -> Result<bool> {
        let Some(member) = &mut self.members[position] else {
            return Ok(true);
        };
        let kind = self.options.kind();
        let mut finder = member.finder.take().unwrap_or_else(|| {
            let range = &member.opened.range;
            if kind.is_txn() {
                Finder::Txn(txn::Finder::new(kind, range))
            } else {
                // The finder starts one timestamp early, because later keys may still have changes at `sent_ts`.
                Finder::Raw(raw::Finder::new(kind, range, member.sent_ts.prev()))
            }
        });
        let limits = page.limits;
        let index = &mut self.index;
        let last = Ts(member.opened.applied.changed_ts).min(limits.until);
        let last = last.min(index.horizon().unwrap_or(Ts::MAX));
        let mut add = |ts: Ts, key: &[u8], is_range_deletion: bool| {
            // Rows of a former replica stay in the history, and may be newer than this one's last change.
            if ts <= last && !member.has_sent(ts, key) && index.admits(ts, key) {
                let entry = Entry {
                    ts,
                    key: key.into(),
                    is_range_deletion,
                    member: position as u32,
                };
                index.add(entry, limits.index_bytes);
            }
        };
        let snapshot = &*member.opened.snapshot;
        let is_done = match &mut finder {
            Finder::Raw(finder) => {
                finder.advance(snapshot, last, page, |ts, key| add(ts, key, false))?
            }
            Finder::Txn(finder) => finder.advance(snapshot, page, |ts, key| add(ts, key, false))?,
        };
        if is_done {
            // Range deletions have no rows in the history. They join the same index, because one that was sent out
            // of order would remove keys that were written after it.
            for deletion in &member.opened.deletions {
                add(Ts(deletion.ts), &deletion.start, true);
            }
        } else {
            member.finder = Some(finder);
        }
        Ok(is_done)
    }

    /// Sends the oldest changes of the index.
    fn send(&mut self, page: &mut Page, failed: &mut Vec<Ended>) {
        let interval = page.limits.page_bytes / MARKERS_PER_PAGE;
        let mut announced_at = page.bytes;
        while !page.is_full()
            && let Some(entry) = self.index.pop()
        {
            page.spend(entry.key.len());
            let position = entry.member as usize;
            let Some(member) = &mut self.members[position] else {
                continue;
            };
            match read(&member.opened, self.options, &entry) {
                Ok(Some(item)) if entry.ts <= page.limits.until => {
                    page.push(member.opened.span, &item)
                }
                Ok(_) => {}
                Err(error) => {
                    // The span must end, because its next resolved timestamp would cover the change that could not
                    // be read.
                    self.fail(position, error.into(), failed);
                    continue;
                }
            }
            debug_assert!(
                member.sent_ts <= entry.ts,
                "changes are sent in timestamp order"
            );
            member.sent_ts = entry.ts;
            member.sent_key = Some(entry.key);
            if self.members.len() == 1
                && page.bytes >= announced_at + interval
                && !page.is_full()
                && let Some(next_ts) = self.index.next_ts()
            {
                self.announce(next_ts, page);
                announced_at = page.bytes;
            }
        }
    }

    /// Tells the client how far each span has got, given the timestamp of the oldest unsent change.
    fn announce(&mut self, next_ts: Ts, page: &mut Page) {
        // A client that sorts takes a whole transaction at once, however slow its consumer is.
        let sends_progress = self.options.resumes_at_keys && !self.options.ordered;
        // Some changes at `next_ts` may have been sent, but a cursor there would skip the others.
        let complete = if planted::is(Planted::CatchUpResolvesEarly) {
            next_ts
        } else {
            next_ts.prev()
        };
        for member in self.members.iter_mut().flatten() {
            let opened = &member.opened;
            if opened.origin != Origin::Cursor {
                continue;
            }
            // A locked key may still get a change above the snapshot's resolved timestamp.
            let resolved = complete.min(opened.resolved);
            if resolved > member.announced {
                member.announced = resolved;
                page.push(opened.span, &marker(ItemKind::Resolved, resolved));
            }
            // Progress claims that the keys up to this one are complete at `next_ts`, which holds only if no lock
            // can still commit there.
            if sends_progress
                && member.sent_ts == next_ts
                && next_ts <= opened.resolved
                && let Some(key) = &member.sent_key
            {
                let key = Bytes::copy_from_slice(key);
                page.push(
                    opened.span,
                    &items::pair(ItemKind::Progress, next_ts, key, None, None),
                );
            }
        }
    }
}

/// Returns `None` if the entry is not a change.
fn read(opened: &Opened, options: SessionOptions, entry: &Entry) -> Result<Option<Item>> {
    if entry.is_range_deletion {
        let mut deletions = opened.deletions.iter();
        let mark = deletions.find(|mark| Ts(mark.ts) == entry.ts && *mark.start == *entry.key);
        return Ok(mark.map(|mark| items::delete_range(Ts(mark.ts), range_of(mark))));
    }
    let snapshot = &*opened.snapshot;
    if options.kind().is_txn() {
        txn::change(snapshot, &entry.key, entry.ts, options.previous)
    } else {
        raw::change(snapshot, options.kind(), &entry.key, entry.ts).map(Some)
    }
}
