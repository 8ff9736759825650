//! Creates a node's threads and the channels between them.

use super::{Node, NodeError, PdChannels, metrics_error, spawn};
use crate::access::Access;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::feed::{self, FeedThread, ScanThread};
use crate::lifecycle::Lifecycle;
use crate::metrics::Metrics;
use crate::pd::StoreAddresses;
use crate::recovery::RecoveryService;
use crate::router::{Mailbox, Message, Router, WorkerHandle};
use crate::service::RequestHandler;
use crate::service::foreign_locks;
use crate::service::read_pool::{PoolScheduler, ReadPool, ReadThread};
use crate::service::request_budget::RequestBudget;
use crate::service::response_budget::ResponseBudget;
use crate::service::writes::Writes;
use crate::status::resources;
use crate::threads::apply::{ApplyQueues, ApplyThread};
use crate::threads::digests::DigestThread;
use crate::threads::flush::{FlushRequests, FlushThread};
use crate::threads::heartbeat_buffer::HeartbeatBuffer;
use crate::threads::level0::Level0Thread;
use crate::threads::peer_lifecycle::LifecycleThread;
use crate::threads::reclaim::ReclaimThread;
use crate::threads::size_check::SizeCheckThread;
use crate::threads::worker::{EffectChannels, HostedWorker, WorkerPool, WorkerThread};
use crate::threads::{Failure, digests, peer_lifecycle, size_check};
use crate::timing::Timing;
use crate::transport::AddressResolver;
use crate::transport::raft::RaftClient;
use crate::transport::snapshot::pace::Pace;
use crate::transport::snapshot::send::{OutgoingSnapshots, SendContext, SnapshotProgress};
use crate::{clock, metrics, online_config};
use crossbeam::channel::{self, Receiver, Sender};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use yadkv_metrics::MetricRegistry;
use yadkv_metrics::gauge_value;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::release;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::dispatch::v1_owner::V1Ownership;
use yadkv_storage_core::health::disk_stall::StallDetector;
use yadkv_storage_core::raftstore::apply::{Applier, replay};
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{Input, SizeCheckTask, StoreInput};
use yadkv_storage_core::raftstore::route::PdJob;
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install;
use yadkv_storage_core::raftstore::worker::{Shared, Worker};
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::region::store_state::StoreState;
use yadkv_storage_core::txn::timestamp_check::TsoEstimate;
use yadkv_storage_node_pd::{Pd, commit_timestamps, lookups, region_heartbeat, splits};
use yadkv_tls::Tls;

/// The receiving ends of one worker.
type Receivers = (Receiver<Message>, Arc<Mailbox>);

fn inboxes(config: &Config) -> (Router, Vec<Receivers>) {
    let mut senders = Vec::new();
    let mut receivers = Vec::new();
    let budget = Mailbox::new(config.incoming_bytes());
    for _ in 0..config.store.workers {
        let (sender, inbox) = channel::bounded(config.store.inbox);
        let mailbox = Arc::new(budget.sibling());
        senders.push(WorkerHandle {
            sender,
            mailbox: mailbox.clone(),
        });
        receivers.push((inbox, mailbox));
    }
    (Router::new(senders), receivers)
}

fn dispatcher(
    config: &Config,
    data: &DataDir,
    record: &StoreRecord,
    scheduler: PoolScheduler,
) -> Result<Dispatcher, StoreError> {
    let store_state = StoreState::default();
    store_state.clearance.require();
    store_state.catch_up.begin();
    Ok(Dispatcher {
        cluster: ClusterId(record.cluster_id),
        store: StoreId(record.store_id),
        store_state: Arc::new(store_state),
        config: config.core(),
        log_full: AtomicBool::new(false),
        reserve_full: AtomicBool::new(false),
        disk_stalls: StallDetector::new(config.store.workers),
        scheduler: Arc::new(scheduler),
        entry_level: AtomicU32::new(release::OLDEST_ENTRIES),
        v1_owner: V1Ownership::load(&*data.kv)?,
        tso: TsoEstimate::default(),
    })
}

/// The channels from the workers to other threads.
struct WorkerOutputs {
    apply: ApplyQueues,
    sizes: Sender<SizeCheckTask>,
    digests: Sender<DigestTask>,
    flush: FlushRequests,
    reports: mpsc::Sender<RegionHeartbeatRequest>,
    splits: mpsc::Sender<PdJob>,
}

impl Node {
    pub(super) fn start(
        config: &Config,
        data: DataDir,
        record: StoreRecord,
        (pd, tls): (Arc<Pd>, Tls),
        recovery: RecoveryService,
    ) -> Result<Self, NodeError> {
        let meters = MetricRegistry::new(metrics::PREFIX);
        let metrics = Metrics::new(&meters).map_err(metrics_error)?;
        let failure = Failure::default();
        let (router, inboxes) = inboxes(config);
        let (reports, reported) = mpsc::channel(region_heartbeat::QUEUE);
        let (splits, split_jobs) = mpsc::channel(splits::QUEUE);
        let (sizes, size_tasks) = channel::bounded(size_check::QUEUE);
        let (digests, digest_tasks) = channel::bounded(digests::QUEUE);
        let flush_requests = FlushRequests::default();
        let reads = ReadPool::new(config.store.read_threads, config.store.scan_threads);
        let (lookups, pending_lookups) = mpsc::channel(lookups::QUEUE);
        let (blocked, blocked_requests) = mpsc::channel(foreign_locks::QUEUE);
        let apply = ApplyQueues::new(config.store.apply_threads, config.core().apply_queue_bytes);
        let (timestamps, waiting_groups) = mpsc::channel(commit_timestamps::QUEUE);
        let scheduler = PoolScheduler {
            reads: reads.clone(),
            timestamps,
            kv: data.kv.clone(),
        };
        let handler = RequestHandler {
            dispatcher: Arc::new(dispatcher(config, &data, &record, scheduler)?),
            kv: data.kv.clone(),
            router: router.clone(),
            reads,
            lookups,
            access: Access::new(recovery.gate().clone(), blocked, metrics.access.clone()).into(),
            metrics,
            request_budget: RequestBudget::new(config.request_bytes()).into(),
            writes: Writes::default(),
            response_budget: ResponseBudget::new(
                config.response_bytes(),
                config.large_response_bytes(),
                config.store.network_threads,
            ),
            stop: failure.stop.clone(),
        };
        let (feed, feed_thread, scans) = feed::new(&handler.dispatcher, &data.kv, config);
        let settings = online_config::settings(config);
        let mut node = Self {
            feed,
            lifecycle: Lifecycle::new(handler.dispatcher.clone(), router.clone()),
            stores: Arc::new(StoreAddresses::new(pd.clone(), &record)),
            recovery: recovery.with_store_state(handler.dispatcher.store_state.clone()),
            record,
            data,
            pd,
            tls,
            router,
            handler,
            meters,
            sources: None,
            snapshot_progress: SnapshotProgress::default(),
            snapshot_pace: Arc::new(Pace::new(settings.watch())),
            settings,
            failure,
            pd_channels: Mutex::new(Some(PdChannels {
                reports: reported,
                splits: split_jobs,
            })),
            lookups: Mutex::new(Some(pending_lookups)),
            waiting_groups: Mutex::new(Some(waiting_groups)),
            blocked: Mutex::new(Some(blocked_requests)),
            threads: Vec::new(),
        };
        let outputs = WorkerOutputs {
            apply: apply.clone(),
            sizes,
            digests,
            flush: flush_requests.clone(),
            reports,
            splits,
        };
        node.start_workers(config, inboxes, outputs)?;
        node.start_apply(config, &apply)?;
        node.start_background(config, size_tasks, flush_requests)?;
        node.start_digests(digest_tasks)?;
        node.start_reads()?;
        node.start_feed(feed_thread, &scans)?;
        Ok(node)
    }

    fn start_workers(
        &mut self,
        config: &Config,
        inboxes: Vec<Receivers>,
        outputs: WorkerOutputs,
    ) -> Result<(), NodeError> {
        let shared = self.shared(config);
        install::discard_orphans(&shared.engines())?;
        replay::restore_splits(&shared.kv, &shared.log)?;
        let router = self.router.clone();
        let snapshots = self.snapshots(self.stores.clone());
        let outgoing = RaftClient::new(
            ClusterId(self.record.cluster_id),
            self.stores.clone(),
            Box::new(move |store| router.offer(|| Input::Store(StoreInput::Unreachable(store.0)))),
            (Handle::current(), self.tls.clone()),
            (config.message_bytes(), self.handler.metrics.clone()),
            self.failure.stop.clone(),
        );
        self.register_gauges(config, outgoing.clone())
            .map_err(metrics_error)?;
        let of = config.store.workers as u64;
        let mut workers = Vec::new();
        for (number, (inbox, mailbox)) in (0..).zip(inboxes) {
            let worker = Worker::open(shared.clone(), Shard { number, of }, clock::now())?;
            let channels = EffectChannels {
                apply: outputs.apply.clone(),
                snapshots: snapshots.clone(),
                reads: self.handler.reads.clone(),
                sizes: outputs.sizes.clone(),
                digests: outputs.digests.clone(),
                flush: outputs.flush.clone(),
                splits: outputs.splits.clone(),
                router: self.router.clone(),
                heartbeats: HeartbeatBuffer::new(outputs.reports.clone()),
                metrics: self.handler.metrics.clone(),
            };
            workers.push(HostedWorker::new(
                worker,
                inbox,
                mailbox,
                channels,
                self.settings.watch(),
            ));
        }
        // Start no worker unless all have opened.
        let is_restless = Timing::from_environment().has_restless_workers;
        let pool = Arc::new(WorkerPool::new(workers, is_restless));
        for number in 0..config.store.workers {
            let thread = WorkerThread {
                number,
                pool: pool.clone(),
                workers: Vec::new(),
                raft: self.data.log.engine().clone(),
                dispatcher: self.handler.dispatcher.clone(),
                outgoing: outgoing.clone(),
                metrics: self.handler.metrics.clone(),
                failure: self.failure.clone(),
                blocked_since: None,
            };
            self.threads
                .push(spawn(&format!("worker-{number}"), move || thread.run())?);
        }
        Ok(())
    }

    /// Registers the gauges that are computed on each scrape.
    fn register_gauges(
        &mut self,
        config: &Config,
        outgoing: RaftClient,
    ) -> Result<(), yadkv_metrics::Error> {
        let sources = resources::Sources {
            config: config.clone(),
            handler: self.handler.clone(),
            router: self.router.clone(),
            outgoing,
            log: self.data.log.clone(),
            rocks: self.data.rocks.clone(),
            rows: self.data.rows.clone(),
        };
        let sources = self.sources.insert(Arc::new(sources));
        resources::Gauges::new(&self.meters)?.register(&self.meters, sources);
        self.meters.add_process()?;
        self.meters.add_runtime()
    }

    fn shared(&self, config: &Config) -> Shared {
        let store = StoreId(self.record.store_id);
        let boot = clock::now();
        Shared {
            store,
            boot_id: boot.wall_ms,
            seed: boot.moment.0 ^ store.0,
            config: config.core(),
            kv: self.data.kv.clone(),
            ingester: self.data.ingester.clone(),
            log: self.data.log.clone(),
            store_state: self.handler.dispatcher.store_state.clone(),
        }
    }

    fn snapshots(&self, resolver: Arc<dyn AddressResolver>) -> OutgoingSnapshots {
        tokio::spawn(self.snapshot_pace.clone().adjust(
            self.handler.metrics.clone(),
            self.handler.dispatcher.clone(),
            self.failure.stop.clone(),
        ));
        let parts = SendContext {
            cluster: ClusterId(self.record.cluster_id),
            kv: self.data.kv.clone(),
            tls: self.tls.clone(),
            resolver,
            router: self.router.clone(),
            metrics: self.handler.metrics.clone(),
            pace: self.snapshot_pace.clone(),
            runtime: Handle::current(),
            snapshot_progress: self.snapshot_progress.clone(),
            stop: self.failure.stop.clone(),
        };
        OutgoingSnapshots::new(parts, self.settings.watch())
    }

    fn start_apply(&mut self, config: &Config, queues: &ApplyQueues) -> Result<(), NodeError> {
        let bytes_max = config.core().apply_bytes;
        let (moves, tasks) = channel::bounded(peer_lifecycle::QUEUE);
        let thread = LifecycleThread {
            tasks,
            engines: self.data.engines(),
            router: self.router.clone(),
            metrics: self.handler.metrics.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("moves", move || thread.run())?);
        let of = config.store.apply_threads as u64;
        let store_state = &self.handler.dispatcher.store_state;
        let applier = |number| {
            let kv = self.data.kv.clone();
            let log = self.data.log.clone();
            Mutex::new(Applier::new(
                Shard { number, of },
                kv,
                log,
                store_state.clone(),
                bytes_max,
            ))
        };
        let appliers: Arc<[_]> = (0..of).map(applier).collect();
        for number in 0..appliers.len() {
            let thread = ApplyThread {
                number,
                appliers: appliers.clone(),
                queues: queues.clone(),
                lifecycle_tasks: moves.clone(),
                bytes_max,
                kv: self.data.kv.clone(),
                router: self.router.clone(),
                metrics: self.handler.metrics.clone(),
                failure: self.failure.clone(),
            };
            self.threads
                .push(spawn(&format!("apply-{number}"), move || thread.run())?);
        }
        Ok(())
    }

    fn start_background(
        &mut self,
        config: &Config,
        tasks: Receiver<SizeCheckTask>,
        flush_requests: FlushRequests,
    ) -> Result<(), NodeError> {
        let thread = SizeCheckThread {
            tasks,
            kv: self.data.kv.clone(),
            metrics: self.handler.metrics.clone(),
            router: self.router.clone(),
            stop: self.failure.stop.clone(),
        };
        self.threads.push(spawn("sizes", move || thread.run())?);
        let thread = FlushThread {
            requests: flush_requests,
            rocks: self.data.rocks.clone(),
            log: self.data.log.engine().clone(),
            store_state: self.handler.dispatcher.store_state.clone(),
            settings: self.settings.watch(),
            metrics: self.handler.metrics.clone(),
            router: self.router.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("flush", move || thread.run())?);
        let thread = Level0Thread {
            data_dir: config.store.data_dir.clone(),
            rocks: self.data.rocks.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("level0", move || thread.run())?);
        let thread = ReclaimThread {
            rocks: self.data.rocks.clone(),
            log: self.data.log.engine().clone(),
            store_state: self.handler.dispatcher.store_state.clone(),
            router: self.router.clone(),
            metrics: self.handler.metrics.clone(),
            failure: self.failure.clone(),
            timing: Timing::from_environment(),
        };
        self.threads.push(spawn("reclaim", move || thread.run())?);
        Ok(())
    }

    fn start_digests(&mut self, tasks: Receiver<DigestTask>) -> Result<(), NodeError> {
        let thread = DigestThread {
            tasks,
            router: self.router.clone(),
            stop: self.failure.stop.clone(),
        };
        self.threads.push(spawn("digests", move || thread.run())?);
        Ok(())
    }

    fn start_feed(&mut self, thread: FeedThread, scans: &ScanThread) -> Result<(), NodeError> {
        let metrics = self.handler.metrics.watches.clone();
        let stop = self.failure.stop.clone();
        let closed_lag = metrics.closed_lag.clone();
        let store_state = Arc::downgrade(&self.handler.dispatcher.store_state);
        self.meters.on_scrape(move || {
            let lag = store_state.upgrade().and_then(|store_state| {
                let closed = store_state.regions.lowest_closed_ts(&KeyRange::default())?;
                Some(store_state.stamps.stamp(clock::moment()).since(closed))
            });
            closed_lag.set(gauge_value(lag.unwrap_or_default().as_secs()));
        });
        self.threads
            .push(spawn("feed", move || thread.run(&metrics, &stop))?);
        for number in 0..feed::SCAN_THREADS {
            let thread = scans.clone();
            self.threads
                .push(spawn(&format!("feed-scan-{number}"), move || thread.run())?);
        }
        Ok(())
    }

    fn start_reads(&mut self) -> Result<(), NodeError> {
        let reader = ReadThread {
            pool: self.handler.reads.clone(),
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            dispatcher: self.handler.dispatcher.clone(),
            metrics: self.handler.metrics.clone(),
        };
        for number in 0..reader.pool.points.threads() {
            let reader = reader.clone();
            self.threads.push(spawn(&format!("read-{number}"), move || {
                reader.run_points(number)
            })?);
        }
        for number in 0..reader.pool.scans.threads() {
            let reader = reader.clone();
            self.threads.push(spawn(&format!("scan-{number}"), move || {
                reader.run_scans(number)
            })?);
        }
        Ok(())
    }
}
