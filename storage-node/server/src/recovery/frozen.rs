//! The servers of a frozen store, which answer only the recovery's coordinator, other stores' questions and health probes.

use super::RecoveryService;
use crate::config::Config;
use crate::grpc::guarded::Guarded;
use crate::grpc::messages::LargeMessageGate;
use crate::grpc::{self, Call};
use crate::standby::{self, duplicate};
use futures::StreamExt;
use std::future::ready;
use std::io;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Status;
use yadkv_access_server::Principal;
use yadkv_storage_core::recovery::FREEZE_TIMEOUT;
use yadkv_tls::{Connection, Protocol, Tls};

const WITNESS_PATH: &str = "/yadkvpb.Operations/Witness";
/// The time for sending the response to the thaw.
const DRAIN_MAX: Duration = Duration::from_millis(200);

#[derive(Clone)]
struct Service {
    recovery: RecoveryService,
    principal: Principal,
    gate: LargeMessageGate,
    notice: &'static str,
}

impl grpc::Service for Service {
    fn accept(&self, call: Call) -> Option<impl Future<Output = ()> + Send> {
        let is_witness = call.path() == WITNESS_PATH;
        if !is_witness && call.path() != RecoveryService::PATH {
            call.reject(Status::unavailable(self.notice));
            return None;
        }
        Some(call.unary(&self.gate, async move |message| {
            if is_witness {
                self.recovery.witness(message).await
            } else {
                self.recovery.serve(&self.principal, message).await
            }
        }))
    }
}

/// Serves until the store is thawed. The listeners stay open for the node that starts then.
pub async fn serve(
    recovery: &RecoveryService,
    config: &Config,
    (listener, status): (&TcpListener, Option<&TcpListener>),
    tls: &Tls,
) -> io::Result<()> {
    let notice = recovery.notice();
    tracing::warn!("{notice}");
    let thawed = &recovery.shared.restart;
    let _probes = standby::serve_beside(status, tls, notice)?;
    let connections = tls
        .incoming(duplicate(listener)?, Protocol::Grpc)
        .into_stream();
    let clients =
        connections.filter_map(|connection| ready(connection.ok().filter(|one| !one.is_of_peer())));
    let gate = LargeMessageGate::default();
    let service_for = |connection: &Connection| {
        let principal = Principal::of(&connection.caller());
        Guarded {
            service: Service {
                recovery: recovery.clone(),
                principal: principal.clone(),
                gate: gate.clone(),
                notice,
            },
            guard: config.cross_site_guard(),
            gate: recovery.gate().clone(),
            principal,
        }
    };
    let drained = async {
        thawed.cancelled().await;
        tokio::time::sleep(DRAIN_MAX).await;
    };
    tokio::select! {
        () = grpc::serve(clients, service_for, thawed.clone()) => Ok(()),
        () = drained => Ok(()),
        abandoned = thaw_when_abandoned(recovery, notice) => abandoned,
    }
}

/// Thaws the store if its coordinator has gone without leaving it a plan to execute.
async fn thaw_when_abandoned(
    RecoveryService { shared, .. }: &RecoveryService,
    notice: &str,
) -> io::Result<()> {
    loop {
        while tokio::time::timeout(FREEZE_TIMEOUT, shared.progress.notified())
            .await
            .is_ok()
        {}
        let _turn = shared.turn.acquire().await;
        let mut participant = shared.participant.lock();
        participant.thaw().map_err(io::Error::other)?;
        if participant.must_restart() {
            tracing::warn!("the recovery was abandoned, so the store serves again");
            shared.restart.cancel();
            return Ok(());
        }
        tracing::warn!("{notice}");
    }
}
