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
//! other member is reachable. A release that sends no header is accepted while no incarnation is
//! known for it. In a cluster formed by such a release, admission starts once all members have
//! announced an incarnation.
//!
//! `tests/scenarios/lost_directory` covers these cases. See also "Safety hazards" in the manual.

use super::call::Refusal;
use super::order::OrderReply;
use super::write::Purpose;
use super::{Admitted, GROUP, Leadership, Member, OpenError, address};
use crate::cluster::Cluster;
use crate::planted::{self, Planted};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_consensus::{FIRST_INDEX, LogStore, Role};
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::placementpb::AdmitMember;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::Greeting;

/// The time after its last message for which a member counts as up. A longer one relies on dead
/// members; a shorter one fails admin commands after one lost message.
const HEARD_MAX: Duration = Duration::from_secs(3);

/// A member's membership status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The member takes part in Raft.
    #[default]
    Member,
    /// Its directory is empty in an initialised cluster. It waits for admission and a snapshot.
    Waits,
    /// Its directory is empty, but another incarnation is known. It stays out of Raft until an
    /// admin command admits this one.
    Lost,
    /// A later incarnation has replaced its directory, so it stays out of Raft.
    Replaced,
    /// The member was removed from the cluster.
    Removed,
}

/// The last incarnation header from another member.
#[derive(Clone, Copy, Debug)]
struct Heard {
    /// 0 if its release has no incarnations.
    life: u64,
    waits: bool,
    commands: u32,
    at: Moment,
}

/// This member's volatile knowledge of incarnations.
#[derive(Debug, Default)]
pub(super) struct Lives {
    /// The incarnation of the local directory, or 0 if an earlier release created it without one.
    own: u64,
    /// The latest incarnation that others have admitted for this member, with its log index.
    told: (u64, u64),
    /// True if the cluster is known to be initialised.
    begun: bool,
    /// True if another member has reported this one as removed.
    removed: bool,
    heard: BTreeMap<PeerId, Heard>,
}

impl Lives {
    pub(super) fn open(
        own: u64,
        cluster: &Cluster,
        log: &LogStore,
        last: Index,
    ) -> Result<Self, OpenError> {
        let first = log.truncated_index(GROUP)?.unwrap_or(FIRST_INDEX).next();
        let mut begun = cluster.id().is_some() || first > FIRST_INDEX.next();
        let mut entries = log.all_entries(GROUP, first, last);
        while !begun && let Some(entry) = entries.next() {
            begun = !entry?.data.is_empty();
        }
        Ok(Self {
            own,
            begun,
            ..Self::default()
        })
    }

    /// Records that this directory has joined an initialised cluster.
    pub(super) fn joined(&mut self) {
        self.begun = true;
    }
}

impl Member {
    pub fn standing(&self) -> Standing {
        let Lives {
            own, told, begun, ..
        } = self.lives;
        if self.lives.removed || self.roster.get(self.config.member).is_none() {
            return Standing::Removed;
        }
        if own == 0 || planted::is(Planted::LostMemberCounts) {
            return Standing::Member;
        }
        let other = told.0 != 0 && told.0 != own;
        match self.holds_nothing() {
            true if other => Standing::Lost,
            true if begun => Standing::Waits,
            false if other && told.1 > self.since() => Standing::Replaced,
            _ => Standing::Member,
        }
    }

    fn holds_nothing(&self) -> bool {
        self.node.last_index() == FIRST_INDEX
    }

    /// Records that an entry with commands was received or proposed. An append that an empty log
    /// rejects does not count, because the leader may run a release that never admits members.
    pub(super) fn begun(&mut self) {
        self.lives.begun |= !self.holds_nothing();
    }

    /// Returns the index at which the local state admitted this incarnation, or 0.
    fn since(&self) -> u64 {
        let known = self.cluster.life(self.config.member);
        known
            .filter(|known| known.life == self.lives.own)
            .map_or(0, |known| known.since)
    }

    /// Returns whether to tick Raft. Ticks make a follower campaign, and a deposed leader step
    /// down.
    pub(super) fn may_campaign(&self) -> bool {
        self.standing() == Standing::Member || self.node.role() == Role::Leader
    }

    /// Builds the incarnation header for a message to `to`.
    pub(super) fn greeting(&self, to: PeerId) -> Option<Greeting> {
        let known = self.cluster.life(to).copied().unwrap_or_default();
        (self.lives.own != 0).then(|| Greeting {
            life: self.lives.own,
            since: self.since(),
            known: known.life,
            known_since: known.since,
            begun: self.lives.begun,
            waits: self.lives.begun && self.holds_nothing(),
            commands: release::COMMANDS,
            wall_ms: self.clock.wall_ms(),
            cluster_ms: self.clock.cluster_ms(),
        })
    }

    /// Records a message's header, and returns whether its payload may be processed.
    pub(super) fn greeted(
        &mut self,
        from: PeerId,
        greeting: Option<Greeting>,
        said: &Admitted,
        now: Now,
    ) -> bool {
        let known = self.cluster.life(from);
        let itself = match (known, &greeting) {
            (None, _) => true,
            (Some(known), Some(one)) => one.life == known.life || one.since > known.since,
            (Some(_), None) => false,
        };
        let who = Heard {
            life: greeting.map_or(0, |one| one.life),
            waits: greeting.is_some_and(|one| one.waits),
            commands: greeting.map_or(0, |one| one.commands),
            at: now.moment,
        };
        self.lives.heard.insert(from, who);
        if let Some(one) = greeting.filter(|_| itself) {
            self.listen(&one);
        }
        let heard = match self.standing() {
            Standing::Member => itself || planted::is(Planted::LostMemberCounts),
            // Accept only the snapshot from the leader that admitted this incarnation.
            Standing::Waits => {
                itself && self.lives.told.0 == self.lives.own && matches!(said, Admitted::State(_))
            }
            Standing::Lost | Standing::Replaced | Standing::Removed => false,
        };
        let only_greets = matches!(said, Admitted::Nothing);
        if !heard && !only_greets && self.lives.own != 0 {
            let mut answer = address(self.config.member.0, from.0);
            answer.greeting = self.greeting(from);
            self.outbox.push(answer);
        }
        heard && !only_greets
    }

    pub(super) fn removed(&mut self) {
        self.lives.removed = true;
    }

    /// Drops the contacts of former members.
    pub(super) fn forget_strangers(&mut self) {
        let roster = &self.roster;
        self.lives.heard.retain(|id, _| roster.get(*id).is_some());
    }

    /// Returns the time since the last message from a member.
    pub(super) fn silence(&self, member: PeerId, now: Now) -> Duration {
        let heard = self.lives.heard.get(&member);
        heard.map_or(Duration::MAX, |one| now.moment.since(one.at))
    }

    /// Returns whether a member is caught up and responsive. Both matter, because a dead member
    /// stays caught up while nothing is written.
    pub(super) fn is_up(&self, member: PeerId, now: Now) -> bool {
        self.node.follows(member) && self.silence(member, now) < HEARD_MAX
    }

    /// Returns whether a member reports an empty directory with an incarnation that is not
    /// admitted.
    pub(super) fn is_lost(&self, member: PeerId, now: Now) -> bool {
        let heard = self.lives.heard.get(&member);
        let known = self.cluster.life(member).map_or(0, |known| known.life);
        heard.is_some_and(|one| {
            one.waits && one.life != known && now.moment.since(one.at) < HEARD_MAX
        })
    }

    /// Rejects a snapshot that predates this member's admission.
    pub(super) fn check_life(&self, state: &Cluster) -> Result<(), String> {
        let known = state.life(self.config.member).map(|known| known.life);
        match self.standing() == Standing::Waits && known != Some(self.lives.own) {
            true => Err("the snapshot predates this member's admission: send a newer one".into()),
            false => Ok(()),
        }
    }

    /// Adopts any newer information from a header.
    fn listen(&mut self, greeting: &Greeting) {
        let before = self.standing();
        self.lives.begun |= greeting.begun;
        if greeting.known != 0 && greeting.known_since >= self.lives.told.1 {
            self.lives.told = (greeting.known, greeting.known_since);
        }
        let standing = self.standing();
        if standing != before {
            tracing::info!(?standing, "membership status changed");
        }
    }

    pub(super) fn keep_members(&mut self, now: Now) {
        let strangers = self.strangers();
        let Some(office) = self.office() else { return };
        if !strangers.is_empty() && !office.admitting {
            office.admitting = true;
            for admit in strangers {
                let admit = Operation::AdmitMember(admit);
                office.writing.queue(admit, Purpose::Admission(None));
            }
        }
        let heard = self.lives.heard.iter();
        let waiting = heard.filter(|(id, one)| {
            let known = self.cluster.life(**id).map(|known| known.life);
            one.waits && known == Some(one.life) && now.moment.since(one.at) < HEARD_MAX
        });
        let waiting: Vec<PeerId> = waiting
            .map(|(id, _)| *id)
            .filter(|id| !self.is_sent_state(*id))
            .collect();
        self.send_state(waiting, now);
    }

    /// Returns whether every other member has sent a message.
    pub(super) fn all_heard(&self) -> bool {
        let mut others = self.config.members.iter().map(|member| member.id);
        others.all(|id| id == self.config.member || self.lives.heard.contains_key(&id))
    }

    pub(super) fn has_heard_all_up(&self, now: Now) -> bool {
        let Leadership::Leader(office) = &self.leadership else {
            return false;
        };
        self.all_heard() || now.moment.since(office.since) >= HEARD_MAX
    }

    /// Returns whether no member is known to lack support for this release's commands.
    pub(super) fn nobody_lags(&self) -> bool {
        let mut heard = self.lives.heard.values();
        heard.all(|one| one.commands >= release::COMMANDS)
    }

    /// Returns whether every member has an admitted incarnation, and thus a release that supports
    /// them.
    pub(super) fn all_members_told(&self) -> bool {
        let mut members = self.config.members.iter();
        members.all(|member| self.cluster.life(member.id).is_some())
    }

    /// Returns the admissions for members that have announced their first incarnation. A cluster
    /// from an earlier release waits until all have, because the command would stop an old member.
    fn strangers(&self) -> Vec<AdmitMember> {
        let heard = |id: &PeerId| self.lives.heard.get(id).map(|one| one.life);
        let others = self.config.members.iter().map(|member| member.id);
        let others: Vec<PeerId> = others.filter(|id| *id != self.config.member).collect();
        let all_know = match (self.cluster.lives(), self.cluster.id()) {
            ([_, ..], _) => true,
            ([], None) => others.iter().all(|id| heard(id) != Some(0)),
            ([], Some(_)) => others.iter().all(|id| heard(id).unwrap_or(0) != 0),
        };
        if self.lives.own == 0 || !all_know {
            return Vec::new();
        }
        let own = (self.config.member, self.lives.own);
        let told = others.iter().filter_map(|id| Some((*id, heard(id)?)));
        std::iter::once(own)
            .chain(told)
            .filter(|(id, life)| *life != 0 && self.cluster.life(*id).is_none())
            .map(|(id, life)| AdmitMember {
                member_id: id.0,
                life,
                replaces: 0,
            })
            .collect()
    }

    /// Admits the empty directory of a member in place of its lost one.
    pub(super) fn order_replacement(&mut self, member: PeerId, reply: OrderReply, now: Now) {
        match self.replacement(member, now) {
            Ok(admit) => {
                tracing::warn!(
                    member = member.0,
                    "admitting the member with an empty directory, as requested"
                );
                let admit = Operation::AdmitMember(admit);
                self.write(admit, Purpose::Admission(Some(reply)));
            }
            Err(reason) => reply(Err(Refusal::Invalid(reason))),
        }
    }

    fn replacement(&self, member: PeerId, now: Now) -> Result<AdmitMember, String> {
        let id = member.0;
        let listed: Vec<u64> = self.roster.voters().iter().map(|id| id.0).collect();
        if !listed.contains(&id) {
            return Err(format!(
                "there is no member {id}: the members are {listed:?}"
            ));
        }
        if !matches!(self.leadership, Leadership::Leader(_)) || member == self.config.member {
            return Err(format!(
                "member {id} is the leader and has not lost its data"
            ));
        }
        let recent = |one: &&Heard| now.moment.since(one.at) < HEARD_MAX;
        let Some(heard) = self.lives.heard.get(&member).filter(recent) else {
            return Err(format!(
                "member {id} is unreachable: start it with an empty directory (and --join if \
                 the membership has ever changed), or start another member with --join; then \
                 retry"
            ));
        };
        let known = self.cluster.life(member).map_or(0, |known| known.life);
        if !heard.waits {
            return Err(format!(
                "member {id} has data in its directory: only an empty directory can replace a \
                 lost one"
            ));
        }
        if known == heard.life || known == 0 {
            return Err(format!(
                "member {id} is admitted automatically and will serve once it has a snapshot"
            ));
        }
        let others = listed.iter().map(|id| PeerId(*id));
        let others = others.filter(|other| *other != member && *other != self.config.member);
        let whole = 1 + others.filter(|other| self.is_up(*other, now)).count();
        let majority = listed.len() / 2 + 1;
        if whole < majority {
            return Err(format!(
                "besides member {id}, {majority} members must be up and caught up, but only \
                 {whole} are: start the others first"
            ));
        }
        Ok(AdmitMember {
            member_id: id,
            life: heard.life,
            replaces: known,
        })
    }
}
