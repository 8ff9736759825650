//! Which settings may change while the member runs.
//!
//! *Place*: [`crate::node`] makes [`Settings`]; [`crate::http`] shows and changes them.
//!
//! *Life of a change*: validated as at the start → an input of the member, like anything else that happens to it → in force,
//! and shown. Settings by which the cluster is led ([`is_shared`]) go to the leader first, whose entry brings them to all
//! members ([`follow`]): the next leader goes by them as well, and so does who was away.
//!
//! *Limits and failure*: a member whose inbox is full takes no settings: 503, and nothing has changed. So it is with shared ones
//! while there is no leader. As long as a member may run a release that does not know them, each keeps its own.
//!
//! *Next stop*: `yadkv_placement_core`'s `member::configure`.

use crate::config::Config;
use crate::handle::Handle;
use crate::service::Door;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status};
use yadkv_placement_core::Refusal as MemberRefusal;
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::yadkvpb::{ShareSettingsRequest, ShareSettingsResponse};
use yadkv_settings::changeable;
use yadkv_settings::live::{Changeable, LASTS, Live, Refusal, named};
use yadkv_settings::local::LocalOnly;
use yadkv_settings::written::Written;

/// The settings in force.
pub type Settings = Arc<Live<Config>>;

/// When a member is asked again that had too much to do.
const AGAIN: Duration = Duration::from_millis(100);

/// All that may: whatever only this member's own decisions go by. The others are for the next start:
///
/// - `pd.addr`, `pd.advertise_addr`, `pd.data_dir`: others know the member by them, and the old ones are in use;
/// - `pd.members`: the same on every member, and what the cluster was formed by;
/// - `pd.memory`: the engine is opened with it;
/// - `pd.open_pages`, `pd.redact`: who may change settings, and see keys, is not for him to say;
/// - `pd.allowed_hosts`: a request must not widen the check that admitted it;
/// - `bootstrap.*`: the first regions are written once.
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

/// How long a setting lasts that all members share.
const SHARED: &str = "on all placement drivers, until it is set again";
const MIXED: &str =
    "schedule.* and gc.* until they are set again, the others until the server starts anew";

/// Whether the cluster is led by it: then all members have the same. How much of its log a member keeps is its own affair.
pub fn is_shared(name: &str) -> bool {
    name.starts_with("schedule.") || name.starts_with("gc.")
}

/// What the page of a member that starts goes by.
pub fn page(config: &Config, door: &Door) -> (Settings, LocalOnly) {
    (settings(config, door.clone()), local_only(config))
}

/// The settings of a member that starts.
fn settings(config: &Config, door: Door) -> Settings {
    let validate = |config: &Config| config.validate().map_err(|error| error.to_string());
    let tell = move |config: Config,
                     names: Vec<String>|
          -> BoxFuture<'static, Result<&'static str, Refusal>> {
        let door = door.clone();
        Box::pin(async move {
            let lasts = share(&config, &names, &door).await?;
            configure(&door.handle, config).await?;
            Ok(lasts)
        })
    };
    let tell = Box::new(tell);
    Arc::new(Live::new(config.clone(), CHANGEABLE, validate, tell))
}

async fn configure(member: &Handle, config: Config) -> Result<(), Refusal> {
    let taken = member.configure(config.changeable()).await;
    taken.map_err(|refusal| match refusal {
        MemberRefusal::Invalid(reason) => Refusal::Range(reason),
        refusal => Refusal::Busy(refusal.to_string()),
    })
}

/// Brings those of the named settings to all members that they share; says how long the named ones last.
async fn share(config: &Config, names: &[String], door: &Door) -> Result<&'static str, Refusal> {
    let rows = named(config).map_err(|error| Refusal::Busy(error.to_string()))?;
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
        return Ok(LASTS);
    }
    let all = names.iter().all(|name| is_shared(name));
    let request = ShareSettingsRequest {
        header: Some(RequestHeader {
            cluster_id: door.handle.state().borrow().cluster_id,
            ..RequestHeader::default()
        }),
        settings,
    };
    let answer: Result<Response<ShareSettingsResponse>, Status> =
        door.unary(Request::new(request)).await;
    let answer = answer.map_err(|status| match status.code() {
        Code::InvalidArgument => Refusal::Range(status.message().to_owned()),
        _ => Refusal::Busy(status.message().to_owned()),
    })?;
    Ok(match (answer.into_inner().shared, all) {
        (false, _) => LASTS,
        (true, true) => SHARED,
        (true, false) => MIXED,
    })
}

/// Goes on with what is set for all members, now and whenever that changes, until the node stops.
pub async fn follow(settings: Settings, member: Handle, stop: CancellationToken) {
    let mut state = member.state();
    let mut known: Arc<[Setting]> = Arc::default();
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
            Ok(()) => known = shared,
            Err(refusal) => {
                tracing::warn!(%refusal, "shared settings are not in force yet");
                tokio::time::sleep(AGAIN).await;
            }
        }
    }
}

fn written(setting: &Setting) -> Option<Written> {
    let read = serde_json::from_str(&setting.value);
    let name = setting.name.clone();
    read.inspect_err(|error| tracing::warn!(%error, name, "a shared setting cannot be read"))
        .ok()
        .map(|value| Written { name, value })
}

/// Who may change them.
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
    use yadkv_settings::written::Written;

    /// The core takes each of them: else it would be shown as in force and change nothing.
    #[test]
    fn nobody_forgets_a_setting() {
        let rows = live::named(&Config::default()).unwrap();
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
            let written = Written::parse(&format!("{}={wanted}", setting.name)).unwrap();
            written.put(&mut table).unwrap();
            let mut other = Config::default();
            (setting.take)(&mut other, &table.try_into().unwrap());
            let unchanged = Config::default().changeable();
            assert_ne!(other.changeable(), unchanged, "{}", setting.name);
        }
    }
}
