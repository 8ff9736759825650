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
use yadkv_storage_core::raftstore::apply::queue::Barrier;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{
    AdminInput, Effects, Input, LifecycleInput, SizeCheckTask,
};
use yadkv_storage_core::raftstore::read::ConfirmedRead;
use yadkv_storage_node_pd::splits::Job;

/// The channels for the effects of one worker.
pub struct EffectChannels {
    pub apply: ApplyQueues,
    pub snapshots: OutgoingSnapshots,
    pub reads: ReadPool,
    /// Size checks. The worker retries a dropped one.
    pub sizes: Sender<SizeCheckTask>,
    /// Consistency check tasks. If one is dropped, the check reports this replica as unresponsive.
    pub digests: Sender<DigestTask>,
    pub flush: FlushRequests,
    pub splits: mpsc::Sender<Job>,
    pub router: Router,
    pub heartbeats: HeartbeatBuffer,
    pub metrics: Metrics,
}

impl EffectChannels {
    /// The caller must have taken the Raft messages.
    pub(super) fn execute(&mut self, effects: Effects) {
        let Effects {
            send,
            apply,
            reads,
            ids,
            split_reports,
            flush,
            size_checks,
            digests,
            checks,
            split_peers,
            snapshots,
            lifecycle_tasks,
            merges,
            releases,
            forget,
            lifecycle_acks,
            lookups,
            heartbeats: reports,
            stats,
        } = effects;
        assert!(send.is_empty(), "Raft messages go with those of the round");
        self.metrics.raft.record(&stats);
        let lifecycle_acks = lifecycle_acks.into_iter().map(Barrier::Resume);
        let lifecycle_tasks = lifecycle_tasks.into_iter().map(Barrier::Lifecycle);
        let forgotten = forget.into_iter().map(Barrier::Forget);
        let barriers = lifecycle_acks.chain(lifecycle_tasks).chain(forgotten);
        self.apply.add(apply, barriers);
        for request in merges {
            self.router.offer_to(
                request.target,
                Input::Admin(request.target, AdminInput::CommitMerge(Box::new(request))),
            );
        }
        for (region, replaced) in releases {
            self.router.offer_to(
                region,
                Input::Lifecycle(LifecycleInput::ReleaseSource { region, replaced }),
            );
        }
        for task in snapshots {
            self.snapshots.send(task);
        }
        for read in reads {
            self.queue_read(read);
        }
        if !split_peers.is_empty() {
            self.router.start_split_peers(split_peers);
        }
        self.flush.add(flush);
        for check in size_checks {
            let _ = self.sizes.try_send(check);
        }
        for task in digests {
            let _ = self.digests.try_send(task);
        }
        for report in &checks {
            self.metrics.regions.record_check(report);
        }
        self.metrics.regions.splits.inc_by(stats.splits);
        let ids = ids.into_iter().map(Job::Ids);
        let splits = split_reports.into_iter().map(Job::Report);
        let lookups = lookups.into_iter();
        let lookups = lookups.map(Job::Locate);
        for job in ids.chain(splits).chain(lookups) {
            if let Err(mpsc::error::TrySendError::Full(job)) = self.splits.try_send(job) {
                job.reject();
            }
        }
        self.heartbeats.send(reports);
    }

    fn queue_read(&self, read: ConfirmedRead) {
        self.metrics.requests.index_reads.inc();
        self.reads.submit(ReadJob::Confirmed(read));
    }
}
