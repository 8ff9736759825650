//! Routes a worker's [`Effects`] to the queues and threads that carry them out.
//!
//! The server, the simulation and the tests each supply their [`Sinks`]. Which effect goes where, as what and in which
//! order is decided only here.

use super::apply::SplitPeer;
use super::apply::queue::{ApplyTask, Barrier};
use super::consistency_check::DigestTask;
use super::consistency_check::report::Report;
use super::message::{
    AdminInput, Effects, FlushRequest, Input, LifecycleInput, RegionLookup, SizeCheckTask,
    SplitReport,
};
use super::read::ConfirmedRead;
use super::snapshot::send::SendTask;
use super::stats::RaftStats;
use super::task::SplitIdRequest;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::yadkvpb::Envelope;

/// The destinations of effects. No method may block, because the worker's other regions would wait.
///
/// A method that takes a list is called in every round, even if the list is empty.
pub trait Sinks {
    /// Adds the round's counts to the metrics.
    fn record_stats(&mut self, stats: &RaftStats);

    /// Sends messages to other stores. They may be lost.
    fn send(&mut self, envelopes: Vec<Envelope>);

    /// Queues the tasks for apply, and then the barriers in their order. Nothing may be dropped.
    fn apply(&mut self, tasks: Vec<ApplyTask>, barriers: impl Iterator<Item = Barrier>);

    /// Passes an input to the local worker that owns a region. It may be dropped.
    fn offer(&mut self, region: RegionId, input: Input);

    /// Starts to send a snapshot, which completes with [`AdminInput::SnapshotSent`].
    fn send_snapshot(&mut self, task: SendTask);

    /// Queues a read for a thread that may wait for the disk.
    fn serve_read(&mut self, read: ConfirmedRead);

    /// Passes peers to their workers in a [`LifecycleInput::StartSplitPeers`]. None may be dropped.
    fn start_split_peers(&mut self, peers: Vec<SplitPeer>);

    /// Queues a call to PD, or calls [`PdJob::reject`] if there is no room.
    fn ask_pd(&mut self, job: PdJob);

    /// Queues requests for a flush of the data engine. None may be dropped.
    fn flush(&mut self, requests: Vec<FlushRequest>);

    /// Queues a size check. The worker repeats one that is dropped.
    fn check_size(&mut self, task: SizeCheckTask);

    /// Queues the computation of a digest. If it is dropped, the check reports this replica as unresponsive.
    fn digest(&mut self, task: DigestTask);

    /// Records a finished consistency check.
    fn record_check(&mut self, report: &Report);

    /// Queues region heartbeats for PD. A region's next one makes up for one that is dropped.
    fn report_regions(&mut self, heartbeats: Vec<RegionHeartbeatRequest>);
}

/// A call to PD on behalf of a worker.
#[derive(Debug)]
pub enum PdJob {
    /// Allocate ids with `AskBatchSplit`.
    Ids(SplitIdRequest),
    /// Report a split with `ReportBatchSplit`.
    Report(SplitReport),
    /// Look up a region.
    Locate(RegionLookup),
}

impl PdJob {
    /// Rejects the job because the queue is full.
    pub fn reject(self) {
        if let Self::Ids(request) = self {
            request.reject("too many splits are in progress");
        }
    }
}

impl Effects {
    /// Passes every effect to its sink.
    pub fn route(self, sinks: &mut impl Sinks) {
        // The pattern names every field, so that a new effect without a route does not compile.
        let Self {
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
            heartbeats,
            stats,
        } = self;
        sinks.record_stats(&stats);
        sinks.send(send);

        // A round may end one lifecycle task of a region and begin its next. In the other order, the end of the first
        // would let apply resume while the second replaces the region's data.
        let ended = lifecycle_acks.into_iter().map(Barrier::Resume);
        let begun = lifecycle_tasks.into_iter().map(Barrier::Lifecycle);
        let forgotten = forget.into_iter().map(Barrier::Forget);
        sinks.apply(apply, ended.chain(begun).chain(forgotten));

        for request in merges {
            let target = request.target;
            let commit = AdminInput::CommitMerge(Box::new(request));
            sinks.offer(target, Input::Admin(target, commit));
        }
        for (region, replaced) in releases {
            let release = LifecycleInput::ReleaseSource { region, replaced };
            sinks.offer(region, Input::Lifecycle(release));
        }
        for task in snapshots {
            sinks.send_snapshot(task);
        }
        for read in reads {
            sinks.serve_read(read);
        }
        sinks.start_split_peers(split_peers);

        for request in ids {
            sinks.ask_pd(PdJob::Ids(request));
        }
        for report in split_reports {
            sinks.ask_pd(PdJob::Report(report));
        }
        for lookup in lookups {
            sinks.ask_pd(PdJob::Locate(lookup));
        }

        sinks.flush(flush);
        for task in size_checks {
            sinks.check_size(task);
        }
        for task in digests {
            sinks.digest(task);
        }
        for report in &checks {
            sinks.record_check(report);
        }
        sinks.report_regions(heartbeats);
    }
}
