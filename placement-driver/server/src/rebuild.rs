//! Creates the data directory of a PD that has been rebuilt from the stores.

use crate::config::Config;
use crate::data_dir::{DataDir, StoredMembership};
use crate::node::NodeError;
use std::net::SocketAddr;
use yadkv_placement_core::rebuild::State;

/// Writes the state into a directory in which no member has run. [`crate::run`] then starts its only member.
pub fn create(config: &Config, bound: SocketAddr, state: State) -> Result<(), NodeError> {
    let member = state.member().0;
    let place = StoredMembership {
        member,
        members: vec![(member, config.own_address(bound)?)],
        ..StoredMembership::default()
    };
    let core = config.core_at(&place, bound, 0, 0)?;
    let mut data = DataDir::open_unmarked(&config.pd.data_dir, config.memory_bytes(), &core)?;
    state.install(&core, &*data.kv, &data.log)?;
    Ok(data.identity.record_rebuild()?)
}
