//! Tells PD how the front is, for the console and `yadkv ctl doctor`, and learns the cluster's access policy.
//!
//! A front needs one report to start. It then serves without them, so that an outage of PD's leader does not stop it.

use crate::cluster_policy::ClusterPolicy;
use crate::refusals::Refusals;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use yadkv_client::Client;
use yadkv_etcd_core::Front;
use yadkv_proto::yadkvpb::{FrontStatus, ReportFrontRequest, ReportFrontResponse};

const INTERVAL: Duration = Duration::from_secs(3);
/// PD refuses a report with much more text.
const OBSTACLE_BYTES_MAX: usize = 500;

pub(crate) struct Reporter {
    client: Client,
    front: Front,
    url: String,
    is_insecure: bool,
    pub(crate) refusals: Arc<Refusals>,
    keyspace_id: Option<u32>,
    has_failed: bool,
}

impl Reporter {
    pub(crate) fn new(client: Client, front: Front, url: String, is_insecure: bool) -> Self {
        Self {
            client,
            front,
            url,
            is_insecure,
            refusals: Arc::default(),
            keyspace_id: None,
            has_failed: false,
        }
    }

    /// Waits for the cluster's policy, as the front waits for its log.
    pub(crate) async fn first_policy(&mut self) -> ClusterPolicy {
        loop {
            if let Some(policy) = self.report(false).await {
                return policy;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Reports until the future is dropped. A failure leaves the last known policy in force.
    pub(crate) async fn run(&mut self, known: &watch::Sender<ClusterPolicy>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Some(policy) = self.report(false).await
                && *known.borrow() != policy
            {
                known.send_replace(policy);
            }
        }
    }

    pub(crate) async fn report(&mut self, is_stopping: bool) -> Option<ClusterPolicy> {
        let result = self.send(is_stopping).await;
        // Only the first failure is logged, because an outage of PD would repeat it every few seconds.
        if let Err(reason) = &result
            && !self.has_failed
        {
            tracing::warn!(reason, "cannot report to PD, or learn its access policy");
        }
        self.has_failed = result.is_err();
        result.ok().map(ClusterPolicy::of)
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
                wants_mark: true,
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
            is_insecure: self.is_insecure,
            refusals: self.refusals.all(),
            held_back: yadkv_access_server::held_back::report(),
        }
    }
}
