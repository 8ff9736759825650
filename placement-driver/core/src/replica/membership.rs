//! The membership of PD's Raft group, and the conf changes between memberships.
//!
//! ```text
//! (none) ──join──▶ Learner ──promote──▶ Voter ──remove──▶ (none)
//!
//! replacement:     Learner ──▶ Joining ──▶ Voter
//!                  Voter ────▶ Leaving ──▶ (none)
//! ```
//!
//! A replacement uses joint consensus (Raft paper, section 6): two quorums decide while any member
//! is Joining or Leaving. Adding the new voter first would give four voters with one dead, so that
//! one more failure would stop the group. With joint consensus each configuration has three.
//!
//! Member ids are never reused, so a removed member is recognised by its id.

use crate::config::{Config, MemberAddress, VOTERS_MAX};
use yadkv_consensus::{ConfChange, MemberChange, Members};
use yadkv_proto::id::PeerId;
use yadkv_proto::placementpb::{MemberRecord, MemberRole};

/// The limit on members of all roles, which leaves space for one learner to replace a voter.
pub const MEMBERS_MAX: usize = VOTERS_MAX + 1;

/// All members, ordered by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership(Vec<MemberRecord>);

impl Membership {
    /// Returns the replicated membership, or the configured one if it has never changed.
    pub fn of(kept: &[MemberRecord], config: &Config) -> Self {
        let configured = || {
            let record = |member: &MemberAddress| MemberRecord {
                id: member.id.0,
                address: address(&member.client_url).to_owned(),
                role: if member.is_learner {
                    MemberRole::Learner
                } else {
                    MemberRole::Voter
                } as i32,
            };
            config.members.iter().map(record).collect()
        };
        let mut members = match kept {
            [] => configured(),
            kept => kept.to_vec(),
        };
        for member in &mut members {
            if let Some(address) = config.addresses.get(&PeerId(member.id)) {
                member.address.clone_from(address);
            }
        }
        members.sort_by_key(|member| member.id);
        Self(members)
    }

    /// Returns the members' addresses, with the URL scheme of `own_url`.
    pub fn addresses(&self, own_url: &str) -> Vec<MemberAddress> {
        let scheme = own_url
            .split_once("://")
            .map_or("http", |(scheme, _)| scheme);
        let place = |member: &MemberRecord| {
            let url = format!("{scheme}://{}", member.address);
            MemberAddress {
                id: PeerId(member.id),
                name: format!("pd-{}", member.id),
                client_url: url.clone(),
                peer_url: url,
                is_learner: member.role() == MemberRole::Learner,
            }
        };
        self.0.iter().map(place).collect()
    }

    pub fn records(&self) -> &[MemberRecord] {
        &self.0
    }

    pub fn get(&self, id: PeerId) -> Option<&MemberRecord> {
        self.0.iter().find(|member| member.id == id.0)
    }

    pub fn role(&self, id: PeerId) -> Option<MemberRole> {
        self.get(id).map(MemberRecord::role)
    }

    fn ids_with_roles(&self, roles: &[MemberRole]) -> Vec<PeerId> {
        let fits = self
            .0
            .iter()
            .filter(|member| roles.contains(&member.role()));
        fits.map(|member| PeerId(member.id)).collect()
    }

    /// Returns the voters of the incoming configuration.
    pub fn voters(&self) -> Vec<PeerId> {
        self.ids_with_roles(&[MemberRole::Voter, MemberRole::Joining])
    }

    pub fn learners(&self) -> Vec<PeerId> {
        self.ids_with_roles(&[MemberRole::Learner])
    }

    pub fn is_joint(&self) -> bool {
        !self
            .ids_with_roles(&[MemberRole::Joining, MemberRole::Leaving])
            .is_empty()
    }

    /// Converts the membership to a Raft configuration.
    pub fn to_raft(&self) -> Members {
        Members {
            voters: self.voters(),
            learners: self.learners(),
            outgoing: if self.is_joint() {
                self.ids_with_roles(&[MemberRole::Voter, MemberRole::Leaving])
            } else {
                Vec::new()
            },
            demoted: Vec::new(),
        }
    }

    #[must_use]
    pub fn with_learner(&self, id: PeerId, address: &str) -> Self {
        let mut next = self.clone();
        next.0.push(MemberRecord {
            id: id.0,
            address: address.to_owned(),
            role: MemberRole::Learner as i32,
        });
        next
    }

    #[must_use]
    pub fn with_voter(&self, id: PeerId) -> Self {
        self.with_role(id, MemberRole::Voter)
    }

    #[must_use]
    pub fn without(&self, id: PeerId) -> Self {
        let others = self.0.iter().filter(|member| member.id != id.0);
        Self(others.cloned().collect())
    }

    /// Returns the joint configuration in which the learner `new` replaces the voter `old`.
    #[must_use]
    pub fn enter_joint(&self, old: PeerId, new: PeerId) -> Self {
        self.with_role(old, MemberRole::Leaving)
            .with_role(new, MemberRole::Joining)
    }

    /// Returns the configuration after leaving joint consensus.
    #[must_use]
    pub fn leave_joint(&self) -> Self {
        let mut next = self.clone();
        next.0.retain(|member| member.role() != MemberRole::Leaving);
        for member in &mut next.0 {
            if member.role() == MemberRole::Joining {
                member.set_role(MemberRole::Voter);
            }
        }
        next
    }

    fn with_role(&self, id: PeerId, role: MemberRole) -> Self {
        let mut next = self.clone();
        for member in next.0.iter_mut().filter(|member| member.id == id.0) {
            member.set_role(role);
        }
        next
    }

    /// Returns the conf change that leads to `next`, or `None` unless exactly one is needed.
    pub fn conf_change_to(&self, next: &Self) -> Option<ConfChange> {
        let ids = self.0.iter().chain(&next.0).map(|member| PeerId(member.id));
        let mut changes = Vec::new();
        for id in ids {
            let change = match (self.role(id), next.role(id)) {
                (before, after) if before == after => continue,
                (None, Some(MemberRole::Learner)) => MemberChange::Learner(id),
                (Some(MemberRole::Learner), Some(MemberRole::Voter | MemberRole::Joining)) => {
                    MemberChange::Voter(id)
                }
                (Some(MemberRole::Learner | MemberRole::Voter), None)
                | (Some(MemberRole::Voter), Some(MemberRole::Leaving)) => MemberChange::Remove(id),
                (Some(MemberRole::Joining), Some(MemberRole::Voter))
                | (Some(MemberRole::Leaving), None) => continue,
                _ => return None,
            };
            if !changes.contains(&change) {
                changes.push(change);
            }
        }
        if self.is_joint() {
            (!next.is_joint() && changes.is_empty()).then_some(ConfChange::Leave)
        } else if next.is_joint() {
            (!changes.is_empty()).then_some(ConfChange::Enter(changes))
        } else if let [change] = changes[..] {
            Some(ConfChange::Simple(change))
        } else {
            None
        }
    }
}

/// Returns the `host:port` of a URL.
fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn three() -> Membership {
        let member = |id: u64| MemberRecord {
            id,
            address: format!("pd{id}:2379"),
            ..MemberRecord::default()
        };
        Membership((1..=3).map(member).collect())
    }

    #[test]
    fn replacement_uses_joint_consensus() {
        let old = three();
        let is_learner = old.with_learner(PeerId(4), "pd4:2379");
        let change = MemberChange::Learner(PeerId(4));
        assert_eq!(
            old.conf_change_to(&is_learner),
            Some(ConfChange::Simple(change))
        );
        let joint = is_learner.enter_joint(PeerId(2), PeerId(4));
        let changes = vec![
            MemberChange::Remove(PeerId(2)),
            MemberChange::Voter(PeerId(4)),
        ];
        assert_eq!(
            is_learner.conf_change_to(&joint),
            Some(ConfChange::Enter(changes))
        );
        let raft = joint.to_raft();
        assert_eq!(raft.voters, [1, 3, 4].map(PeerId));
        assert_eq!(raft.outgoing, [1, 2, 3].map(PeerId));
        let settled = joint.leave_joint();
        assert_eq!(joint.conf_change_to(&settled), Some(ConfChange::Leave));
        assert_eq!(settled.voters(), [1, 3, 4].map(PeerId));
        assert!(!settled.is_joint() && settled.get(PeerId(2)).is_none());
    }

    #[test]
    fn only_single_conf_changes_are_accepted() {
        let old = three();
        let is_learner = three().with_learner(PeerId(4), "pd4:2379");
        let votes = is_learner.with_voter(PeerId(4));
        let change = MemberChange::Voter(PeerId(4));
        assert_eq!(
            is_learner.conf_change_to(&votes),
            Some(ConfChange::Simple(change))
        );
        let less = votes.without(PeerId(1));
        let change = MemberChange::Remove(PeerId(1));
        assert_eq!(
            votes.conf_change_to(&less),
            Some(ConfChange::Simple(change))
        );
        assert_eq!(
            old.conf_change_to(&votes),
            None,
            "a member must join as a learner"
        );
        assert_eq!(old.conf_change_to(&old), None);
        let both = old.without(PeerId(1)).without(PeerId(2));
        assert_eq!(old.conf_change_to(&both), None);
        let joint = is_learner.enter_joint(PeerId(2), PeerId(4));
        assert_eq!(joint.conf_change_to(&joint.without(PeerId(1))), None);
    }

    #[test]
    fn addresses_use_the_local_scheme() {
        let addresses = three().addresses("https://pd1:2379");
        assert_eq!(addresses[2].client_url, "https://pd3:2379");
        assert_eq!(addresses[2].name, "pd-3");
    }
}
