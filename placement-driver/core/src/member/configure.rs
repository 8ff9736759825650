//! Cluster-wide settings.
//!
//! Settings that govern the leader's decisions are replicated, so that the next leader uses them
//! too. The core treats them as opaque names and values. Each member's server interprets them and
//! reconfigures its member as if they had been set locally. A change is atomic, and apply never
//! depends on a setting.
//!
//! `tests/scenarios/configure` covers online changes.

use super::Member;
use super::call::{Refusal, Reply};
use super::write::Purpose;
use crate::config::{Changeable, Config, ConfigError};
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::SetSettings;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::ShareSettingsResponse;

/// The size limit of a setting's name and value together.
const BYTES_MAX: usize = 4096;

impl Member {
    pub(super) fn configure(&mut self, wanted: Changeable, now: Now) -> Result<(), ConfigError> {
        let config = Config {
            schedule: wanted.schedule,
            log: wanted.log,
            gc: wanted.gc,
            ..self.config.clone()
        };
        config.validate_changeable()?;
        self.config = config;
        self.schedule_soon(now);
        Ok(())
    }

    /// Handles `ShareSettings`.
    pub(super) fn share_settings(&mut self, settings: Vec<Setting>, reply: Reply) {
        let bytes = |one: &Setting| one.name.len() + one.value.len();
        if settings.iter().any(|one| bytes(one) > BYTES_MAX) {
            let reason = format!("a setting has at most {BYTES_MAX} bytes");
            return reply(Err(Refusal::Invalid(reason)));
        }
        // If the state already has settings, every member supports the command.
        let begun = !self.cluster.settings().is_empty();
        if !(begun || self.all_heard() && self.nobody_lags()) {
            return reply(Ok(shared(false)));
        }
        let set = Operation::SetSettings(SetSettings { settings });
        self.write(set, Purpose::Settings(reply));
    }
}

pub(super) fn shared(shared: bool) -> PdResponse {
    PdResponse::ShareSettings(ShareSettingsResponse { shared })
}
