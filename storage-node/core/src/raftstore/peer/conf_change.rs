//! Proposes membership changes and handles their results (Raft thesis, chapter 4).
//!
//! A leader never removes or demotes itself, promotes a lagging learner, or starts a change that
//! leaves no quorum of responsive, initialised voters. It leaves a joint state on its own.
//!
//! One change runs at a time. A rejected change is only logged: PD sees the unchanged descriptor in
//! the next heartbeat and decides again.

use super::Peer;
use crate::raftstore::apply::ConfChangeResult;
use crate::raftstore::conf_change::{self, InvalidChange};
use crate::raftstore::message::{ConfChangeTask, Effects};
use prost::Message;
use yadkv_consensus::{ConfChange, MemberChange};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{ChangePeers, Command};

impl Peer {
    /// Handles a membership change from PD.
    pub fn change_peers(&mut self, task: &ConfChangeTask, now: Now) {
        if self.view.region().region_epoch != Some(task.epoch) || !self.is_leader() {
            return;
        }
        if let Err(reason) = self.propose_conf_change(&task.changes, now) {
            tracing::info!(region = self.id().0, %reason, "membership change rejected");
        }
    }

    fn propose_conf_change(
        &mut self,
        changes: &[ChangePeer],
        now: Now,
    ) -> Result<(), InvalidChange> {
        if self.merge.holds_writes() {
            return Err(InvalidChange("the region is being merged".into()));
        }
        let epoch = self.view.region().region_epoch.unwrap_or_default();
        let (next, change) = conf_change::apply(self.view.region(), changes)?;
        self.validate_conf_change(&next, &change, now.moment)?;
        let command = Command {
            version: epoch.version,
            operation: Some(Operation::ChangePeers(ChangePeers {
                conf_ver: epoch.conf_ver,
                changes: changes.to_vec(),
            })),
        };
        let entry = self.entry(vec![command], now);
        let context = entry.encode_to_vec().into();
        let proposed = self.node.propose_conf_change(&change, context, now.moment);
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
            Err(error) => Err(InvalidChange(error.to_string())),
        }
    }

    /// Checks that the change is safe for this leader to propose.
    fn validate_conf_change(
        &self,
        next: &Region,
        change: &ConfChange,
        now: Moment,
    ) -> Result<(), InvalidChange> {
        let own = PeerId(self.view.peer().id);
        let each = match change {
            ConfChange::Simple(change) => std::slice::from_ref(change),
            ConfChange::Enter(changes) => changes,
            ConfChange::Leave => &[],
        };
        for change in each {
            match change {
                MemberChange::Voter(peer) if !self.node.is_caught_up(*peer) => {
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
            self.is_responsive(**peer, now)
                && (**peer == own || !self.node.is_progress_unknown(**peer))
        };
        let serving = voters.iter().filter(serves).count();
        if serving * 2 <= voters.len() && *change != ConfChange::Leave {
            return Err(InvalidChange(
                "the change would leave no responsive quorum".into(),
            ));
        }
        Ok(())
    }

    /// Leaves a joint state without waiting for PD.
    pub(super) fn leave_joint(&mut self, now: Now) {
        let joint = self.is_leader() && conf_change::is_joint(self.view.region());
        if !joint || self.node.has_pending_conf_change() {
            return;
        }
        if self.view.peer().role() == PeerRole::DemotingVoter {
            if let Some(target) = self.transfer_target(now.moment) {
                self.transfer_leader(&target, now.moment);
            }
            return;
        }
        if let Err(reason) = self.propose_conf_change(&[], now) {
            tracing::debug!(region = self.id().0, %reason, "cannot leave the joint state yet");
        }
    }

    pub(super) fn on_conf_change_applied(
        &mut self,
        done: ConfChangeResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        let epoch = done.region.region_epoch.unwrap_or_default();
        tracing::info!(
            region = self.id().0,
            peer = self.view.peer().id,
            conf_ver = epoch.conf_ver,
            change = ?done.change,
            "membership changed"
        );
        let members = conf_change::members(&done.region);
        self.replace_view(self.view.with_members(done.region));
        if self.is_removed() {
            // The remaining peers can continue only if they know that the change is committed.
            return self.node.announce_commit();
        }
        self.node.apply_conf_change(&done.change, &members, now);
        if self.is_leader() {
            self.node.announce_commit();
            self.heartbeat_pd(effects);
        }
    }

    /// Returns whether this peer has been removed or its region merged away.
    pub fn is_removed(&self) -> bool {
        let own = self.view.peer().id;
        self.merge.is_absorbed() || self.view.region().peers.iter().all(|peer| peer.id != own)
    }
}
