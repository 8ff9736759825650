//! Cluster-wide settings.
//!
//! Settings that govern the leader's decisions are replicated, so that the next leader uses them
//! too. The core treats them as opaque names and values. Each member's server interprets them and
//! reconfigures its member as if they had been set locally. A change is atomic, and apply never
//! depends on a setting.
//!
//! `tests/scenarios/configure` covers online changes.

use super::call::Reply;
use super::completion::Completion;
use super::context::Context;
use crate::error::RequestError;
use yadkv_proto::api::PdResponse;
use yadkv_proto::placementpb::SetSettings;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::yadkvpb::ShareSettingsResponse;

/// The size limit of a setting's name and value together.
const BYTES_MAX: usize = 4096;

/// Handles `ShareSettings`.
pub(crate) fn share(ctx: &mut Context<'_>, settings: Vec<Setting>, reply: Reply) {
    let bytes = |one: &Setting| one.name.len() + one.value.len();
    if settings.iter().any(|one| bytes(one) > BYTES_MAX) {
        let reason = format!("a setting has at most {BYTES_MAX} bytes");
        return reply(Err(RequestError::Invalid(reason)));
    }
    let set = Operation::SetSettings(SetSettings { settings });
    ctx.propose(set, Completion::Settings(reply));
}

pub(crate) fn response() -> PdResponse {
    PdResponse::ShareSettings(ShareSettingsResponse {})
}
