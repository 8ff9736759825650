//! A server's effective configuration, and online changes to it.
//!
//! Changes are serialized and atomic. Each one is parsed like a configuration file, validated
//! together with the other settings, applied by the server, and only then published to watchers.

use crate::parse::Assignment;
use crate::removed::{self, RemovedSetting};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use toml::Table;
use yadkv_admin_api::server::Setting;

/// A setting that may change while the server runs.
#[derive(Debug)]
pub struct Changeable<C> {
    /// `section.field`.
    pub name: &'static str,
    /// Copies this setting between configurations.
    pub take: fn(to: &mut C, from: &C),
}

/// A list of [`Changeable`]: `changeable![region.split_size, region.split_keys]`.
#[macro_export]
macro_rules! changeable {
    ($($section:ident.$field:ident),* $(,)?) => {
        &[$($crate::live::Changeable {
            name: concat!(stringify!($section), ".", stringify!($field)),
            take: |to, from| to.$section.$field.clone_from(&from.$section.$field),
        }),*]
    };
}

/// A rejected change, none of which was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("{0} is not a setting of this server: `yadkv ctl config show` lists them")]
    Unknown(String),
    #[error(transparent)]
    Removed(#[from] RemovedSetting),
    /// The setting cannot be changed online.
    #[error(
        "{name} = {value} cannot be set while the server runs: change the configuration file and restart"
    )]
    Restart { name: String, value: String },
    #[error("{name} = {value} is not allowed: {reason}")]
    Value {
        name: String,
        value: String,
        reason: String,
    },
    /// The resulting configuration failed validation.
    #[error("{0}")]
    Range(String),
    /// The server cannot apply the change now. The caller may retry.
    #[error("{0}")]
    Busy(String),
}

/// Applies a new configuration, given the names that changed. Returns a message that says how long
/// the change lasts.
pub type Apply<C> =
    dyn Fn(C, Vec<String>) -> BoxFuture<'static, Result<&'static str, ChangeError>> + Send + Sync;

/// The message for a change that is not persisted.
pub const UNTIL_RESTART: &str =
    "until the server restarts; add it to the configuration file to keep it";

pub struct Live<C: 'static> {
    start: C,
    now: watch::Sender<C>,
    changeable: &'static [Changeable<C>],
    validate: fn(&C) -> Result<(), String>,
    apply: Box<Apply<C>>,
    one: Mutex<()>,
}

impl<C: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Live<C> {
    /// Starts with the configuration `start`. `apply` is called for each valid change.
    pub fn new(
        start: C,
        changeable: &'static [Changeable<C>],
        validate: fn(&C) -> Result<(), String>,
        apply: Box<Apply<C>>,
    ) -> Self {
        Self {
            now: watch::Sender::new(start.clone()),
            start,
            changeable,
            validate,
            apply,
            one: Mutex::new(()),
        }
    }

    /// Subscribes to the effective configuration.
    pub fn watch(&self) -> watch::Receiver<C> {
        self.now.subscribe()
    }

    /// Returns all settings, sorted by name.
    pub fn show(&self) -> Result<Vec<Setting>, serde_json::Error> {
        let start = flatten(&self.start)?;
        let now = flatten(&*self.now.borrow())?;
        let rows = now.into_iter().zip(start);
        let row = |((name, value), (_, start)): ((String, Value), (String, Value))| Setting {
            online: self.find(&name).is_some(),
            start: (start != value).then_some(start),
            name,
            value,
        };
        Ok(rows.map(row).collect())
    }

    /// Applies all the settings or none, and returns how long the change lasts. For a repeated
    /// name, the last value wins.
    pub async fn change(&self, wanted: &[Assignment]) -> Result<&'static str, ChangeError> {
        let _one = self.one.lock().await;
        let mut changed = self.now.borrow().clone();
        for written in wanted {
            self.assign(written, &mut changed)?;
        }
        (self.validate)(&changed).map_err(ChangeError::Range)?;
        let names = wanted.iter().map(|written| written.name.clone());
        let lasts = (self.apply)(changed.clone(), names.collect()).await?;
        self.now.send_replace(changed);
        Ok(lasts)
    }

    /// Adopts the cluster-wide settings. A shared setting that is absent from `shared`, or invalid
    /// on this server, has its startup value. Unknown settings are ignored.
    pub async fn follow<F>(
        &self,
        shared: &[Assignment],
        is_shared: fn(&str) -> bool,
        apply: impl FnOnce(C) -> F,
    ) -> Result<(), ChangeError>
    where
        F: Future<Output = Result<(), ChangeError>>,
    {
        let _one = self.one.lock().await;
        let mut changed = self.now.borrow().clone();
        for setting in self.changeable.iter().filter(|one| is_shared(one.name)) {
            (setting.take)(&mut changed, &self.start);
        }
        let taken = |settings: &[Assignment], changed: &C| {
            let mut with = changed.clone();
            let assigned = settings
                .iter()
                .try_for_each(|one| self.assign(one, &mut with));
            assigned?;
            (self.validate)(&with).map_err(ChangeError::Range)?;
            Ok::<C, ChangeError>(with)
        };
        // Some values are valid only in combination, so try them together first.
        match taken(shared, &changed) {
            Ok(with) => changed = with,
            Err(_) => {
                for one in shared.chunks(1) {
                    match taken(one, &changed) {
                        Ok(with) => changed = with,
                        Err(refusal) => tracing::warn!(%refusal, "ignoring a shared setting"),
                    }
                }
            }
        }
        apply(changed.clone()).await?;
        self.now.send_replace(changed);
        Ok(())
    }

    fn find(&self, name: &str) -> Option<&Changeable<C>> {
        self.changeable.iter().find(|one| one.name == name)
    }

    /// Parses one setting and stores it in `changed`.
    fn assign(&self, written: &Assignment, changed: &mut C) -> Result<(), ChangeError> {
        removed::check(&written.name)?;
        let name = written.name.clone();
        let value = match &written.value {
            toml::Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let Some(setting) = self.find(&name) else {
            let known = flatten(&self.start).unwrap_or_default();
            return Err(if known.iter().any(|(known, _)| *known == name) {
                ChangeError::Restart { name, value }
            } else {
                ChangeError::Unknown(name)
            });
        };
        let mut file = Table::new();
        let read = match written.clone().put(&mut file) {
            Ok(()) => file.try_into::<C>().map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let read = read.map_err(|reason| ChangeError::Value {
            name,
            value,
            // The first line of a TOML error holds the cause.
            reason: reason.lines().next().unwrap_or_default().to_owned(),
        })?;
        (setting.take)(changed, &read);
        Ok(())
    }
}

/// Flattens a configuration into `section.field` names and values.
pub fn flatten<C: Serialize>(config: &C) -> Result<Vec<(String, Value)>, serde_json::Error> {
    let Value::Object(sections) = serde_json::to_value(config)? else {
        return Ok(Vec::new());
    };
    let mut fields = Vec::new();
    for (section, inside) in sections {
        if let Value::Object(inside) = inside {
            let of_section = inside
                .into_iter()
                .map(|(field, value)| (format!("{section}.{field}"), value));
            fields.extend(of_section);
        }
    }
    Ok(fields)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use super::*;
    use serde::Deserialize;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub(crate) struct Config {
        pub(crate) region: Region,
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub(crate) struct Region {
        pub(crate) log: u64,
        pub(crate) lag: u64,
        pub(crate) tick: u64,
    }

    /// Creates a configuration in which `lag` must be at least `log`.
    pub(crate) fn live(apply: Box<Apply<Config>>) -> Live<Config> {
        let validate = |config: &Config| {
            if config.region.lag >= config.region.log {
                Ok(())
            } else {
                Err("region.lag: at least region.log".into())
            }
        };
        Live::new(
            Config::default(),
            changeable![region.log, region.lag],
            validate,
            apply,
        )
    }

    pub(crate) fn accept_all() -> Box<Apply<Config>> {
        Box::new(|_, _| Box::pin(async { Ok(UNTIL_RESTART) }))
    }

    fn written(texts: &[&str]) -> Vec<Assignment> {
        texts
            .iter()
            .map(|text| Assignment::parse(text).unwrap())
            .collect()
    }

    #[tokio::test]
    async fn a_change_is_atomic() {
        let live = live(accept_all());
        let watch = live.watch();
        for (wanted, reason) in [
            (
                &["region.lag=9", "region.log=10"][..],
                "region.lag: at least region.log",
            ),
            (
                &["region.lag=9", "region.tick=1"],
                "region.tick = 1 cannot be set while the server runs: change the configuration file and restart",
            ),
            (
                &["region.lag=9", "region.none=1"],
                "region.none is not a setting of this server: `yadkv ctl config show` lists them",
            ),
            (&["region.lag=9", "region.log=much"], "region.log = much is"),
            (&["region.lag=-1"], "region.lag = -1 is not allowed"),
        ] {
            let refusal = live.change(&written(wanted)).await.unwrap_err();
            assert!(refusal.to_string().starts_with(reason), "{refusal}");
            assert_eq!(*watch.borrow(), Config::default(), "{wanted:?}");
        }
        // The new `log` is valid only together with the new `lag`.
        let wanted = written(&["region.log=4", "region.log=10", "region.lag=10"]);
        live.change(&wanted).await.unwrap();
        assert!(watch.has_changed().unwrap());
        let region = watch.borrow().region.clone();
        assert_eq!((region.log, region.lag, region.tick), (10, 10, 0));
        let shown = live.show().unwrap();
        let shown: Vec<_> = shown
            .iter()
            .map(|row| (row.name.as_str(), row.online, row.start.is_some()))
            .collect();
        let expected = [
            ("region.lag", true, true),
            ("region.log", true, true),
            ("region.tick", false, false),
        ];
        assert_eq!(shown, expected);
    }

    #[tokio::test]
    async fn shared_settings_override_startup_values() {
        let live = live(accept_all());
        live.change(&written(&["region.lag=5"])).await.unwrap();
        for (shared, log, lag) in [
            (&["region.log=10", "region.lag=10"][..], 10, 10),
            // An unknown setting and an invalid one do not block the valid one.
            (&["region.new=1", "region.lag=3", "region.log=4"], 0, 3),
            (&[], 0, 0),
        ] {
            let written = written(shared);
            let followed = live.follow(&written, |_| true, |_| async { Ok(()) });
            followed.await.unwrap();
            let region = live.watch().borrow().region.clone();
            assert_eq!((region.log, region.lag), (log, lag), "{shared:?}");
        }
    }

    #[tokio::test]
    async fn a_change_that_fails_to_apply_is_not_published() {
        let busy = Arc::new(AtomicBool::new(true));
        let asked = busy.clone();
        let apply = move |_: Config, _| -> BoxFuture<'static, Result<&'static str, ChangeError>> {
            let busy = asked.load(Ordering::Relaxed);
            Box::pin(async move {
                if busy {
                    Err(ChangeError::Busy("later".into()))
                } else {
                    Ok(UNTIL_RESTART)
                }
            })
        };
        let live = live(Box::new(apply));
        let wanted = written(&["region.lag=9"]);
        let refused = live.change(&wanted).await;
        assert_eq!(refused, Err(ChangeError::Busy("later".into())));
        assert_eq!(live.watch().borrow().region.lag, 0);
        busy.store(false, Ordering::Relaxed);
        live.change(&wanted).await.unwrap();
        assert_eq!(live.watch().borrow().region.lag, 9);
    }
}
