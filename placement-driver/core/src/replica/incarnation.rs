//! Incarnations, which keep a member that has lost its disk out of every quorum.
//!
//! Such a member returns with its old id but without its votes and acknowledged entries. If it
//! counted, the quorum that committed an entry and the quorum that elects the next leader might
//! intersect only in it. Every data directory therefore has an *incarnation*, a random number
//! (`life` in the protobufs). The replicated state records one per member, and every message has an
//! incarnation header ([`Greeting`]) with the sender's own and the one it expects of the receiver.
//!
//! | data directory | cluster | status |
//! |---|---|---|
//! | empty | not initialised | active: the first election needs no admission |
//! | empty | knows no other incarnation | waiting: the leader admits it and sends a snapshot |
//! | empty | knows another incarnation | lost: admitted only by an admin command |
//! | not empty | has admitted a later incarnation | replaced |
//!
//! # Correctness
//!
//! A member with an empty directory ignores Raft messages from an initialised cluster, so it
//! neither votes nor acknowledges. Its `AdmitMember` entry is therefore committed by a quorum that
//! excludes it and holds all earlier commits. It then atomically installs a snapshot that includes
//! that entry, and only then stands in for its former incarnation. Any two quorums thus share a
//! member that remembers (Raft paper, section 5.4).
//!
//! A cluster is *initialised* once the log has an entry with commands. A leader proposes one only
//! after committing the empty entry of its term, so a quorum has a log by then and needs no empty
//! member.
//!
//! Of two incarnations, the one admitted later wins. A member that has not applied the admission
//! yet learns the order from the log indexes in the headers.
//!
//! # Limits
//!
//! A member that never reached the cluster and one that lost its directory form a new cluster if no
//! other member is reachable.
//!
//! `tests/scenarios/lost_directory` covers these cases. See also "Safety hazards" in the manual.

use super::group::{GROUP, Group};
use super::message::Payload;
use crate::clock::ClusterClock;
use crate::cluster::Cluster;
use crate::error::OpenError;
use crate::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_consensus::{FIRST_INDEX, LogStore, Role};
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::placementpb::AdmitMember;
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::Greeting;

/// The time after its last message for which a member counts as up. A longer one relies on dead
/// members; a shorter one fails admin commands after one lost message.
pub(crate) const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// A member's membership status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberStatus {
    /// The member takes part in Raft.
    #[default]
    Active,
    /// Its directory is empty in an initialised cluster. It waits for admission and a snapshot.
    Waiting,
    /// Its directory is empty, but another incarnation is known. It stays out of Raft until an
    /// admin command admits this one.
    Lost,
    /// A later incarnation has replaced its directory, so it stays out of Raft.
    Replaced,
    /// The member was removed from the cluster.
    Removed,
    /// A store knows a PD that was rebuilt after this one, so the member serves nothing.
    Superseded,
    /// A store has seen a state of PD that its members lack, so the member serves nothing.
    RolledBack,
    /// Its directory lacks entries that it has acknowledged, so it stays out of Raft.
    Outdated,
}

/// The members whose directories are known to be old copies.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rollback {
    Member,
    AllMembers,
}

impl Rollback {
    /// Returns the value that marks the directory.
    pub(super) fn marker(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::AllMembers => "all members",
        }
    }

    pub(super) fn of_marker(marker: &[u8]) -> Self {
        if marker == Self::Member.marker().as_bytes() {
            Self::Member
        } else {
            Self::AllMembers
        }
    }
}

/// The last incarnation header from another member.
#[derive(Clone, Copy, Debug)]
struct Contact {
    incarnation: u64,
    awaits_snapshot: bool,
    commands: u32,
    at: Moment,
}

/// An incarnation, and the index of the log entry that has admitted it.
#[derive(Clone, Copy, Debug, Default)]
struct Admission {
    incarnation: u64,
    index: u64,
}

/// This member's volatile knowledge of incarnations.
#[derive(Debug, Default)]
pub(super) struct Incarnations {
    /// The incarnation of the local directory.
    own: u64,
    /// The latest incarnation that others have admitted for this member.
    admitted: Admission,
    /// True if the cluster is known to be initialised.
    initialized: bool,
    /// True if another member has reported this one as removed.
    removed: bool,
    /// True if a store has reported a later generation of PD.
    superseded: bool,
    rollback: Option<Rollback>,
    contacts: BTreeMap<PeerId, Contact>,
    /// The members whose last message was refused for their release, which is logged once.
    refused: BTreeSet<PeerId>,
}

impl Incarnations {
    pub(super) fn open(
        own: u64,
        cluster: &Cluster,
        log: &LogStore,
        last: Index,
    ) -> Result<Self, OpenError> {
        let first = log.truncated_index(GROUP)?.unwrap_or(FIRST_INDEX).next();
        let mut initialized = cluster.id().is_some() || first > FIRST_INDEX.next();
        let mut entries = log.all_entries(GROUP, first, last);
        while !initialized && let Some(entry) = entries.next() {
            initialized = !entry?.data.is_empty();
        }
        Ok(Self {
            own,
            initialized,
            ..Self::default()
        })
    }

    /// Records that this directory has joined an initialised cluster.
    pub(super) fn on_joined(&mut self) {
        self.initialized = true;
    }

    pub(super) fn status(&self, group: &Group) -> MemberStatus {
        let Self {
            own,
            admitted,
            initialized,
            ..
        } = *self;
        if self.superseded {
            return MemberStatus::Superseded;
        }
        match self.rollback {
            Some(Rollback::AllMembers) => return MemberStatus::RolledBack,
            Some(Rollback::Member) if !self.removed => return MemberStatus::Outdated,
            _ => {}
        }
        if self.removed || group.membership.get(group.config.member).is_none() {
            return MemberStatus::Removed;
        }
        if planted::is(Planted::PdLostMemberCounts) {
            return MemberStatus::Active;
        }
        let other = admitted.incarnation != 0 && admitted.incarnation != own;
        // An empty directory has forgotten any votes and acknowledgements of its predecessor, so it may count only
        // in a cluster that has none yet.
        if group.is_empty() {
            if other {
                return MemberStatus::Lost;
            }
            if initialized {
                return MemberStatus::Waiting;
            }
        } else if other && admitted.index > self.admitted_at(group) {
            return MemberStatus::Replaced;
        }
        MemberStatus::Active
    }

    /// Returns the index at which the local state admitted this incarnation, or 0.
    fn admitted_at(&self, group: &Group) -> u64 {
        let known = group.cluster.incarnation(group.config.member);
        known
            .filter(|known| known.life == self.own)
            .map_or(0, |known| known.since)
    }

    /// Returns whether to tick Raft. Ticks make a follower campaign, and a deposed leader step
    /// down.
    pub(super) fn should_tick(&self, group: &Group) -> bool {
        self.status(group) == MemberStatus::Active || group.node.role() == Role::Leader
    }

    /// Records that an entry with commands was received or proposed. An append that an empty log
    /// rejects does not count.
    pub(super) fn on_commands_appended(&mut self, group: &Group) {
        self.initialized |= !group.is_empty();
    }

    /// Builds the incarnation header for a message to `to`.
    pub(super) fn header(&self, group: &Group, clock: &ClusterClock, to: PeerId) -> Greeting {
        let known = group.cluster.incarnation(to).copied().unwrap_or_default();
        Greeting {
            life: self.own,
            since: self.admitted_at(group),
            known: known.life,
            known_since: known.since,
            begun: self.initialized,
            waits: self.initialized && group.is_empty(),
            commands: release::COMMANDS,
            wall_ms: clock.wall_ms(),
            cluster_ms: clock.cluster_ms(),
            rolled_back: matches!(self.rollback, Some(Rollback::AllMembers)),
            ..Greeting::default()
        }
    }

    /// Returns a message's header, unless its sender cannot apply the commands that the log may have.
    pub(super) fn check_release(
        &mut self,
        group: &Group,
        from: PeerId,
        header: Option<Greeting>,
    ) -> Option<Greeting> {
        let needed = group.cluster.level().max(release::OLDEST_COMMANDS);
        let level = header.map_or(0, |header| header.commands);
        if level >= needed {
            self.refused.remove(&from);
            return header;
        }
        // Without a contact, the leader neither admits the member nor sends it a snapshot.
        self.contacts.remove(&from);
        if !self.refused.insert(from) {
            return None;
        }
        if level < release::OLDEST_COMMANDS {
            tracing::error!(
                "ignoring PD member {}, which runs a release before {}: {}",
                from.0,
                release::OLDEST,
                release::UPGRADE_STEP
            );
        } else {
            tracing::error!(
                "ignoring PD member {}, which cannot apply the commands of level {needed}: \
                 run the same release as the other members",
                from.0
            );
        }
        None
    }

    /// Records a message's header, and returns whether its payload may be processed.
    pub(super) fn accept(
        &mut self,
        group: &Group,
        from: PeerId,
        header: Greeting,
        payload: &Payload,
        now: Now,
    ) -> bool {
        let known = group.cluster.incarnation(from);
        // A replaced directory must not count beside its successor. A later admission than the known one is one that
        // this member has not applied yet.
        let is_current =
            known.is_none_or(|known| header.life == known.life || header.since > known.since);
        let contact = Contact {
            incarnation: header.life,
            awaits_snapshot: header.waits,
            commands: header.commands,
            at: now.moment,
        };
        self.contacts.insert(from, contact);
        if is_current {
            self.observe(group, &header);
        }
        match self.status(group) {
            MemberStatus::Active => is_current || planted::is(Planted::PdLostMemberCounts),
            // Accept only the snapshot from the leader that admitted this incarnation.
            MemberStatus::Waiting => {
                is_current
                    && self.admitted.incarnation == self.own
                    && matches!(payload, Payload::Snapshot(_))
            }
            MemberStatus::Lost
            | MemberStatus::Replaced
            | MemberStatus::Removed
            | MemberStatus::Superseded
            | MemberStatus::RolledBack
            | MemberStatus::Outdated => false,
        }
    }

    /// Adopts any newer information from a header.
    fn observe(&mut self, group: &Group, header: &Greeting) {
        let before = self.status(group);
        self.initialized |= header.begun;
        if header.known != 0 && header.known_since >= self.admitted.index {
            self.admitted = Admission {
                incarnation: header.known,
                index: header.known_since,
            };
        }
        let status = self.status(group);
        if status != before {
            tracing::info!(?status, "membership status changed");
        }
    }

    /// Drops the contacts of former members.
    pub(super) fn prune_contacts(&mut self, group: &Group) {
        let membership = &group.membership;
        self.contacts.retain(|id, _| membership.get(*id).is_some());
        self.refused.retain(|id| membership.get(*id).is_some());
    }

    pub(super) fn on_removed(&mut self) {
        self.removed = true;
    }

    pub(super) fn on_superseded(&mut self) {
        self.superseded = true;
    }

    pub(super) fn on_rollback(&mut self, rollback: Rollback) {
        self.rollback = Some(rollback);
    }

    /// Returns the time since the last message from a member.
    pub(super) fn since_last_contact(&self, member: PeerId, now: Now) -> Duration {
        let contact = self.contacts.get(&member);
        contact.map_or(Duration::MAX, |peer| now.moment.since(peer.at))
    }

    /// Returns whether a member is caught up and responsive. Both matter, because a dead member
    /// stays caught up while nothing is written.
    pub(super) fn is_up(&self, group: &Group, member: PeerId, now: Now) -> bool {
        group.node.is_caught_up(member) && self.since_last_contact(member, now) < CONTACT_TIMEOUT
    }

    /// Returns whether a member reports an empty directory with an incarnation that is not
    /// admitted.
    pub(super) fn is_lost(&self, group: &Group, member: PeerId, now: Now) -> bool {
        let contact = self.contacts.get(&member);
        let known = group
            .cluster
            .incarnation(member)
            .map_or(0, |known| known.life);
        contact.is_some_and(|peer| {
            peer.awaits_snapshot
                && peer.incarnation != known
                && now.moment.since(peer.at) < CONTACT_TIMEOUT
        })
    }

    /// Rejects a snapshot that predates this member's admission.
    pub(super) fn check_snapshot(&self, group: &Group, state: &Cluster) -> Result<(), String> {
        let known = state
            .incarnation(group.config.member)
            .map(|known| known.life);
        // An earlier snapshot may lack entries that the lost directory has acknowledged.
        if self.status(group) == MemberStatus::Waiting && known != Some(self.own) {
            Err("the snapshot predates this member's admission: send a newer one".into())
        } else {
            Ok(())
        }
    }

    /// Returns whether every other member has announced a command level, or a higher one.
    pub(super) fn all_support(&self, group: &Group, level: u32) -> bool {
        let supports = |id| {
            self.contacts
                .get(&id)
                .is_some_and(|peer| peer.commands >= level)
        };
        let mut members = group.config.members.iter().map(|member| member.id);
        members.all(|id| id == group.config.member || supports(id))
    }

    /// Returns the admitted members that are waiting for their first snapshot.
    pub(super) fn awaiting_snapshot(&self, group: &Group, now: Now) -> Vec<PeerId> {
        let contact = self.contacts.iter();
        let waiting = contact.filter(|(id, peer)| {
            let known = group.cluster.incarnation(**id).map(|known| known.life);
            peer.awaits_snapshot
                && known == Some(peer.incarnation)
                && now.moment.since(peer.at) < CONTACT_TIMEOUT
        });
        waiting.map(|(id, _)| *id).collect()
    }

    /// Returns the admissions for members that have announced their first incarnation.
    pub(super) fn pending_admissions(&self, group: &Group) -> Vec<AdmitMember> {
        let contact = |id: &PeerId| self.contacts.get(id).map(|peer| peer.incarnation);
        let others = group.config.members.iter().map(|member| member.id);
        let others: Vec<PeerId> = others.filter(|id| *id != group.config.member).collect();
        let own = (group.config.member, self.own);
        let admitted = others.iter().filter_map(|id| Some((*id, contact(id)?)));
        std::iter::once(own)
            .chain(admitted)
            .filter(|(id, incarnation)| {
                *incarnation != 0 && group.cluster.incarnation(*id).is_none()
            })
            .map(|(id, incarnation)| AdmitMember {
                member_id: id.0,
                life: incarnation,
                replaces: 0,
            })
            .collect()
    }

    pub(super) fn readmission(
        &self,
        group: &Group,
        member: PeerId,
        now: Now,
    ) -> Result<AdmitMember, String> {
        let id = member.0;
        let listed: Vec<u64> = group.membership.voters().iter().map(|id| id.0).collect();
        if !listed.contains(&id) {
            return Err(format!(
                "there is no member {id}: the members are {listed:?}"
            ));
        }
        if member == group.config.member {
            return Err(format!(
                "member {id} is the leader and has not lost its data"
            ));
        }
        let recent = |peer: &&Contact| now.moment.since(peer.at) < CONTACT_TIMEOUT;
        let Some(contact) = self.contacts.get(&member).filter(recent) else {
            return Err(format!(
                "member {id} is unreachable. If its directory is lost, start it with an empty one, \
                 or start another member with --join; then retry. If the membership has ever changed, \
                 run `yadkv ctl member remove {id}` instead, and start it with --join"
            ));
        };
        let known = group
            .cluster
            .incarnation(member)
            .map_or(0, |known| known.life);
        // A directory with data may be an old copy, which would vote without entries that the member has
        // acknowledged.
        if !contact.awaits_snapshot {
            return Err(format!(
                "member {id} has data in its directory: only an empty directory can replace a \
                 lost one"
            ));
        }
        if known == contact.incarnation || known == 0 {
            return Err(format!(
                "member {id} is admitted automatically and will serve once it has a snapshot"
            ));
        }
        let others = listed.iter().map(|id| PeerId(*id));
        let others = others.filter(|other| *other != member && *other != group.config.member);
        let healthy = 1 + others
            .filter(|other| self.is_up(group, *other, now))
            .count();
        let majority = listed.len() / 2 + 1;
        // The admission must be committed without this member, so that the quorum has every earlier entry.
        if healthy < majority {
            return Err(format!(
                "besides member {id}, {majority} members must be up and caught up, but only \
                 {healthy} are: start the others first"
            ));
        }
        Ok(AdmitMember {
            member_id: id,
            life: contact.incarnation,
            replaces: known,
        })
    }
}
