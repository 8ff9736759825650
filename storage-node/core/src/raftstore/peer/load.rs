//! Load reporting and load-based splitting on the leader.
//!
//! Each reported interval lies within one term and epoch version. When PD requests a split, the
//! leader samples requests until the sample is full or [`SAMPLING_TIMEOUT`] passes. If it finds no
//! useful split key, the region stays whole, which PD observes.

use super::peer_core::PeerCore;
use crate::raftstore::message::LoadSplitTask;
use crate::raftstore::split::load_split;
use crate::raftstore::task::WriteTask;
use crate::raw::write;
use crate::region::load::{ReadLoad, RequestKeys, SAMPLE_INTERVAL};
use crate::region::view::RegionView;
use bytes::Bytes;
use std::time::Duration;
use yadkv_proto::id::Term;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::work::Counts;

/// Minimum reporting interval, because the heartbeat's interval is in whole seconds.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Minimum time before a load change triggers a heartbeat.
const CHANGE_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum load per second for a change to trigger a heartbeat.
const CHANGE_RATE_MIN: f64 = 1000.0;
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum keys per child region. Smaller regions cost more than they help.
const CHILD_KEYS_MIN: u64 = 64;

#[derive(Default)]
pub(crate) struct Load {
    writes: u64,
    written_bytes: u64,
    reported: Option<Reported>,
    /// The load per second in the last report.
    rate: f64,
    /// The time at which sampling started.
    sampling_since: Option<Moment>,
}

/// The counters at the time of a report.
struct Reported {
    at: Moment,
    counts: Counts,
    term: Term,
    version: u64,
}

impl Load {
    pub(super) fn record_write(&mut self, task: &WriteTask, view: &RegionView) {
        self.writes += 1;
        self.written_bytes += task.bytes as u64;
        if self.sampling_since.is_some() && self.writes.is_multiple_of(SAMPLE_INTERVAL) {
            let key = write::point_keys(&task.operation).next();
            let span = key.cloned().map(RequestKeys::of);
            span.into_iter().for_each(|span| view.read_load().add(span));
        }
    }

    pub(super) fn is_sampling(&self) -> bool {
        self.sampling_since.is_some()
    }

    fn counts(&self, reads: &ReadLoad) -> Counts {
        let (reads, read_bytes) = reads.totals();
        Counts {
            reads,
            read_bytes,
            writes: self.writes,
            written_bytes: self.written_bytes,
        }
    }

    /// Adds the load since the previous report to a heartbeat.
    pub(super) fn add_to_heartbeat(
        &mut self,
        core: &PeerCore,
        report: &mut RegionHeartbeatRequest,
    ) {
        let clock = core.last_tick;
        let current = Reported {
            at: clock.moment,
            counts: self.counts(core.view.read_load()),
            term: core.node.term(),
            version: core.view.version(),
        };
        let before = self.reported.as_ref();
        let same = |reported: &&Reported| {
            reported.term == current.term && reported.version == current.version
        };
        if let Some(reported) = before.filter(same) {
            let since = current.at.since(reported.at);
            if since < REPORT_INTERVAL_MIN {
                return;
            }
            let counts = current.counts - reported.counts;
            counts.tell(report, since, clock.wall_ms);
            self.rate = counts.work().leads() / since.as_secs_f64();
        }
        self.reported = Some(current);
    }

    /// Returns whether the load differs by more than half from the last report.
    pub(super) fn has_changed(&self, core: &PeerCore) -> bool {
        let now = core.last_tick.moment;
        let reported = self.reported.as_ref();
        let Some(reported) = reported.filter(|reported| now.since(reported.at) >= CHANGE_INTERVAL)
        else {
            return false;
        };
        let counts = self.counts(core.view.read_load()) - reported.counts;
        let rate = counts.work().leads() / now.since(reported.at).as_secs_f64();
        let before = self.rate;
        rate.max(before) >= CHANGE_RATE_MIN && (rate - before).abs() > before / 2.0
    }

    /// Starts sampling for a load-based split.
    pub(crate) fn start_sampling(&mut self, core: &PeerCore, task: LoadSplitTask, now: Moment) {
        let is_same = core.view.region().region_epoch == Some(task.epoch);
        if core.is_leader() && is_same && self.sampling_since.is_none() {
            core.view.read_load().start_sampling();
            self.sampling_since = Some(now);
        }
    }

    /// Returns the split keys once sampling has finished, for a region with about `keys` keys.
    pub(super) fn finish_sampling(
        &mut self,
        core: &PeerCore,
        keys: u64,
        now: Moment,
    ) -> Vec<Bytes> {
        let Some(since) = self.sampling_since else {
            return Vec::new();
        };
        if !core.view.read_load().is_sample_full() && now.since(since) < SAMPLING_TIMEOUT {
            return Vec::new();
        }
        self.sampling_since = None;
        let spans = core.view.read_load().finish_sampling();
        let parts = keys / CHILD_KEYS_MIN;
        let parts = load_split::PARTS_MAX.min(parts as usize);
        let split_keys = load_split::split_keys(core.view.range(), &spans, parts);
        tracing::info!(
            region = core.id().0,
            requests = spans.len(),
            split_keys = split_keys.len(),
            "sampled hot region for a load-based split"
        );
        split_keys
    }
}
