//! Online configuration changes.
//!
//! The status server validates a change as at startup, and publishes it on a watch channel. Workers
//! apply it on their next tick, and other tasks on their next use.

use crate::config::Config;
use futures::future::BoxFuture;
use std::sync::Arc;
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_settings::changeable;
use yadkv_settings::live::{ChangeError, Changeable, Live, UNTIL_RESTART};

/// The effective settings.
pub type Settings = Arc<Live<Config>>;

/// The settings that can change online. The others need a restart:
///
/// - Addresses, `store.data_dir`, `store.pd`, `store.labels`: they identify the store and are in
///   use.
/// - `store.memory`: it is divided at startup, and not every cache and queue can be resized.
/// - `store.workers`, `store.*_threads`, `store.inbox`: regions are sharded by worker count, and
///   threads and inboxes are created once.
/// - `backup.destinations`: a request must not direct the store to another path or host.
/// - `backup.tasks`: its threads are created once.
/// - `store.batch_threads`: the scheduling policy is set once.
/// - `region.entry_size`: followers drop larger entries, so all stores must raise it before any
///   leader uses it.
/// - `region.stale_max`: the read path uses the settings from startup.
/// - `region.tick`: leases and elections on all stores depend on it.
/// - `store.allowed_hosts`, `store.open_pages`: a request must not widen the checks that admitted
///   it.
pub static CHANGEABLE: &[Changeable<Config>] = changeable![
    backup.rate,
    backup.retry_time,
    region.check_interval,
    region.heartbeat_interval,
    region.lag_entries,
    region.lag_size,
    region.log_entries,
    region.log_size,
    region.pack_size,
    region.park_time,
    region.parked_max,
    region.queue_size,
    region.rest_after,
    region.split_keys,
    region.split_size,
    store.heartbeat_interval,
    store.log_size,
    store.snapshot_rate,
    store.snapshots,
];

/// Creates the effective settings at startup.
pub fn settings(config: &Config) -> Settings {
    let validate = |config: &Config| config.validate().map_err(|error| error.to_string());
    let on_change = Box::new(
        |_: Config, _| -> BoxFuture<'static, Result<&'static str, ChangeError>> {
            // Nothing to do here: consumers watch the settings.
            Box::pin(async { Ok(UNTIL_RESTART) })
        },
    );
    Arc::new(Live::new(config.clone(), CHANGEABLE, validate, on_change))
}

/// Returns the access rule for changing settings.
pub fn local_only(config: &Config) -> LocalOnly {
    LocalOnly {
        open: config.store.open_pages,
        setting: "store.open_pages",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_settings::parse::Assignment;

    async fn change(settings: &Settings, wanted: &[&str]) -> Result<(), String> {
        let written = wanted.iter().map(|text| Assignment::parse(text).unwrap());
        let written: Vec<_> = written.collect();
        let changed = settings.change(&written).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn change_is_validated_as_at_startup() {
        let settings = settings(&Config::default());
        let watch = settings.watch();
        let before = watch.borrow().core();
        for (wanted, reason) in [
            (
                &["region.split_size=1KiB"][..],
                "region.split_size = 1024 is not allowed: use 16KiB to 64GiB",
            ),
            (
                &["region.split_size=1MiB", "region.lag_size=1MiB"],
                "region.lag_size = 1048576 is not allowed: use at least region.log_size",
            ),
            (
                &["region.tick=90ms"],
                "region.tick = 90ms cannot be set while the server runs",
            ),
            (
                &["store.memory=2GiB"],
                "store.memory = 2GiB cannot be set while the server runs",
            ),
            (&["store.snapshots=0"], "store.snapshots = 0 is not allowed"),
            (
                &["region.park_time=long"],
                "region.park_time = long is not allowed",
            ),
        ] {
            let error = change(&settings, wanted).await.unwrap_err();
            assert!(error.starts_with(reason), "{error}");
            assert_eq!(watch.borrow().core(), before, "{wanted:?}");
        }
        change(
            &settings,
            &["region.split_size=1MiB", "region.split_keys=16"],
        )
        .await
        .unwrap();
        assert_eq!(watch.borrow().core().split_bytes, 1 << 20);
    }

    /// A setting without a consumer would appear effective but change nothing.
    #[tokio::test]
    async fn every_online_setting_has_a_consumer() {
        // These are read outside the core.
        let watched = [
            "backup.rate",
            "backup.retry_time",
            "store.heartbeat_interval",
            "store.snapshot_rate",
            "store.snapshots",
        ];
        for setting in CHANGEABLE.iter().filter(|one| !watched.contains(&one.name)) {
            let mut core = Config::default().core();
            let mut other = Config::default();
            let rows = yadkv_settings::live::flatten(&other).unwrap();
            let (_, value) = rows.iter().find(|(name, _)| name == setting.name).unwrap();
            let wanted = match value.as_str() {
                Some(text) if text.ends_with("iB") => "48MiB".to_owned(),
                Some(_) => "11s".into(),
                None => "1234".into(),
            };
            let mut table = toml::Table::new();
            let written = Assignment::parse(&format!("{}={wanted}", setting.name)).unwrap();
            written.put(&mut table).unwrap();
            (setting.take)(&mut other, &table.try_into().unwrap());
            assert!(core.update_online(&other.core()), "{}", setting.name);
        }
    }
}
