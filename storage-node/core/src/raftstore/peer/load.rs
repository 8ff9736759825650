//! Load reporting and load-based splitting on the leader.
//!
//! [`super::load_report`] decides when the counters are reported. When PD requests a split, the
//! leader samples requests until the sample is full or [`SAMPLING_TIMEOUT`] passes. If it finds no
//! useful split key, the region stays whole, which PD observes.

use super::load_report::{LoadReport, Reading};
use super::peer_core::PeerCore;
use crate::raftstore::message::LoadSplitTask;
use crate::raftstore::split::load_split;
use crate::raftstore::task::WriteTask;
use crate::raw::write;
use crate::region::load::{RequestKeys, SAMPLE_INTERVAL};
use crate::region::view::RegionView;
use bytes::Bytes;
use std::time::Duration;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::work::Counts;

const SAMPLING_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum keys per child region. Smaller regions cost more than they help.
const CHILD_KEYS_MIN: u64 = 64;

#[derive(Default)]
pub(crate) struct Load {
    writes: u64,
    written_bytes: u64,
    pub(super) report: LoadReport,
    /// The time at which sampling started.
    sampling_since: Option<Moment>,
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

    fn reading(&self, core: &PeerCore) -> Reading {
        let (reads, read_bytes) = core.view.read_load().totals();
        Reading {
            at: core.last_tick.moment,
            counts: Counts {
                reads,
                read_bytes,
                writes: self.writes,
                written_bytes: self.written_bytes,
            },
            term: core.node.term(),
            version: core.view.version(),
        }
    }

    /// Adds the load since the previous report to a heartbeat.
    pub(super) fn add_to_heartbeat(
        &mut self,
        core: &PeerCore,
        heartbeat: &mut RegionHeartbeatRequest,
    ) {
        if let Some((counts, interval)) = self.report.take(self.reading(core)) {
            counts.tell(heartbeat, interval, core.last_tick.wall_ms);
        }
    }

    /// Returns whether PD must learn of the load now.
    pub(super) fn is_report_due(&mut self, core: &PeerCore) -> bool {
        self.report.observe(self.reading(core))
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
