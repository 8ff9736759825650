//! Proposes membership changes and handles their results (Raft thesis, chapter 4).
//!
//! A leader never removes or demotes itself, promotes a lagging learner, or starts a change that
//! leaves no quorum of responsive, initialised voters. It leaves a joint state on its own.
//!
//! One change runs at a time. A rejected change is only logged: PD sees the unchanged descriptor in
//! the next heartbeat and decides again.

use super::Peer;
use crate::apply::MembersDone;
use crate::layout::FORMAT;
use crate::members::{self, Unfit};
use crate::message::{ChangeTask, Effects};
use prost::Message;
use yadkv_consensus::{MemberChange, MembersChange};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{ChangePeers, Command, RegionEntry};

impl Peer {
    /// Handles a membership change from PD.
    pub fn change_peers(&mut self, task: &ChangeTask, now: Now) {
        if self.view.region().region_epoch != Some(task.epoch) || !self.is_leader() {
            return;
        }
        if let Err(reason) = self.propose_members(&task.changes, now) {
            tracing::info!(region = self.id().0, %reason, "membership change rejected");
        }
    }

    fn propose_members(&mut self, changes: &[ChangePeer], now: Now) -> Result<(), Unfit> {
        if self.merge.holds_writes() {
            return Err(Unfit("the region is being merged".into()));
        }
        let epoch = self.view.region().region_epoch.unwrap_or_default();
        let (next, change) = members::next(self.view.region(), changes)?;
        self.judge(&next, &change, now.moment)?;
        let command = Command {
            version: epoch.version,
            operation: Some(Operation::ChangePeers(ChangePeers {
                conf_ver: epoch.conf_ver,
                changes: changes.to_vec(),
            })),
        };
        let entry = RegionEntry {
            format: FORMAT,
            now_ms: now.wall_ms,
            commands: vec![command],
        };
        let context = entry.encode_to_vec().into();
        let proposed = self.node.propose_change(&change, context, now.moment);
        match proposed {
            Ok(proposal) => {
                tracing::info!(
                    region = self.id().0,
                    index = proposal.index.0,
                    ?change,
                    "membership change proposed"
                );
                Ok(())
            }
            Err(error) => Err(Unfit(error.to_string())),
        }
    }

    /// Checks that the change is safe for this leader to propose.
    fn judge(&self, next: &Region, change: &MembersChange, now: Moment) -> Result<(), Unfit> {
        let own = PeerId(self.view.peer().id);
        let each = match change {
            MembersChange::Simple(change) => std::slice::from_ref(change),
            MembersChange::Enter(changes) => changes,
            MembersChange::Leave => &[],
        };
        for change in each {
            match change {
                MemberChange::Voter(peer) if !self.node.follows(*peer) => {
                    let reason = format!("peer {} is lagging and cannot be promoted yet", peer.0);
                    return Err(Unfit(reason));
                }
                MemberChange::Learner(peer) | MemberChange::Remove(peer) if *peer == own => {
                    return Err(Unfit(
                        "cannot remove or demote the leader; transfer leadership first".into(),
                    ));
                }
                _ => {}
            }
        }
        let voters = members::of(next).voters;
        // An uninitialised peer answers heartbeats but cannot acknowledge entries.
        let serves = |peer: &&PeerId| {
            self.hears(**peer, now) && (**peer == own || !self.node.knows_nothing_of(**peer))
        };
        let serving = voters.iter().filter(serves).count();
        if serving * 2 <= voters.len() && *change != MembersChange::Leave {
            return Err(Unfit("the change would leave no responsive quorum".into()));
        }
        Ok(())
    }

    /// Leaves a joint state without waiting for PD.
    pub(super) fn leave_joint(&mut self, now: Now) {
        let joint = self.is_leader() && members::is_joint(self.view.region());
        if !joint || self.node.is_changing() {
            return;
        }
        if self.view.peer().role() == PeerRole::DemotingVoter {
            if let Some(heir) = self.heir(now.moment) {
                self.transfer_leader(&heir, now.moment);
            }
            return;
        }
        if let Err(reason) = self.propose_members(&[], now) {
            tracing::debug!(region = self.id().0, %reason, "cannot leave the joint state yet");
        }
    }

    pub(super) fn members_done(&mut self, done: MembersDone, now: Moment, effects: &mut Effects) {
        let epoch = done.region.region_epoch.unwrap_or_default();
        tracing::info!(
            region = self.id().0,
            peer = self.view.peer().id,
            conf_ver = epoch.conf_ver,
            change = ?done.change,
            "membership changed"
        );
        let members = members::of(&done.region);
        self.replace_view(self.view.with_members(done.region));
        if self.is_over() {
            // The remaining peers can continue only if they know that the change is committed.
            return self.node.announce_commit();
        }
        self.node.change_members(&done.change, &members, now);
        if self.is_leader() {
            self.node.announce_commit();
            self.report(effects);
        }
    }

    /// Returns whether this peer has been removed or its region merged away.
    pub fn is_over(&self) -> bool {
        let own = self.view.peer().id;
        self.merge.is_over() || self.view.region().peers.iter().all(|peer| peer.id != own)
    }
}
