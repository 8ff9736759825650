//! A node's async tasks: the servers, PD communication, and disk, corruption and lock monitoring.

use super::{Conversations, Node, NodeError};
use crate::addresses::Addresses;
use crate::config::Config;
use crate::damage::DamageWatch;
use crate::disk::DiskWatch;
use crate::grpc::guarded::Guarded;
use crate::grpc::messages::{Room, SMALL_BYTES};
use crate::pd::heartbeat::Heartbeat;
use crate::pd::questions::Questions;
use crate::pd::regions::RegionHeartbeats;
use crate::pd::register::RegisterError;
use crate::pd::splits::Splits;
use crate::pd::{garbage, register, waits};
use crate::service::destroy::Destroyer;
use crate::service::tikv::Service;
use crate::transport::arriving::Arriving;
use crate::transport::incoming::Incoming;
use crate::transport::peers::Peers;
use crate::transport::slots::Slots;
use crate::{clock, grpc, labels, lock_resolver, online, status};
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::metapb::{NodeState, Store, StoreState};
use yadkv_proto::release;
use yadkv_proto::tikvpb::tikv_server::SERVICE_NAME;
use yadkv_proto::yadkvpb::transport_server::TransportServer;
use yadkv_storage_core::txn::met::Unsettled;
use yadkv_tls::Speaks;

/// The time for calls in flight to finish on shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(5);

impl Node {
    fn peers(&self) -> Peers {
        Peers {
            cluster: ClusterId(self.record.cluster_id),
            router: self.router.clone(),
            worker: self.only_worker.clone(),
            stop: self.failure.stop.clone(),
        }
    }

    fn incoming(&self) -> Incoming {
        let cluster = ClusterId(self.record.cluster_id);
        Incoming {
            arriving: Arriving {
                cluster,
                front: self.door.front.clone(),
                intake: self.data.intake.clone(),
                router: self.router.clone(),
                room: Slots::new(self.settings.watch()),
                regions: Arc::default(),
                metrics: self.door.metrics.clone(),
            },
            stop: self.failure.stop.clone(),
        }
    }

    async fn service(&self) -> Service {
        let (health, health_service) = tonic_health::server::health_reporter();
        let serving = ServingStatus::Serving;
        health.set_service_status(SERVICE_NAME, serving).await;
        let snapshots = TransportServer::new(self.incoming());
        let snapshots = snapshots.max_decoding_message_size(SMALL_BYTES);
        Service {
            door: self.door.clone(),
            destroyer: Destroyer::new(self.door.clone(), self.stores.clone(), self.tls.clone()),
            room: Room::default(),
            others: Routes::new(health_service).add_service(snapshots).prepare(),
        }
    }

    pub(super) async fn serve(
        &self,
        config: &Config,
        listener: TcpListener,
        status_page: Option<(TcpListener, axum::Router)>,
    ) -> Result<(), NodeError> {
        let bound = listener
            .local_addr()
            .map_err(|error| NodeError::Serve(error.to_string()))?;
        let status = status_page.as_ref();
        let status = status
            .map(|(listener, _)| listener.local_addr())
            .transpose();
        let status = status.map_err(|error| NodeError::Serve(error.to_string()))?;
        let addresses = Addresses::of(config, bound, status).map_err(NodeError::Address)?;
        let service = self.service().await;
        let stop = self.failure.stop.clone();
        let connections = self.tls.incoming(listener, Speaks::Grpc).into_stream();
        let of_clients = self.peers().take_out(connections);
        let of_clients = of_clients.filter_map(|connection| std::future::ready(connection.ok()));
        let service = Guarded::new(service, config.cross_site_guard());
        let served = grpc::serve(of_clients, service, stop.clone());
        if let Some((listener, more)) = status_page {
            let pages = self.pages(config);
            let stopped = stop.clone().cancelled_owned();
            let incoming = self.tls.incoming(listener, Speaks::Pages);
            tokio::spawn(status::serve(incoming, pages, more, stopped));
        }
        let (address, status) = (&addresses.clients, &addresses.status);
        tracing::info!(store = self.record.store_id, address, status, "serving");
        let front = self.door.front.clone();
        let log = self.data.log.clone();
        let changed = self.life.changed();
        let settings = self.settings.watch();
        let mut disk = DiskWatch::new(front, self.router.clone(), log, settings, changed);
        // Check the disk before serving the first request.
        disk.look();
        let damage = self.damage_watch();
        let companions = self.accompany(config, addresses);
        tokio::select! {
            () = self.ask() => Ok(()),
            () = disk.run() => Ok(()),
            () = damage.run() => Ok(()),
            () = served => Ok(()),
            ended = companions => ended.map_err(NodeError::from),
            () = self.drained() => Ok(()),
        }
    }

    fn pages(&self, config: &Config) -> status::Pages {
        status::Pages {
            store: StoreId(self.record.store_id),
            meters: self.meters.clone(),
            router: self.router.clone(),
            under_way: self.under_way.clone(),
            life: self.life.clone(),
            settings: self.settings.clone(),
            local_only: online::local_only(config),
            guard: config.cross_site_guard(),
        }
    }

    /// Serves the requests that wait for a PD lookup.
    async fn ask(&self) {
        let waiting = self.questioned.lock().take();
        let questions = waiting.map(|waiting| Questions {
            pd: &self.pd,
            cluster: ClusterId(self.record.cluster_id),
            door: self.door.clone(),
            waiting,
        });
        if let Some(questions) = questions {
            questions.run().await;
        }
    }

    /// Runs deadlock reporting, GC and the lock resolver's polling.
    pub(super) async fn look_after_locks(&self, settler: mpsc::Sender<Unsettled>) {
        let (front, cluster) = (&self.door.front, ClusterId(self.record.cluster_id));
        let settings = self.settings.watch();
        futures::future::join3(
            waits::run(&self.pd, cluster, front.clone()),
            garbage::run(&self.pd, cluster, (&self.door, settings), settler.clone()),
            lock_resolver::run(front.clone(), self.door.kv.clone(), settler),
        )
        .await;
    }

    /// Completes when draining must end. After a failure, calls cannot finish, so their clients are
    /// released immediately.
    async fn drained(&self) {
        self.failure.stop.cancelled().await;
        if !self.failure.is_known() {
            tokio::time::sleep(DRAIN_MAX).await;
        }
    }

    fn damage_watch(&self) -> DamageWatch {
        DamageWatch {
            kv: self.data.kv.clone(),
            router: self.router.clone(),
            metrics: self.door.metrics.clone(),
            failure: self.failure.clone(),
        }
    }

    /// Registers, bootstraps and sends heartbeats. Runs until an error occurs.
    async fn accompany(&self, config: &Config, addresses: Addresses) -> Result<(), RegisterError> {
        let (cluster, store) = (
            ClusterId(self.record.cluster_id),
            StoreId(self.record.store_id),
        );
        let start_time = u32::try_from(clock::now().wall_ms / 1000).unwrap_or(u32::MAX);
        // The labels were validated at startup.
        let labels = labels::parse(&config.store.labels).unwrap_or_default();
        let description = release::tell(
            env!("CARGO_PKG_VERSION"),
            Store {
                id: store.0,
                address: addresses.clients,
                state: StoreState::Up as i32,
                node_state: NodeState::Serving as i32,
                status_address: addresses.status,
                start_timestamp: i64::from(start_time),
                labels,
                ..Default::default()
            },
        );
        register::put_store(&self.pd, &self.record, description).await?;
        register::create_first_regions(&self.pd, &*self.data.kv, &self.record, &self.router)
            .await?;
        self.life.registered();
        let heartbeat = Heartbeat {
            pd: self.pd.clone(),
            cluster,
            store,
            front: self.door.front.clone(),
            router: self.router.clone(),
            kv: self.data.kv.clone(),
            raft: self.data.log.engine().clone(),
            data_dir: config.store.data_dir.clone(),
            metrics: self.door.metrics.clone(),
            start_time,
            settings: self.settings.watch(),
            life: self.life.clone(),
        };
        let Some(Conversations { reports, splits }) = self.conversations.lock().take() else {
            return Ok(());
        };
        let regions = RegionHeartbeats {
            pd: self.pd.clone(),
            cluster,
            store,
            reports,
            router: self.router.clone(),
        };
        let splits = Splits {
            pd: self.pd.clone(),
            cluster,
            store,
            jobs: splits,
            router: self.router.clone(),
        };
        tokio::select! {
            removed = heartbeat.run() => Err(removed),
            _ = futures::future::join(regions.run(), splits.run()) => Ok(()),
        }
    }
}
