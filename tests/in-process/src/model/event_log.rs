//! The high-level event log behind the simulation's `failure_report`: faults, elections and region changes. The
//! trace has the individual messages.
//!
//! Every replica logs the changes of its region, and the report removes the duplicates.

use crate::model::fault::Action;
use crate::model::fault::plan::ActionId;
use crate::model::machine::Machine;
use std::collections::BTreeMap;
use yadkv_proto::codec;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_storage_core::raftstore::apply::Change;

/// The number of characters shown of a region boundary.
const BOUNDARY_MAX: usize = 16;

/// An entry of the event log.
#[derive(Clone, Debug)]
pub enum LoggedEvent {
    /// A planned fault action was executed.
    Action(ActionId, Action),
    /// A follow-up action was executed: the end of a fault, or a triggered trap.
    FollowUp(Action),
    /// A machine was first seen as the leader of a term.
    Elected {
        /// The region, or 0 for PD.
        region: u64,
        term: u64,
        machine: Machine,
    },
    /// A replica applied a change of its region.
    Changed {
        /// The region's id, `version` and `conf_ver` after the change.
        epoch: (u64, u64, u64),
        description: String,
    },
    /// The cluster is ready, with these leaders on each store.
    Ready(BTreeMap<usize, Vec<String>>),
    /// A process starts.
    Started(Machine),
    /// All faults end.
    Healed,
}

impl LoggedEvent {
    /// Creates the entry for an applied region change.
    pub fn changed(change: &Change, stores: &BTreeMap<u64, usize>) -> Self {
        let region = change.region();
        let epoch = region.region_epoch.unwrap_or_default();
        Self::Changed {
            epoch: (region.id, epoch.version, epoch.conf_ver),
            description: description(change, stores),
        }
    }
}

fn description(change: &Change, stores: &BTreeMap<u64, usize>) -> String {
    let region = change.region();
    let id = region.id;
    match change {
        Change::Split(done) => {
            let parts: Vec<String> = done.regions().iter().map(range).collect();
            format!("region {id} splits: {}", parts.join(", "))
        }
        Change::ConfChange(done) => {
            let members: Vec<String> = done
                .region
                .peers
                .iter()
                .map(|peer| member(peer, stores))
                .collect();
            format!("members of region {id}: {}", members.join(", "))
        }
        Change::MergePrepared(..) => format!("region {id} prepares to merge"),
        Change::MergeRolledBack(_) => format!("region {id} rolls back its merge"),
        Change::Merged(done) => format!(
            "region {id} absorbs region {}: {}",
            done.source,
            range(&done.region)
        ),
        Change::Absorbed(_) => format!("region {id} is merged into its neighbour"),
    }
}

/// Formats a region's id and key range.
pub fn range(region: &Region) -> String {
    let (start, end) = (boundary(&region.start_key), boundary(&region.end_key));
    format!("{} [{start}..{end})", region.id)
}

/// Formats the start of a boundary key, decoded if possible.
fn boundary(key: &[u8]) -> String {
    let decoded = codec::decode(key).ok();
    let shown = decoded.as_deref().unwrap_or(key).escape_ascii().to_string();
    let shown = shown.replace("\\x00", "\\0");
    match shown.char_indices().nth(BOUNDARY_MAX) {
        Some((end, _)) => format!("{}…", &shown[..end]),
        None => shown,
    }
}

fn member(peer: &Peer, stores: &BTreeMap<u64, usize>) -> String {
    let role = match peer.role() {
        PeerRole::Voter => "",
        PeerRole::Learner => " (learner)",
        PeerRole::IncomingVoter => " (incoming voter)",
        PeerRole::DemotingVoter => " (demoting voter)",
    };
    match stores.get(&peer.store_id) {
        Some(number) => format!("store{number}{role}"),
        None => format!("store id {}{role}", peer.store_id),
    }
}
