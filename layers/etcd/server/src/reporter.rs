//! Tells PD how the front is, for the console and `yadkv ctl doctor`, and learns the cluster's revoked certificates.
//!
//! A front serves without these reports, so that an outage of PD's leader does not stop it.

use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use yadkv_client::Client;
use yadkv_etcd_core::Front;
use yadkv_proto::yadkvpb::{FrontStatus, ReportFrontRequest, ReportFrontResponse};

const INTERVAL: Duration = Duration::from_secs(3);
/// PD refuses a report with much more text.
const OBSTACLE_BYTES_MAX: usize = 500;

/// The fingerprints of the certificates that the cluster refuses.
pub(crate) type Revoked = BTreeSet<String>;

pub(crate) struct Reporter {
    client: Client,
    front: Front,
    url: String,
    keyspace_id: Option<u32>,
    revoked: watch::Sender<Revoked>,
    has_failed: bool,
}

impl Reporter {
    pub(crate) fn new(client: Client, front: Front, url: String) -> Self {
        Self {
            client,
            front,
            url,
            keyspace_id: None,
            revoked: watch::Sender::default(),
            has_failed: false,
        }
    }

    pub(crate) fn revoked(&self) -> watch::Receiver<Revoked> {
        self.revoked.subscribe()
    }

    /// Reports until the future is dropped.
    pub(crate) async fn run(&mut self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.report(false).await;
        }
    }

    /// A failure is logged once, and leaves the last known revocations in force.
    pub(crate) async fn report(&mut self, is_stopping: bool) {
        match self.send(is_stopping).await {
            Ok(response) => {
                self.has_failed = false;
                let revoked = Revoked::from_iter(response.revoked_certificates);
                if *self.revoked.borrow() != revoked {
                    self.revoked.send_replace(revoked);
                }
            }
            Err(reason) if !self.has_failed => {
                self.has_failed = true;
                tracing::warn!(
                    reason,
                    "cannot report to PD, or learn of revoked certificates"
                );
            }
            // The first failure is logged, and an outage of PD would repeat it every few seconds.
            Err(_) => {}
        }
    }

    async fn send(&mut self, is_stopping: bool) -> Result<ReportFrontResponse, String> {
        let keyspace_id = match self.keyspace_id {
            Some(id) => id,
            None => self
                .front
                .keyspace_id()
                .await
                .map_err(|error| error.to_string())?,
        };
        self.keyspace_id = Some(keyspace_id);
        let status = self.status();
        let request = |header| {
            let request = ReportFrontRequest {
                header,
                keyspace_id,
                status: Some(status.clone()),
                is_stopping,
            };
            request.into()
        };
        let admin = self.client.admin();
        admin
            .ask("report", request)
            .await
            .map_err(|error| error.to_string())
    }

    fn status(&self) -> FrontStatus {
        let now = self.front.statistics();
        let mut obstacle = now.obstacle.unwrap_or_default();
        obstacle.truncate(obstacle.floor_char_boundary(OBSTACLE_BYTES_MAX));
        FrontStatus {
            url: self.url.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            leads: now.leads,
            has_leader: now.has_leader,
            obstacle,
            revision: now.revision,
            keys: now.keys as u64,
            watchers: now.watchers as u64,
            index_bytes: now.index_bytes as u64,
            index_bytes_max: now.index_bytes_max,
            value_bytes: now.value_bytes,
            value_bytes_max: now.value_bytes_max,
        }
    }
}
