//! A node's async tasks: the servers, PD communication, and disk, corruption and lock monitoring.

use super::{Node, NodeError, PdChannels};
use crate::addresses::Addresses;
use crate::backup::{self, Backups};
use crate::config::Config;
use crate::corruption::CorruptionWatch;
use crate::disk::DiskWatch;
use crate::grpc::guarded::Guarded;
use crate::grpc::messages::{LargeMessageGate, SMALL_BYTES};
use crate::pd::host::NodeHost;
use crate::pd::metadata_copy;
use crate::pd::store_heartbeat::{MachineMonitor, Sources};
use crate::service::destroy_range::Destroyer;
use crate::service::tikv::Service;
use crate::service::{flow_control, foreign_locks, purge};
use crate::timing::Timing;
use crate::transport::raft::receive::RaftReceiver;
use crate::transport::snapshot::receive::IncomingSnapshots;
use crate::transport::snapshot::service::SnapshotService;
use crate::transport::snapshot::slots::Slots;
use crate::watch::WatchService;
use crate::{clock, grpc, labels, lock_resolver, online_config, status};
use futures::StreamExt;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use yadkv_access_server::Principal;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::metapb::{NodeState, Store, StoreState};
use yadkv_proto::release;
use yadkv_proto::tikvpb::tikv_server::SERVICE_NAME;
use yadkv_proto::watchpb::watch_server::WatchServer;
use yadkv_proto::yadkvpb::transport_server::TransportServer;
use yadkv_storage_core::mvcc::unresolved::UnresolvedLock;
use yadkv_storage_node_pd::clearance::{self, Renewal};
use yadkv_storage_node_pd::closed_ts::Rounds;
use yadkv_storage_node_pd::commit_timestamps;
use yadkv_storage_node_pd::gc::{self, GcState};
use yadkv_storage_node_pd::lookups::Lookups;
use yadkv_storage_node_pd::register::{self, RegisterError};
use yadkv_storage_node_pd::splits::Splits;
use yadkv_storage_node_pd::{LocalStore, deadlock, region_heartbeat, store_heartbeat};
use yadkv_tls::{Connection, Protocol};

/// The time for calls in flight to finish on shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Returns the service for the client of a connection.
fn guarded(service: &Service, config: &Config, connection: &Connection) -> Guarded<Service> {
    let caller = connection.caller();
    let principal = Principal::of(&caller);
    Guarded {
        service: Service {
            principal: principal.clone(),
            handler: service.handler.open(&caller.client),
            ..service.clone()
        },
        guard: config.cross_site_guard(),
        gate: service.handler.access.gate.clone(),
        principal,
    }
}

impl Node {
    fn local_store(&self) -> LocalStore {
        LocalStore {
            pd: self.pd.clone(),
            dispatcher: self.handler.dispatcher.clone(),
            kv: self.data.kv.clone(),
            host: Arc::new(NodeHost {
                handler: self.handler.clone(),
                settings: self.settings.watch(),
            }),
        }
    }

    fn raft_receiver(&self) -> RaftReceiver {
        RaftReceiver {
            cluster: ClusterId(self.record.cluster_id),
            store: StoreId(self.record.store_id),
            router: self.router.clone(),
            gate: self.handler.access.gate.clone(),
            stop: self.failure.stop.clone(),
        }
    }

    fn snapshot_service(&self) -> SnapshotService {
        let cluster = ClusterId(self.record.cluster_id);
        SnapshotService {
            incoming: IncomingSnapshots {
                cluster,
                dispatcher: self.handler.dispatcher.clone(),
                ingester: self.data.ingester.clone(),
                router: self.router.clone(),
                slots: Slots::new(self.settings.watch()),
                pace: self.snapshot_pace.clone(),
                regions: Arc::default(),
                metrics: self.handler.metrics.clone(),
            },
            stop: self.failure.stop.clone(),
        }
    }

    async fn service(&self, config: &Config, backups: Backups) -> Service {
        let (health, health_service) = tonic_health::server::health_reporter();
        let serving = ServingStatus::Serving;
        health.set_service_status(SERVICE_NAME, serving).await;
        let snapshots = TransportServer::new(self.snapshot_service());
        let snapshots = snapshots.max_decoding_message_size(SMALL_BYTES);
        Service {
            principal: Principal::own(),
            handler: self.handler.clone(),
            destroyer: Destroyer::new(self.handler.clone(), self.stores.clone(), self.tls.clone()),
            backups,
            recovery: self.recovery.clone(),
            feed: self.feed.clone(),
            gate: LargeMessageGate::default(),
            others: Routes::new(health_service)
                .add_service(snapshots)
                .add_service(WatchServer::new(WatchService::new(
                    config,
                    self.handler.access.gate.clone(),
                    self.failure.stop.clone(),
                )))
                .prepare(),
        }
    }

    pub(super) async fn serve(
        &self,
        config: &Config,
        listener: TcpListener,
        status_server: Option<(TcpListener, axum::Router)>,
    ) -> Result<(), NodeError> {
        let bound = listener
            .local_addr()
            .map_err(|error| NodeError::Serve(error.to_string()))?;
        let status = status_server.as_ref();
        let status = status
            .map(|(listener, _)| listener.local_addr())
            .transpose();
        let status = status.map_err(|error| NodeError::Serve(error.to_string()))?;
        let addresses = Addresses::of(config, bound, status).map_err(NodeError::Address)?;
        let store_state = self.handler.dispatcher.store_state.clone();
        let store_id = self.record.store_id;
        let started = backup::start(config, self.settings.clone(), store_id, store_state);
        let (_backup_threads, backups) =
            started.map_err(|error| NodeError::Serve(error.to_string()))?;
        let service = self.service(config, backups).await;
        let stop = self.failure.stop.clone();
        let connections = self.tls.incoming(listener, Protocol::Grpc).into_stream();
        let clients = self.raft_receiver().intercept(connections);
        let clients = clients.filter_map(|connection| std::future::ready(connection.ok()));
        let served = grpc::serve(
            clients,
            |connection| guarded(&service, config, connection),
            stop.clone(),
        );
        if let Some((listener, more)) = status_server {
            let state = self.status_state(config);
            let stopped = stop.clone().cancelled_owned();
            let incoming = self.tls.incoming(listener, Protocol::Http);
            tokio::spawn(status::serve(incoming, state, more, stopped));
        }
        let address = &addresses.clients;
        let status = &addresses.status;
        tracing::info!(store = self.record.store_id, address, status, "serving");
        let dispatcher = self.handler.dispatcher.clone();
        let engines = (self.data.log.clone(), self.data.rocks.clone());
        let changed = self.lifecycle.changed();
        let settings = self.settings.watch();
        let mut disk = DiskWatch::new(dispatcher, self.router.clone(), engines, settings, changed);
        // Check the disk before serving the first request.
        disk.check();
        let corruption = self.corruption_watch();
        let store = self.local_store();
        let renewal = Renewal {
            store: &store,
            address: &addresses.clients.clone(),
            metadata: &|| self.recovery.metadata().copy(),
            is_new: self.data.record.is_none(),
        };
        let pd_tasks = self.run_pd_tasks(config, addresses);
        let rate_max = config.store.background_rate.as_u64();
        let flow_control = flow_control::run(&self.handler.writes, &self.data.rocks, rate_max);
        // It evaluates commands, which must not delay the tasks below.
        let _admission = AbortOnDropHandle::new(tokio::spawn(self.handler.clone().run_admission()));
        let metadata = metadata_copy::run(&store, self.recovery.metadata(), &self.handler.access);
        tokio::select! {
            () = self.run_lookups() => Ok(()),
            () = self.fetch_commit_timestamps() => Ok(()),
            () = flow_control => Ok(()),
            () = self.handler.response_budget.close_slow_readers() => Ok(()),
            () = metadata => Ok(()),
            () = disk.run() => Ok(()),
            () = corruption.run() => Ok(()),
            () = served => Ok(()),
            refusal = renewal.run() => Err(refusal.into()),
            error = clearance::save_sequences(&store, &self.data.log) => {
                self.failure.report("the log sequence", &error);
                Ok(())
            }
            ended = pd_tasks => ended.map_err(NodeError::from),
            () = self.drained() => Ok(()),
        }
    }

    fn status_state(&self, config: &Config) -> status::StatusState {
        status::StatusState {
            store: StoreId(self.record.store_id),
            meters: self.meters.clone(),
            requests: self.handler.metrics.requests.clone(),
            feed: self.feed.clone(),
            kv: Arc::downgrade(&self.data.kv),
            dispatcher: Arc::downgrade(&self.handler.dispatcher),
            router: self.router.clone(),
            snapshot_progress: self.snapshot_progress.clone(),
            lifecycle: self.lifecycle.clone(),
            settings: self.settings.clone(),
            local_only: online_config::local_only(config),
            guard: config.cross_site_guard(),
            gate: self.handler.access.gate.clone(),
        }
    }

    /// Serves the groups of blind writes that wait for timestamps.
    async fn fetch_commit_timestamps(&self) {
        let Some(mut waiting) = self.waiting_groups.lock().take() else {
            return;
        };
        let waiting = futures::stream::poll_fn(|context| waiting.poll_recv(context));
        commit_timestamps::run(&self.local_store(), waiting).await;
    }

    /// Serves the requests that wait for a PD lookup.
    async fn run_lookups(&self) {
        let Some(mut waiting) = self.lookups.lock().take() else {
            return;
        };
        // `poll_recv` alone yields after tokio's budget, which would hide queued requests from a
        // failed lookup that rejects them all.
        let waiting = futures::stream::poll_fn(|context| match waiting.try_recv() {
            Ok(pending) => Poll::Ready(Some(pending)),
            Err(_) => waiting.poll_recv(context),
        });
        let store = &self.local_store();
        Lookups { store }.run(waiting).await;
    }

    /// Gets clients past foreign locks, and removes the keys of deleted keyspaces.
    pub(super) async fn run_tenant_tasks(&self, clients: &lock_resolver::Clients) {
        let blocked = self.blocked.lock().take();
        if let Some(blocked) = blocked {
            let store = &self.local_store();
            tokio::join!(
                foreign_locks::run(&self.handler, clients, blocked),
                purge::run(&self.handler, store, Timing::from_environment())
            );
        }
    }

    /// Runs closing rounds, deadlock reporting, GC and the lock resolver's polling.
    pub(super) async fn run_txn_tasks(&self, lock_resolver: mpsc::Sender<UnresolvedLock>) {
        let store = &self.local_store();
        let gc_state = &GcState::default();
        let resolve = |lock| {
            // The next scan finds a dropped lock again.
            let _ = lock_resolver.try_send(lock);
        };
        let rounds = Rounds {
            store,
            log: &self.data.log,
            gc_state,
        };
        let rounds = async {
            if let Err(error) = rounds.run().await {
                self.failure.report("the timestamp floor", &error);
            }
        };
        futures::future::join4(
            rounds,
            deadlock::run(store),
            gc::run(store, &resolve, gc_state),
            lock_resolver::poll_queues(
                store.dispatcher.clone(),
                store.kv.clone(),
                lock_resolver.clone(),
            ),
        )
        .await;
    }

    /// Completes when draining must end. After a failure, calls cannot finish, so their clients are
    /// released immediately.
    async fn drained(&self) {
        self.failure.stop.cancelled().await;
        if !self.failure.has_failed() {
            tokio::time::sleep(DRAIN_MAX).await;
        }
    }

    fn corruption_watch(&self) -> CorruptionWatch {
        CorruptionWatch {
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            metrics: self.handler.metrics.clone(),
            failure: self.failure.clone(),
        }
    }

    /// Registers, bootstraps and sends heartbeats. Runs until an error occurs or the workers are gone.
    async fn run_pd_tasks(
        &self,
        config: &Config,
        addresses: Addresses,
    ) -> Result<(), RegisterError> {
        let store = &self.local_store();
        let start_time = u32::try_from(clock::now().wall_ms / 1000).unwrap_or(u32::MAX);
        // The labels were validated at startup.
        let labels = labels::parse(&config.store.labels).unwrap_or_default();
        let description = release::tell(
            env!("CARGO_PKG_VERSION"),
            Store {
                id: self.record.store_id,
                address: addresses.clients,
                state: StoreState::Up as i32,
                node_state: NodeState::Serving as i32,
                status_address: addresses.status,
                start_timestamp: i64::from(start_time),
                labels,
                entry_bytes_max: config.region.entry_size.as_u64(),
                ..Default::default()
            },
        );
        // A copy of the directory would otherwise take the original's place in PD's list.
        clearance::granted(store).await;
        register::put_store(&self.pd, &self.record, description).await?;
        register::create_bootstrap_regions(store, &self.record).await?;
        self.lifecycle.set_registered();
        let monitor = MachineMonitor::new(Sources {
            dispatcher: self.handler.dispatcher.clone(),
            router: self.router.clone(),
            kv: self.data.kv.clone(),
            raft: self.data.log.engine().clone(),
            data_dir: config.store.data_dir.clone(),
            metrics: self.handler.metrics.clone(),
            start_time,
            settings: self.settings.watch(),
            lifecycle: self.lifecycle.clone(),
        });
        let Some(PdChannels { reports, splits }) = self.pd_channels.lock().take() else {
            return Ok(());
        };
        let split_task = Splits { store };
        let samples = &self.handler.metrics.requests.samples;
        tokio::select! {
            removed = store_heartbeat::run(store, monitor) => Err(removed),
            () = region_heartbeat::run(store, ReceiverStream::new(reports)) => Ok(()),
            () = split_task.run(ReceiverStream::new(splits)) => Ok(()),
            () = samples.log_slow_requests(&self.handler.access.gate) => Ok(()),
        }
    }
}
