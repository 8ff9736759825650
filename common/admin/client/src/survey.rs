//! Asks a server for the facts from which its health is judged. `yadkv ctl doctor` and the console both do this.

use crate::request::send;
use bytes::Bytes;
use hyper::{Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::time::{Duration, SystemTime};
use yadkv_admin_api::server::System;
use yadkv_admin_api::store::{Store, StoreInfo, StoreState};
use yadkv_doctor::facts::{FailedRequest, ServerFacts};
use yadkv_tls::{Tls, error_text};

const RESPONSE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Member,
    Store,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub kind: Kind,
    pub id: u64,
    /// The server's HTTP address, or the reason why it has none.
    pub address: Result<String, String>,
}

impl Server {
    /// Returns a name such as `store 4` or `pd 1`.
    pub fn name(&self) -> String {
        match self.kind {
            Kind::Member => format!("pd {}", self.id),
            Kind::Store => format!("store {}", self.id),
        }
    }
}

/// Returns the stores that have not been removed, by id.
pub fn of_stores(shown: &[StoreInfo]) -> Vec<Server> {
    let here = shown
        .iter()
        .map(|shown| &shown.store)
        .filter(|store| store.state_name != StoreState::Tombstone);
    let server = |store: &Store| Server {
        kind: Kind::Store,
        id: store.id,
        address: match store.status_address.as_str() {
            "" => Err("it has no status address: set store.status_addr".into()),
            address => Ok(address.to_owned()),
        },
    };
    let mut stores: Vec<_> = here.map(server).collect();
    stores.sort_by_key(|server| server.id);
    stores
}

/// Returns a response, or adds its request to `failed`.
pub fn record_failure<T>(
    path: &'static str,
    response: Result<T, impl Display>,
    failed: &mut Vec<FailedRequest>,
) -> Option<T> {
    match response {
        Ok(response) => Some(response),
        Err(error) => {
            let reason = error.to_string();
            failed.push(FailedRequest { path, reason });
            None
        }
    }
}

async fn get(
    tls: &Tls,
    server: &Server,
    path: &str,
    timeout: Duration,
) -> Result<Response<Bytes>, String> {
    let address = server.address.clone()?;
    let request = Request::get(path).body(Bytes::new());
    let request = request.map_err(|error| error.to_string())?;
    let sent = send(tls, &address, request, RESPONSE_BYTES_MAX);
    match tokio::time::timeout(timeout, sent).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(format!("{address}: {}", error_text::cause(&*error))),
        Err(_) => Err(format!("{address} did not respond within {timeout:?}")),
    }
}

fn text(response: &Response<Bytes>) -> String {
    String::from_utf8_lossy(response.body())
        .trim_end()
        .to_owned()
}

fn parse<T: DeserializeOwned>(response: Result<Response<Bytes>, String>) -> Result<T, String> {
    let response = response?;
    match response.status() {
        StatusCode::OK => {
            serde_json::from_slice(response.body()).map_err(|error| error.to_string())
        }
        StatusCode::NOT_FOUND => Err("it does not serve that route".into()),
        _ => Err(text(&response)),
    }
}

/// Returns the reason with which a server has responded that it is unavailable.
fn unavailability(response: &Result<Response<Bytes>, String>) -> Option<String> {
    let response = response.as_ref().ok()?;
    (response.status() == StatusCode::SERVICE_UNAVAILABLE).then(|| text(response))
}

fn now_ms() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed();
    now.map_or(0, |time| time.as_millis() as i64)
}

/// Returns within twice the timeout, and within one if the server is silent.
pub async fn ask(tls: &Tls, server: &Server, timeout: Duration) -> ServerFacts {
    let get = |path| get(tls, server, path, timeout);
    let before = now_ms();
    let response = get("/system").await;
    let after = now_ms();
    let mut facts = ServerFacts {
        name: server.name(),
        is_store: server.kind == Kind::Store,
        unready: unavailability(&response),
        system: parse::<System>(response),
        problems: Default::default(),
        certificates: None,
        clock: None,
        failed: Vec::new(),
    };
    // A server that is down is reported as such, and would only cost another timeout.
    let Ok(system) = &facts.system else {
        return facts;
    };
    if let Ok(wall_ms) = i64::try_from(system.wall_ms) {
        facts.clock = Some((
            wall_ms.saturating_sub(after),
            wall_ms.saturating_sub(before),
        ));
    }
    let (certificates, problems, ready) =
        tokio::join!(get("/certificates"), get("/problems"), get("/ready"));
    facts.certificates = record_failure("/certificates", parse(certificates), &mut facts.failed);
    facts.problems =
        record_failure("/problems", parse(problems), &mut facts.failed).unwrap_or_default();
    facts.unready = unavailability(&ready);
    facts
}
