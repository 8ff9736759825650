//! Passes the effects of a round to the threads and tasks that carry them out. It never blocks.

use crate::metrics::Metrics;
use crate::router::Router;
use crate::service::read_pool::{ReadJob, ReadPool};
use crate::threads::apply::ApplyQueues;
use crate::threads::flush::FlushRequests;
use crate::threads::heartbeat_buffer::HeartbeatBuffer;
use crate::transport::snapshot::send::OutgoingSnapshots;
use crossbeam::channel::Sender;
use tokio::sync::mpsc;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::raftstore::apply::SplitPeer;
use yadkv_storage_core::raftstore::apply::queue::{ApplyTask, Barrier};
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::consistency_check::report::Report;
use yadkv_storage_core::raftstore::message::{FlushRequest, Input, SizeCheckTask};
use yadkv_storage_core::raftstore::read::ConfirmedRead;
use yadkv_storage_core::raftstore::route::{PdJob, Sinks};
use yadkv_storage_core::raftstore::snapshot::send::SendTask;
use yadkv_storage_core::raftstore::stats::RaftStats;

/// The channels for the effects of one worker.
pub struct EffectChannels {
    pub apply: ApplyQueues,
    pub snapshots: OutgoingSnapshots,
    pub reads: ReadPool,
    pub sizes: Sender<SizeCheckTask>,
    pub digests: Sender<DigestTask>,
    pub flush: FlushRequests,
    pub splits: mpsc::Sender<PdJob>,
    pub router: Router,
    pub heartbeats: HeartbeatBuffer,
    pub metrics: Metrics,
}

impl Sinks for EffectChannels {
    fn record_stats(&mut self, stats: &RaftStats) {
        self.metrics.raft.record(stats);
        self.metrics.regions.splits.inc_by(stats.splits);
    }

    /// The thread has already taken the messages, so that all its workers share one socket write per store.
    fn send(&mut self, envelopes: Vec<Envelope>) {
        assert!(
            envelopes.is_empty(),
            "Raft messages go with those of the round"
        );
    }

    fn apply(&mut self, tasks: Vec<ApplyTask>, barriers: impl Iterator<Item = Barrier>) {
        self.apply.add(tasks, barriers);
    }

    fn offer(&mut self, region: RegionId, input: Input) {
        self.router.offer_to(region, input);
    }

    fn send_snapshot(&mut self, task: SendTask) {
        self.snapshots.send(task);
    }

    fn serve_read(&mut self, read: ConfirmedRead) {
        self.metrics.requests.index_reads.inc();
        self.reads.submit(ReadJob::Confirmed(read));
    }

    fn start_split_peers(&mut self, peers: Vec<SplitPeer>) {
        // The router allocates, and few rounds have a split.
        if !peers.is_empty() {
            self.router.start_split_peers(peers);
        }
    }

    fn ask_pd(&mut self, job: PdJob) {
        if let Err(mpsc::error::TrySendError::Full(job)) = self.splits.try_send(job) {
            job.reject();
        }
    }

    fn flush(&mut self, requests: Vec<FlushRequest>) {
        self.flush.add(requests);
    }

    fn check_size(&mut self, task: SizeCheckTask) {
        // If the queue is full, the worker asks again.
        let _ = self.sizes.try_send(task);
    }

    fn digest(&mut self, task: DigestTask) {
        // If the queue is full, the check reports this replica as unresponsive.
        let _ = self.digests.try_send(task);
    }

    fn record_check(&mut self, report: &Report) {
        self.metrics.regions.record_check(report);
    }

    fn report_regions(&mut self, heartbeats: Vec<RegionHeartbeatRequest>) {
        self.heartbeats.send(heartbeats);
    }
}
