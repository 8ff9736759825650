//! Online configuration changes.
//!
//! A change is validated as at startup and delivered to the core as an input. Cluster-wide settings
//! ([`is_shared`]) are first replicated through the leader, and every member applies them
//! ([`follow`]), including one that was down.
//!
//! A change fails with status 503 if the inbox is full, or if it is cluster-wide and there is no
//! leader.

use crate::config::Config;
use crate::handle::Handle;
use crate::service::LeaderDispatcher;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status};
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_placement_core::RequestError;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::yadkvpb::{ShareSettingsRequest, ShareSettingsResponse};
use yadkv_settings::changeable;
use yadkv_settings::live::{ChangeError, Changeable, Live, UNTIL_RESTART, flatten};
use yadkv_settings::parse::Assignment;

/// The effective settings.
pub type Settings = Arc<Live<Config>>;

/// The settings that can change online. The others need a restart:
///
/// - `pd.addr`, `pd.advertise_addr`, `pd.data_dir`: they identify the member and are in use;
/// - `pd.members`: it must match the list that formed the cluster;
/// - `pd.memory`: the engine is opened with it;
/// - `pd.open_pages`, `pd.redact`: a caller must not grant itself access to settings or keys;
/// - `pd.allowed_hosts`: a request must not widen the check that admitted it;
/// - `bootstrap.*`: the initial regions are created once.
pub static CHANGEABLE: &[Changeable<Config>] = changeable![
    gc.life,
    log.chunk_bytes,
    log.keep_bytes,
    log.keep_entries,
    schedule.balance_data,
    schedule.balance_leaders,
    schedule.balance_load,
    schedule.check_replicas,
    schedule.interval,
    schedule.keep_borders,
    schedule.levels,
    schedule.merge_pause,
    schedule.merge_regions,
    schedule.operator_timeout,
    schedule.operators_per_store_max,
    schedule.replicas,
    schedule.snapshots_per_store_max,
    schedule.store_dead_time,
    schedule.store_disconnect_time,
];

/// Descriptions of how long a change lasts.
const SHARED: &str = "on all placement drivers, until it is set again";
const MIXED: &str =
    "schedule.* and gc.* until they are set again, the others until the server restarts";

/// Returns whether a setting is cluster-wide. Log retention is per member.
pub fn is_shared(name: &str) -> bool {
    name.starts_with("schedule.") || name.starts_with("gc.")
}

/// Creates the state and access rule of the `/config` endpoint.
pub fn endpoint_state(config: &Config, dispatcher: &LeaderDispatcher) -> (Settings, LocalOnly) {
    (settings(config, dispatcher.clone()), local_only(config))
}

fn settings(config: &Config, dispatcher: LeaderDispatcher) -> Settings {
    let validate = |config: &Config| config.validate().map_err(|error| error.to_string());
    let tell = move |config: Config,
                     names: Vec<String>|
          -> BoxFuture<'static, Result<&'static str, ChangeError>> {
        let dispatcher = dispatcher.clone();
        Box::pin(async move {
            let lasts = share(&config, &names, &dispatcher).await?;
            configure(&dispatcher.handle, config).await?;
            Ok(lasts)
        })
    };
    let tell = Box::new(tell);
    Arc::new(Live::new(config.clone(), CHANGEABLE, validate, tell))
}

async fn configure(member: &Handle, config: Config) -> Result<(), ChangeError> {
    let taken = member.configure(config.online()).await;
    taken.map_err(|error| match error {
        RequestError::Invalid(reason) => ChangeError::Range(reason),
        error => ChangeError::Busy(error.to_string()),
    })
}

/// Replicates the cluster-wide settings among `names`, and describes how long the change lasts.
async fn share(
    config: &Config,
    names: &[String],
    dispatcher: &LeaderDispatcher,
) -> Result<&'static str, ChangeError> {
    let rows = flatten(config).map_err(|error| ChangeError::Busy(error.to_string()))?;
    let wanted = rows
        .into_iter()
        .filter(|(name, _)| is_shared(name) && names.contains(name));
    let settings: Vec<_> = wanted
        .map(|(name, value)| Setting {
            name,
            value: value.to_string(),
        })
        .collect();
    if settings.is_empty() {
        return Ok(UNTIL_RESTART);
    }
    let all = names.iter().all(|name| is_shared(name));
    let request = ShareSettingsRequest {
        header: Some(RequestHeader {
            cluster_id: dispatcher.handle.state().borrow().cluster_id,
            ..RequestHeader::default()
        }),
        settings,
    };
    let response: Result<Response<ShareSettingsResponse>, Status> =
        dispatcher.unary(Request::new(request)).await;
    response.map_err(|status| match status.code() {
        Code::InvalidArgument => ChangeError::Range(status.message().to_owned()),
        _ => ChangeError::Busy(status.message().to_owned()),
    })?;
    Ok(if all { SHARED } else { MIXED })
}

/// Applies the cluster-wide settings whenever they change, until the server stops.
pub async fn follow(settings: Settings, member: Handle, stop: CancellationToken) {
    let mut state = member.state();
    let mut known: Arc<[Setting]> = Arc::default();
    let mut backoff = Backoff::USUAL;
    loop {
        let changed = state.wait_for(|state| state.settings != known);
        let shared = tokio::select! {
            changed = changed => changed.map(|state| state.settings.clone()),
            () = stop.cancelled() => return,
        };
        let Ok(shared) = shared else { return };
        let written: Vec<_> = shared.iter().filter_map(written).collect();
        let followed = settings.follow(&written, is_shared, |config| configure(&member, config));
        match followed.await {
            Ok(()) => {
                known = shared;
                backoff.reset();
            }
            Err(error) => {
                tracing::warn!(%error, "cluster-wide settings are not effective yet");
                tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
            }
        }
    }
}

fn written(setting: &Setting) -> Option<Assignment> {
    let read = serde_json::from_str(&setting.value);
    let name = setting.name.clone();
    read.inspect_err(|error| tracing::warn!(%error, name, "cannot parse a cluster-wide setting"))
        .ok()
        .map(|value| Assignment { name, value })
}

/// Returns the access rule for privileged endpoints.
pub fn local_only(config: &Config) -> LocalOnly {
    LocalOnly {
        open: config.pd.open_pages,
        setting: "pd.open_pages",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_settings::live;
    use yadkv_settings::parse::Assignment;

    /// A setting that does not reach the core would appear effective but do nothing.
    #[test]
    fn every_online_setting_reaches_the_core() {
        let rows = live::flatten(&Config::default()).unwrap();
        for setting in CHANGEABLE {
            let (_, value) = rows.iter().find(|(name, _)| name == setting.name).unwrap();
            let wanted = match (value.as_str(), value.as_bool()) {
                (Some(text), _) if text.ends_with("iB") => "48KiB",
                (Some(_), _) => "11m",
                (_, Some(true)) => "false",
                _ if value.is_array() => "[\"zone\"]",
                _ => "5",
            };
            let mut table = toml::Table::new();
            let written = Assignment::parse(&format!("{}={wanted}", setting.name)).unwrap();
            written.put(&mut table).unwrap();
            let mut other = Config::default();
            (setting.take)(&mut other, &table.try_into().unwrap());
            let unchanged = Config::default().online();
            assert_ne!(other.online(), unchanged, "{}", setting.name);
        }
    }
}
