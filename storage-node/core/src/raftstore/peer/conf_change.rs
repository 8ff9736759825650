//! Proposes membership changes (Raft thesis, chapter 4).
//!
//! A leader never removes or demotes itself, promotes a lagging learner, or starts a change that
//! leaves no quorum of responsive, initialised voters. It leaves a joint state on its own.
//!
//! One change runs at a time. A rejected change is only logged: PD sees the unchanged descriptor in
//! the next heartbeat and decides again.

use super::contacts::Contacts;
use super::peer_core::PeerCore;
use crate::raftstore::conf_change::{self, InvalidChange};
use prost::Message;
use yadkv_consensus::{ConfChange, MemberChange};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::ChangePeer;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{ChangePeers, Command};

pub(super) fn propose_conf_change(
    core: &mut PeerCore,
    contacts: &Contacts,
    changes: &[ChangePeer],
    now: Now,
) -> Result<(), InvalidChange> {
    let epoch = core.view.region().region_epoch.unwrap_or_default();
    let (next, change) = conf_change::apply(core.view.region(), changes)?;
    validate_conf_change(core, contacts, &next, &change, now.moment)?;
    let command = Command {
        version: epoch.version,
        operation: Some(Operation::ChangePeers(ChangePeers {
            conf_ver: epoch.conf_ver,
            changes: changes.to_vec(),
        })),
        ..Command::default()
    };
    let entry = core.entry(vec![command], now);
    let context = entry.encode_to_vec().into();
    let proposed = core.node.propose_conf_change(&change, context, now.moment);
    match proposed {
        Ok(proposal) => {
            tracing::info!(
                region = core.id().0,
                index = proposal.index.0,
                ?change,
                "membership change proposed"
            );
            Ok(())
        }
        Err(error) => Err(InvalidChange(error.to_string())),
    }
}

/// Checks that the change is safe for this leader to propose.
fn validate_conf_change(
    core: &PeerCore,
    contacts: &Contacts,
    next: &Region,
    change: &ConfChange,
    now: Moment,
) -> Result<(), InvalidChange> {
    let own = PeerId(core.view.peer().id);
    let each = match change {
        ConfChange::Simple(change) => std::slice::from_ref(change),
        ConfChange::Enter(changes) => changes,
        ConfChange::Leave => &[],
    };
    for change in each {
        match change {
            MemberChange::Voter(peer) if !core.node.is_caught_up(*peer) => {
                let reason = format!("peer {} is lagging and cannot be promoted yet", peer.0);
                return Err(InvalidChange(reason));
            }
            MemberChange::Learner(peer) | MemberChange::Remove(peer) if *peer == own => {
                return Err(InvalidChange(
                    "cannot remove or demote the leader; transfer leadership first".into(),
                ));
            }
            _ => {}
        }
    }
    let voters = conf_change::members(next).voters;
    // An uninitialised peer answers heartbeats but cannot acknowledge entries.
    let serves = |peer: &&PeerId| {
        contacts.is_responsive(core, **peer, now)
            && (**peer == own || !core.node.is_progress_unknown(**peer))
    };
    let serving = voters.iter().filter(serves).count();
    // Leaving a joint state is exempt, because that state already needs a majority of these voters.
    if serving * 2 <= voters.len() && *change != ConfChange::Leave {
        return Err(InvalidChange(
            "the change would leave no responsive quorum".into(),
        ));
    }
    Ok(())
}
