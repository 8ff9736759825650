//! Load reporting and load-based splitting on the leader.
//!
//! Each reported interval lies within one term and epoch version. When PD requests a split, the
//! leader samples requests until the sample is full or [`SAMPLING_TIMEOUT`] passes. If it finds no
//! useful split key, the region stays whole, which PD observes.

use super::Peer;
use crate::load::{EACH, Reads, Span};
use crate::message::{Effects, PartTask};
use crate::raw::write;
use crate::request::WriteTask;
use crate::split::busy;
use crate::view::RegionView;
use std::time::Duration;
use yadkv_proto::id::Term;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::work::Counts;

/// Minimum reporting interval, because the heartbeat's interval is in whole seconds.
const COUNT_MIN: Duration = Duration::from_secs(5);
/// Minimum time before a load change triggers a heartbeat.
const NEWS_PACE: Duration = Duration::from_secs(10);
/// Minimum load per second for a change to trigger a heartbeat.
const NEWS_MIN: f64 = 1000.0;
const WATCH_MAX: Duration = Duration::from_secs(20);
/// Minimum keys per child region. Smaller regions cost more than they help.
const PART_KEYS: u64 = 64;

#[derive(Default)]
pub(super) struct Load {
    writes: u64,
    written_bytes: u64,
    told: Option<Told>,
    /// The load per second in the last report.
    rate: f64,
    /// The time at which sampling started.
    watched: Option<Moment>,
}

/// The counters at the time of a report.
struct Told {
    at: Moment,
    counts: Counts,
    term: Term,
    version: u64,
}

impl Load {
    pub(super) fn wrote(&mut self, task: &WriteTask, view: &RegionView) {
        self.writes += 1;
        self.written_bytes += task.bytes as u64;
        if self.watched.is_some() && self.writes.is_multiple_of(EACH) {
            let key = write::point_keys(&task.operation).next();
            let span = key.cloned().map(Span::of);
            span.into_iter().for_each(|span| view.reads().add(span));
        }
    }

    pub(super) fn is_watched(&self) -> bool {
        self.watched.is_some()
    }

    fn counts(&self, reads: &Reads) -> Counts {
        let (reads, read_bytes) = reads.sum();
        Counts {
            reads,
            read_bytes,
            writes: self.writes,
            written_bytes: self.written_bytes,
        }
    }
}

impl Peer {
    /// Adds the load since the previous report to a heartbeat.
    pub(super) fn tell_work(&mut self, report: &mut RegionHeartbeatRequest) {
        let clock = self.clock();
        let present = Told {
            at: clock.moment,
            counts: self.load.counts(self.view.reads()),
            term: self.node.term(),
            version: self.view.version(),
        };
        let before = self.load.told.as_ref();
        let same = |told: &&Told| (told.term, told.version) == (present.term, present.version);
        if let Some(told) = before.filter(same) {
            let since = present.at.since(told.at);
            if since < COUNT_MIN {
                return;
            }
            let counts = present.counts - told.counts;
            counts.tell(report, since, clock.wall_ms);
            self.load.rate = counts.work().leads() / since.as_secs_f64();
        }
        self.load.told = Some(present);
    }

    /// Returns whether the load differs by more than half from the last report.
    pub(super) fn has_news_of_work(&self) -> bool {
        let now = self.last_tick();
        let told = self.load.told.as_ref();
        let Some(told) = told.filter(|told| now.since(told.at) >= NEWS_PACE) else {
            return false;
        };
        let counts = self.load.counts(self.view.reads()) - told.counts;
        let rate = counts.work().leads() / now.since(told.at).as_secs_f64();
        let before = self.load.rate;
        rate.max(before) >= NEWS_MIN && (rate - before).abs() > before / 2.0
    }

    /// Starts sampling for a load-based split.
    pub fn find_busy_parts(&mut self, task: PartTask, now: Moment) {
        let is_same = self.view.region().region_epoch == Some(task.epoch);
        if self.is_leader() && is_same && self.load.watched.is_none() {
            self.view.reads().want();
            self.load.watched = Some(now);
        }
    }

    /// Splits the region once sampling has finished.
    pub(super) fn cut_if_busy(&mut self, now: Moment, effects: &mut Effects) {
        let Some(since) = self.load.watched else {
            return;
        };
        if !self.view.reads().are_enough() && now.since(since) < WATCH_MAX {
            return;
        }
        self.load.watched = None;
        let spans = self.view.reads().take();
        let parts = self.size().estimate().keys / PART_KEYS;
        let parts = busy::PARTS_MAX.min(parts as usize);
        let borders = busy::borders(self.view.range(), &spans, parts);
        tracing::info!(
            region = self.id().0,
            requests = spans.len(),
            borders = borders.len(),
            "sampled hot region for a load-based split"
        );
        if !borders.is_empty() {
            self.cut_by_itself(borders, now, effects);
        }
    }
}
