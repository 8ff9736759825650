//! `GET /pd/api/v1/findings`: the checks of `yadkv ctl doctor`, which PD runs for a browser.
//!
//! The response is `{findings: [{check, level, message, advice, runbook, server, is_problem}]}`. The leader asks every
//! server. A member that reaches no leader asks the members itself, because an outage is when the findings are needed.

use super::Http;
use axum::Json;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use yadkv_admin_client::survey::{self, Kind, Server};
use yadkv_doctor::checks;
use yadkv_doctor::facts::{ClusterFacts, Facts, ServerFacts};
use yadkv_doctor::finding::Finding;
use yadkv_util::host_and_port;

/// The timeout of a request to one server.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of servers that are asked at a time.
const CONCURRENCY: usize = 128;
/// All browsers share a survey for this long, and for [`TTL_PER_SERVER`] more, which bounds the rate of connections.
const TTL: Duration = Duration::from_secs(1);
const TTL_PER_SERVER: Duration = Duration::from_millis(20);

#[derive(Clone, Default)]
pub(crate) struct SurveyCache(Arc<Mutex<Option<Survey>>>);

struct Survey {
    expires: Instant,
    servers: Vec<Server>,
    facts: Vec<ServerFacts>,
}

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let as_leader = || async {
        let snapshot = http.snapshot().await?;
        Ok(respond(http.findings(Ok(snapshot.facts.clone())).await))
    };
    let request = (Method::GET, uri, Bytes::new());
    let reason = match http.serve_or_forward(&headers, request, as_leader).await {
        Ok(response) if response.status() == StatusCode::OK => return response,
        Ok(response) => format!("asking PD's leader has failed with {}", response.status()),
        Err(_) if http.dispatcher.handle.state().borrow().leader.is_none() => {
            "PD has no leader".into()
        }
        Err(error) => error.to_string(),
    };
    respond(http.findings(Err(reason)).await)
}

fn respond(findings: Vec<Finding>) -> Response {
    let show = |finding: &Finding| {
        let mut shown = json!(finding);
        shown["is_problem"] = finding.is_problem().into();
        shown
    };
    Json(json!({ "findings": Vec::from_iter(findings.iter().map(show)) })).into_response()
}

impl Http {
    pub(super) async fn findings(&self, cluster: Result<ClusterFacts, String>) -> Vec<Finding> {
        let members = self.dispatcher.handle.members();
        let mut servers = Vec::from_iter(members.iter().map(|member| Server {
            kind: Kind::Member,
            id: member.id.0,
            // Only this address has to be reachable from the other members.
            address: Ok(host_and_port(&member.peer_url).to_owned()),
        }));
        if let Ok(cluster) = &cluster {
            servers.extend(survey::of_stores(&cluster.stores));
        }
        let servers = self.survey(servers).await;
        checks::all(&Facts { cluster, servers })
    }

    async fn survey(&self, servers: Vec<Server>) -> Vec<ServerFacts> {
        let mut cached = self.survey.0.lock().await;
        if let Some(survey) = &*cached
            && survey.servers == servers
            && Instant::now() < survey.expires
        {
            return survey.facts.clone();
        }
        let tls = self.dispatcher.forwarder.tls();
        let asked = Vec::from_iter(
            servers
                .iter()
                .map(|server| survey::ask(tls, server, TIMEOUT)),
        );
        let facts: Vec<_> = stream::iter(asked).buffered(CONCURRENCY).collect().await;
        *cached = Some(Survey {
            expires: Instant::now() + TTL + TTL_PER_SERVER * servers.len() as u32,
            servers,
            facts: facts.clone(),
        });
        facts
    }
}
