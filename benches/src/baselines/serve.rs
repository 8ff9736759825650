//! `yadkv-bench --serve NAME`: runs a baseline service in its own process, so that its CPU time is
//! separate from the load generator's.
//!
//! The service prints its first address on one line and runs until standard input closes.

use super::{echo, null};
use std::io::{Read, Write};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use yadkv_cli::bench::Service;

/// Returns the service's value of `--serve`.
pub(crate) fn name(service: Service) -> &'static str {
    match service {
        Service::Echo => echo::NAME,
        Service::Null => null::NAME,
    }
}

/// Serves until standard input ends.
pub(crate) async fn run(service: Service) -> std::io::Result<()> {
    let mut listeners = Vec::new();
    for _ in 0..addresses(service) {
        listeners.push(TcpListener::bind("127.0.0.1:0").await?);
    }
    let addresses: std::io::Result<Vec<String>> = listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()))
        .collect();
    let addresses = addresses?;
    let mut output = std::io::stdout();
    writeln!(output, "{}", addresses[0])?;
    output.flush()?;
    let all = null::NullCluster::new(addresses);
    let served = listeners.into_iter().map(|listener| {
        let services = match service {
            Service::Echo => echo::services(),
            Service::Null => null::services(all.clone()),
        };
        services.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)))
    });
    let end = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    tokio::select! {
        served = futures::future::try_join_all(served) => {
            served.map(drop).map_err(std::io::Error::other)
        }
        // A read error also counts as the end of the input.
        _ = end => Ok(()),
    }
}

fn addresses(service: Service) -> usize {
    match service {
        Service::Echo => 1,
        Service::Null => null::STORES,
    }
}
