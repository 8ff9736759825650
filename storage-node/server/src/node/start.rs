//! Creates a node's threads and the channels between them.

use super::{Conversations, Node, NodeError, spawn, unmeasured};
use crate::config::Config;
use crate::data::Data;
use crate::life::Life;
use crate::metrics::Metrics;
use crate::pd::{Pd, StoreAddresses, questions, regions, splits};
use crate::router::{Line, Mailbox, Message, Router};
use crate::service::Door;
use crate::service::admission::Admission;
use crate::service::answers::Answers;
use crate::threads::apply::{ApplyThread, Handovers};
use crate::threads::digests::DigestThread;
use crate::threads::flush::FlushThread;
use crate::threads::inbox::{Inbox, Wakeup};
use crate::threads::moves::MoveThread;
use crate::threads::reads::{JudgeQueue, ReadThread};
use crate::threads::reports::Reports;
use crate::threads::sizes::SizeThread;
use crate::threads::worker::WorkerThread;
use crate::threads::{Failure, digests, flush, moves, reads, sizes};
use crate::transport::snapshots::{Parts, Snapshots, UnderWay};
use crate::transport::{Outgoing, Resolver};
use crate::{clock, metrics, online, resources};
use crossbeam::channel::{self, Receiver, Sender};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use yadkv_metrics::Meters;
use yadkv_proto::id::{ClusterId, Index, RegionId, StoreId};
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::apply::Applier;
use yadkv_storage_core::apply::queue::Queue;
use yadkv_storage_core::check::DigestTask;
use yadkv_storage_core::front::Front;
use yadkv_storage_core::message::{Input, SizeTask};
use yadkv_storage_core::present::Present;
use yadkv_storage_core::records::StoreError;
use yadkv_storage_core::slow_disk::Writes;
use yadkv_storage_core::snapshot::install::{self, Places};
use yadkv_storage_core::store::{Shard, Shared, Worker};
use yadkv_storage_core::v1::V1;
use yadkv_storage_core::view::Directory;
use yadkv_tls::Tls;

/// The receiving ends of one worker.
type Receivers = (Inbox<Message>, Arc<Mailbox>);

fn inboxes(config: &Config) -> Result<(Router, Vec<Receivers>), NodeError> {
    let (mut senders, mut receivers) = (Vec::new(), Vec::new());
    for _ in 0..config.store.workers {
        let (sender, receiver) = channel::bounded(config.store.inbox);
        let mailbox = Arc::new(Mailbox::new(config.arriving_bytes() / config.store.workers));
        let wakeup = Wakeup::default();
        let inbox = Inbox::new(receiver, wakeup.clone());
        let inbox = inbox.map_err(|error| NodeError::Serve(format!("store worker: {error}")))?;
        senders.push(Line {
            sender,
            mailbox: mailbox.clone(),
            wakeup,
        });
        receivers.push((inbox, mailbox));
    }
    Ok((Router::new(senders), receivers))
}

/// The channels from the workers to other threads.
struct Ends {
    apply: Handovers,
    sizes: Sender<SizeTask>,
    digests: Sender<DigestTask>,
    flush: Sender<Vec<(RegionId, Index)>>,
    reports: mpsc::Sender<RegionHeartbeatRequest>,
    splits: mpsc::Sender<splits::Job>,
}

impl Node {
    pub(super) fn start(
        config: &Config,
        data: Data,
        record: StoreRecord,
        (pd, tls): (Arc<Pd>, Tls),
    ) -> Result<Self, NodeError> {
        let meters = Meters::new(metrics::PREFIX);
        let metrics = Metrics::new(&meters).map_err(unmeasured)?;
        let failure = Failure::default();
        let (router, inboxes) = inboxes(config)?;
        let (reports, reported) = mpsc::channel(regions::QUEUE);
        let (splits, split_jobs) = mpsc::channel(splits::QUEUE);
        let (sizes, size_tasks) = channel::bounded(sizes::QUEUE);
        let (digests, digest_tasks) = channel::bounded(digests::QUEUE);
        let (flush, asked) = channel::bounded(flush::QUEUE);
        let (reads, read_jobs) = channel::bounded(reads::QUEUE);
        let (questions, questioned) = mpsc::channel(questions::QUEUE);
        let queue = Arc::new(Mutex::new(Queue::new(config.core().apply_queue_bytes)));
        let (wake, woken) = std::sync::mpsc::sync_channel(1);
        let apply = Handovers::new(queue.clone(), wake);
        let front = Front {
            cluster: ClusterId(record.cluster_id),
            store: StoreId(record.store_id),
            directory: Arc::new(Directory::default()),
            config: config.core(),
            log_full: AtomicBool::new(false),
            writes: Writes::new(config.store.workers),
            judges: Arc::new(JudgeQueue {
                reads: reads.clone(),
                kv: data.kv.clone(),
            }),
            entries: AtomicU32::new(0),
            v1: V1::load(&*data.kv).map_err(StoreError::from)?,
            present: Present::default(),
        };
        let door = Door {
            front: Arc::new(front),
            kv: data.kv.clone(),
            router: router.clone(),
            reads,
            questions,
            metrics,
            admission: Admission::new(config.request_bytes()),
            answers: Answers::new(config.answer_bytes(), config.large_answer_bytes()),
            stop: failure.stop.clone(),
        };
        let stores = StoreAddresses {
            pd: pd.clone(),
            cluster: ClusterId(record.cluster_id),
            store: StoreId(record.store_id),
            known: Default::default(),
        };
        let mut node = Self {
            life: Life::new(door.front.clone(), router.clone()),
            record,
            data,
            pd,
            stores: Arc::new(stores),
            tls,
            router,
            only_worker: match &inboxes[..] {
                [(inbox, _)] => Some(inbox.spawner()),
                _ => None,
            },
            door,
            meters,
            sources: None,
            under_way: UnderWay::default(),
            settings: online::settings(config),
            failure,
            conversations: Mutex::new(Some(Conversations {
                reports: reported,
                splits: split_jobs,
            })),
            questioned: Mutex::new(Some(questioned)),
            threads: Vec::new(),
        };
        let ends = Ends {
            apply,
            sizes,
            digests,
            flush,
            reports,
            splits,
        };
        node.start_workers(config, inboxes, ends)?;
        node.start_apply(config, queue, woken)?;
        node.start_background(size_tasks, asked)?;
        node.start_digests(digest_tasks)?;
        node.start_reads(config, read_jobs)?;
        Ok(node)
    }

    fn start_workers(
        &mut self,
        config: &Config,
        inboxes: Vec<Receivers>,
        ends: Ends,
    ) -> Result<(), NodeError> {
        let shared = self.shared(config);
        install::clear(&shared.places())?;
        let tell = self.router.clone();
        let snapshots = self.snapshots(self.stores.clone());
        let outgoing = Outgoing::new(
            ClusterId(self.record.cluster_id),
            self.stores.clone(),
            Box::new(move |store| tell.offer(|| Input::Unreachable(store.0))),
            (Handle::current(), self.tls.clone()),
            (config.message_bytes(), self.door.metrics.clone()),
            self.failure.stop.clone(),
        );
        self.show_resources(config, outgoing.clone())
            .map_err(unmeasured)?;
        let of = config.store.workers as u64;
        let mut threads = Vec::new();
        for (number, (inbox, mailbox)) in inboxes.into_iter().enumerate() {
            let shard = Shard {
                number: number as u64,
                of,
            };
            let thread = WorkerThread {
                worker: Worker::open(shared.clone(), shard, clock::now())?,
                inbox,
                mailbox,
                raft: self.data.log.engine().clone(),
                number: shard.number,
                front: self.door.front.clone(),
                outgoing: outgoing.clone(),
                apply: ends.apply.clone(),
                snapshots: snapshots.clone(),
                reads: self.door.reads.clone(),
                sizes: ends.sizes.clone(),
                digests: ends.digests.clone(),
                flush: ends.flush.clone(),
                splits: ends.splits.clone(),
                router: self.router.clone(),
                reports: Reports::new(ends.reports.clone()),
                tick: config.region.tick,
                settings: self.settings.watch(),
                metrics: self.door.metrics.clone(),
                failure: self.failure.clone(),
            };
            threads.push(thread);
        }
        // Start no worker unless all have opened.
        for (number, thread) in threads.into_iter().enumerate() {
            self.threads
                .push(spawn(&format!("worker-{number}"), move || thread.run())?);
        }
        Ok(())
    }

    /// Registers the gauges that are computed on each scrape.
    fn show_resources(
        &mut self,
        config: &Config,
        outgoing: Outgoing,
    ) -> Result<(), yadkv_metrics::Error> {
        let sources = resources::Sources {
            config: config.clone(),
            door: self.door.clone(),
            router: self.router.clone(),
            outgoing,
            log: self.data.log.clone(),
            rocks: self.data.rocks.clone(),
            rows: self.data.rows.clone(),
        };
        let sources = self.sources.insert(Arc::new(sources));
        resources::Gauges::new(&self.meters)?.show(&self.meters, sources);
        self.meters.add_process()?;
        self.meters.add_runtime()
    }

    fn shared(&self, config: &Config) -> Shared {
        let (store, boot) = (StoreId(self.record.store_id), clock::now());
        Shared {
            store,
            boot_id: boot.wall_ms,
            seed: boot.moment.0 ^ store.0,
            config: config.core(),
            kv: self.data.kv.clone(),
            intake: self.data.intake.clone(),
            log: self.data.log.clone(),
            directory: self.door.front.directory.clone(),
        }
    }

    fn snapshots(&self, resolver: Arc<dyn Resolver>) -> Snapshots {
        let parts = Parts {
            cluster: ClusterId(self.record.cluster_id),
            kv: self.data.kv.clone(),
            tls: self.tls.clone(),
            resolver,
            router: self.router.clone(),
            metrics: self.door.metrics.clone(),
            front: self.door.front.clone(),
            runtime: Handle::current(),
            under_way: self.under_way.clone(),
            stop: self.failure.stop.clone(),
        };
        Snapshots::new(parts, self.settings.watch())
    }

    fn start_apply(
        &mut self,
        config: &Config,
        queue: Arc<Mutex<Queue>>,
        woken: std::sync::mpsc::Receiver<()>,
    ) -> Result<(), NodeError> {
        let bytes_max = config.core().apply_bytes;
        let (moves, orders) = channel::bounded(moves::QUEUE);
        let thread = MoveThread {
            moves: orders,
            places: Places {
                kv: self.data.kv.clone(),
                intake: self.data.intake.clone(),
                log: self.data.log.clone(),
            },
            router: self.router.clone(),
            metrics: self.door.metrics.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("moves", move || thread.run())?);
        let thread = ApplyThread {
            moves,
            applier: Applier::new(
                self.data.kv.clone(),
                self.data.log.clone(),
                self.door.front.directory.clone(),
                bytes_max,
            ),
            queue,
            woken,
            bytes_max,
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            metrics: self.door.metrics.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("apply", move || thread.run())?);
        Ok(())
    }

    fn start_background(
        &mut self,
        tasks: Receiver<SizeTask>,
        asked: Receiver<Vec<(RegionId, Index)>>,
    ) -> Result<(), NodeError> {
        let thread = SizeThread {
            tasks,
            kv: self.data.kv.clone(),
            metrics: self.door.metrics.clone(),
            router: self.router.clone(),
            stop: self.failure.stop.clone(),
        };
        self.threads.push(spawn("sizes", move || thread.run())?);
        let thread = FlushThread {
            asked,
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            failure: self.failure.clone(),
        };
        self.threads.push(spawn("flush", move || thread.run())?);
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

    fn start_reads(
        &mut self,
        config: &Config,
        jobs: Receiver<reads::ReadJob>,
    ) -> Result<(), NodeError> {
        let reader = ReadThread {
            jobs,
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            front: self.door.front.clone(),
            metrics: self.door.metrics.clone(),
        };
        for number in 0..config.store.read_threads {
            let reader = reader.clone();
            self.threads
                .push(spawn(&format!("read-{number}"), move || reader.run())?);
        }
        Ok(())
    }
}
