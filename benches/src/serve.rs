//! `yadkv bench --serve NAME`: runs a baseline service in its own process, so that its CPU time is
//! separate from the load generator's.
//!
//! The service prints its first address on one line and runs until standard input closes.

use crate::targets::{echo, null};
use std::io::{Read, Write};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;

/// The values of `--serve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The gRPC echo service.
    Echo,
    /// A no-op cluster.
    Null,
}

impl Service {
    pub const ALL: [Self; 2] = [Self::Echo, Self::Null];

    pub fn name(self) -> &'static str {
        match self {
            Self::Echo => echo::NAME,
            Self::Null => null::NAME,
        }
    }

    /// Serves until standard input ends.
    pub async fn run(self) -> std::io::Result<()> {
        let mut listeners = Vec::new();
        for _ in 0..self.addresses() {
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
            let services = match self {
                Self::Echo => echo::services(),
                Self::Null => null::services(all.clone()),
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

    fn addresses(self) -> usize {
        match self {
            Self::Echo => 1,
            Self::Null => null::STORES,
        }
    }
}
