//! Which directory a member speaks from, and whether it takes part.
//!
//! A member whose disk is lost comes back under its id and knows nothing of what it acknowledged or whom it elected. If
//! it counted, the majority that has an entry and the majority that elects the next leader might share nobody but it.
//! So every data directory has a *life*, a random number; the state holds one life a member, and every message says
//! who speaks and whom it takes the receiver for ([`Greeting`]).
//!
//! *Place*: [`super::Member::step`] asks [`Member::greeted`] before anything is heard; the leader's ticks take members in.
//!
//! *Types to know*: [`Standing`].
//!
//! *Life of a directory*:
//! ```text
//! nothing in it ─┬─ nobody has anything ──────────────▶ Member: the first election needs nobody's leave
//!                └─ a cluster has begun ─▶ Waits ─┐
//!                          the leader hears of it │ AdmitMember is committed, by others
//!        another life of this id is known ─▶ Lost ┤ … only when somebody orders it
//!                                                 ▼
//!                        the state is sent whole ─▶ Member        its older directory ─▶ Replaced
//! ```
//!
//! *Why it is safe*: who holds nothing in a cluster that has begun hears no Raft message, so it votes for nobody and
//! acknowledges nothing. The entry that takes it in is therefore committed by a majority of the **others**, who hold all
//! that was committed before. It begins with a state of that entry or a later one, in one step, and stands in for its
//! former life from there on: every two majorities share a member that remembers.
//!
//! *Why "has begun" is an entry with commands*: a leader proposes the first one when the empty entry of its term is
//! committed. A majority has a log then, and needs nobody who has none.
//!
//! *Invariants*: of two lives of one id the one that was taken in later is right; who has not applied that yet sees it by
//! the positions that greetings carry.
//!
//! *Limits*: a member that never heard of the cluster, and one that lost its directory, cannot know better than to begin
//! a new one while nobody else is there. A release that sends no greeting is heard as long as no life of that member is
//! known; in a cluster that it began, lives are taken in once all members have told theirs.
//!
//! *Source*: Raft paper section 5.4; `ARCHITECTURE.md`, How data would be lost.
//!
//! *Scenario*: `tests/scenarios/lost_directory`.
//!
//! *Next stop*: [`super::sending`].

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

/// How long ago a member may have spoken that counts as there. Longer: one that is gone is relied on; shorter: an order is refused
/// for a lost message.
const HEARD_MAX: Duration = Duration::from_secs(3);

/// What a member is among the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It votes and counts.
    #[default]
    Member,
    /// It holds nothing while others have begun: the leader takes it in and sends it the state.
    Waits,
    /// It holds nothing, but another directory of it is known: it neither votes nor counts until somebody orders that this
    /// one takes the place.
    Lost,
    /// Another directory took the place of the one that it runs on: it neither votes nor counts.
    Replaced,
    /// The others go on without it.
    Removed,
}

/// What another member said last.
#[derive(Clone, Copy, Debug)]
struct Heard {
    /// 0: its release has none.
    life: u64,
    waits: bool,
    commands: u32,
    at: Moment,
}

/// What a member knows of lives beside the state. Volatile.
#[derive(Debug, Default)]
pub(super) struct Lives {
    /// Of the directory; 0 for a member that has none, as in earlier releases.
    own: u64,
    /// The life that others know of this member, and since which position; the latest that was heard.
    told: (u64, u64),
    /// A cluster has begun, as far as this member knows.
    begun: bool,
    /// Another member says that this one was removed.
    removed: bool,
    heard: BTreeMap<PeerId, Heard>,
}

impl Lives {
    /// What log and state say.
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

    /// A cluster that has begun took this directory in.
    pub(super) fn joined(&mut self) {
        self.begun = true;
    }
}

impl Member {
    /// What this member is among the others, as far as it has heard.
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

    /// An entry with commands came, or was proposed. What does not fit an empty log tells nothing: the leader may be of a
    /// release that does not take members in.
    pub(super) fn begun(&mut self) {
        self.lives.begun |= !self.holds_nothing();
    }

    /// Since when the state that this member holds has its life; 0 if it has not.
    fn since(&self) -> u64 {
        let known = self.cluster.life(self.config.member);
        known
            .filter(|known| known.life == self.lives.own)
            .map_or(0, |known| known.since)
    }

    /// Whether time may pass for Raft: it makes who follows campaign, and a leader of the past step down.
    pub(super) fn may_campaign(&self) -> bool {
        self.standing() == Standing::Member || self.node.role() == Role::Leader
    }

    /// What this member says of itself, and of the receiver.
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

    /// Whether what a member says is heard. If not, it is told who is here, and whom its id belongs to.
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
            // The leader that took it in sends the state.
            Standing::Waits => {
                itself && self.lives.told.0 == self.lives.own && matches!(said, Admitted::State(_))
            }
            Standing::Lost | Standing::Replaced | Standing::Removed => false,
        };
        let only_greets = matches!(said, Admitted::Nothing);
        // A greeting is never answered by another one: that would go on for ever.
        if !heard && !only_greets && self.lives.own != 0 {
            let mut answer = address(self.config.member.0, from.0);
            answer.greeting = self.greeting(from);
            self.outbox.push(answer);
        }
        heard && !only_greets
    }

    /// Another member says that this one was removed.
    pub(super) fn removed(&mut self) {
        self.lives.removed = true;
    }

    /// What was heard of who is no member any more does not count.
    pub(super) fn forget_strangers(&mut self) {
        let roster = &self.roster;
        self.lives.heard.retain(|id, _| roster.get(*id).is_some());
    }

    /// How long nothing was heard of another member.
    pub(super) fn silence(&self, member: PeerId, now: Now) -> Duration {
        let heard = self.lives.heard.get(&member);
        heard.map_or(Duration::MAX, |one| now.moment.since(one.at))
    }

    /// Whether another member keeps up with this leader and answers. While nothing is written, one that is gone lacks nothing.
    pub(super) fn is_up(&self, member: PeerId, now: Now) -> bool {
        self.node.follows(member) && self.silence(member, now) < HEARD_MAX
    }

    /// Whether a member says that its directory is empty although the cluster knows it by another one.
    pub(super) fn is_lost(&self, member: PeerId, now: Now) -> bool {
        let heard = self.lives.heard.get(&member);
        let known = self.cluster.life(member).map_or(0, |known| known.life);
        heard.is_some_and(|one| {
            one.waits && one.life != known && now.moment.since(one.at) < HEARD_MAX
        })
    }

    /// Refuses a state that was made before this member was taken in.
    pub(super) fn check_life(&self, state: &Cluster) -> Result<(), String> {
        let known = state.life(self.config.member).map(|known| known.life);
        match self.standing() == Standing::Waits && known != Some(self.lives.own) {
            true => Err("it is older than this member: send a newer one".into()),
            false => Ok(()),
        }
    }

    /// Takes over what is newer.
    fn listen(&mut self, greeting: &Greeting) {
        let before = self.standing();
        self.lives.begun |= greeting.begun;
        if greeting.known != 0 && greeting.known_since >= self.lives.told.1 {
            self.lives.told = (greeting.known, greeting.known_since);
        }
        let standing = self.standing();
        if standing != before {
            tracing::info!(?standing, "heard what the others take this member for");
        }
    }

    /// Takes members in whose lives are not known, and sends the state to those that wait for it.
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

    /// Whether all others have said something to this member.
    pub(super) fn all_heard(&self) -> bool {
        let mut others = self.config.members.iter().map(|member| member.id);
        others.all(|id| id == self.config.member || self.lives.heard.contains_key(&id))
    }

    /// Whether whoever was not heard is down: it may be what the change of members is for.
    pub(super) fn has_heard_all_up(&self, now: Now) -> bool {
        let Leadership::Leader(office) = &self.leadership else {
            return false;
        };
        self.all_heard() || now.moment.since(office.since) >= HEARD_MAX
    }

    /// Whether no member is known that would stop at a command of this release.
    pub(super) fn nobody_lags(&self) -> bool {
        let mut heard = self.lives.heard.values();
        heard.all(|one| one.commands >= release::COMMANDS)
    }

    /// Whether every member runs a release that has lives, as far as the state knows.
    pub(super) fn all_members_told(&self) -> bool {
        let mut members = self.config.members.iter();
        members.all(|member| self.cluster.life(member.id).is_some())
    }

    /// Members that told their life while the state has none of them. None in a cluster of an earlier release before all
    /// have told theirs: who does not know the command stops at it.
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

    /// Somebody orders that the empty directory of a member takes the place of the one that is lost.
    pub(super) fn order_replacement(&mut self, member: PeerId, reply: OrderReply, now: Now) {
        match self.replacement(member, now) {
            Ok(admit) => {
                tracing::warn!(member = member.0, "member begins anew, as ordered");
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
            return Err(format!("member {id} leads: it has its data"));
        }
        let recent = |one: &&Heard| now.moment.since(one.at) < HEARD_MAX;
        let Some(heard) = self.lives.heard.get(&member).filter(recent) else {
            return Err(format!(
                "member {id} is not heard: start it with an empty directory, and with --join if members have changed since the cluster \
                 began, or another one with --join; then order it again"
            ));
        };
        let known = self.cluster.life(member).map_or(0, |known| known.life);
        if !heard.waits {
            return Err(format!(
                "member {id} has data in its directory: only an empty one takes the place of one that is lost"
            ));
        }
        if known == heard.life || known == 0 {
            return Err(format!(
                "member {id} is taken in by itself: it serves when it has the state"
            ));
        }
        let others = listed.iter().map(|id| PeerId(*id));
        let others = others.filter(|other| *other != member && *other != self.config.member);
        let whole = 1 + others.filter(|other| self.is_up(*other, now)).count();
        let majority = listed.len() / 2 + 1;
        if whole < majority {
            return Err(format!(
                "besides member {id}, {majority} members have to be up and have the whole log, {whole} are: \
                 start the others first"
            ));
        }
        Ok(AdmitMember {
            member_id: id,
            life: heard.life,
            replaces: known,
        })
    }
}
