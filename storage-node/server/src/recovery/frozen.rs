//! The servers of a frozen store, which answer only the recovery's coordinator and health probes.

use super::Recovery;
use crate::config::Config;
use crate::grpc::guarded::Guarded;
use crate::grpc::messages::LargeMessageGate;
use crate::grpc::{self, Call};
use axum::http::StatusCode;
use axum::routing::get;
use futures::StreamExt;
use std::future::ready;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Status;
use yadkv_access_server::Principal;
use yadkv_storage_core::recovery::FREEZE_TIMEOUT;
use yadkv_tls::{Connection, Protocol, Tls};

const NOTICE: &str =
    "the store is frozen until `yadkv ctl recover` or `yadkv pd --recover` has finished";
/// The time for sending the response to the thaw.
const DRAIN_MAX: Duration = Duration::from_millis(200);

#[derive(Clone)]
struct Service {
    recovery: Recovery,
    principal: Principal,
    gate: LargeMessageGate,
}

impl grpc::Service for Service {
    fn accept(&self, call: Call) -> Option<impl Future<Output = ()> + Send> {
        if call.path() == Recovery::PATH {
            return Some(call.unary(&self.gate, |message| {
                self.recovery.serve(&self.principal, message)
            }));
        }
        call.reject(Status::unavailable(NOTICE));
        None
    }
}

/// Serves until the store is thawed. The listeners stay open for the node that starts then.
pub async fn serve(
    recovery: &Recovery,
    config: &Config,
    (listener, status): (&TcpListener, Option<&TcpListener>),
    tls: &Tls,
) -> io::Result<()> {
    tracing::warn!("{NOTICE}");
    let thawed = &recovery.shared.restart;
    if let Some(status) = status {
        let probes = axum::Router::new()
            .route("/live", get(async || "ok\n"))
            .route("/health", get(async || "ok\n"))
            .fallback(async || (StatusCode::SERVICE_UNAVAILABLE, NOTICE));
        let served = axum::serve(tls.incoming(duplicate(status)?, Protocol::Http), probes);
        tokio::spawn(
            served
                .with_graceful_shutdown(thawed.clone().cancelled_owned())
                .into_future(),
        );
    }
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
        abandoned = thaw_when_abandoned(recovery) => abandoned,
    }
}

/// Thaws the store if its coordinator has gone without leaving it a plan to execute.
async fn thaw_when_abandoned(Recovery { shared, .. }: &Recovery) -> io::Result<()> {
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
        tracing::warn!("{NOTICE}");
    }
}

fn duplicate(listener: &TcpListener) -> io::Result<TcpListener> {
    TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}
