//! Online membership changes of PD itself.
//!
//! 1. A new member sends `JoinMember` with its incarnation. A conf change adds it as a learner, and
//!    the response carries its id.
//! 2. It opens with that id, reports an empty directory, and receives a snapshot.
//! 3. An admin command promotes it, either as an additional voter or to replace one.
//!
//! Each entry holds the complete new membership, one conf change away from the old, and only one is
//! in flight. A replacement takes two, and any leader completes it. A change is rejected unless a
//! quorum of the new voters is up and caught up. The leader transfers leadership before it is
//! removed.
//!
//! `JoinMember` is idempotent for one incarnation. A learner that retries with a new directory is
//! admitted again. See section 6 of the Raft paper and section 4.2 of the thesis.

use super::call::{Call, Refusal, Reply};
use super::order::{Order, OrderReply};
use super::write::Purpose;
use super::{GROUP, Leadership, Member, OpenError};
use crate::cluster::Cluster;
use crate::cluster::record::{self, FORMAT};
use crate::config::VOTERS_MAX;
use crate::replica::membership::{MEMBERS_MAX, Roster};
use crate::service::query::header;
use prost::Message;
use yadkv_consensus::{MEMBERS_ENTRY, Members, MembersChange};
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::PeerId;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{AdmitMember, MemberRecord, MemberRole, MembersEntry};
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{JoinMemberRequest, JoinMemberResponse, LogEntry, MemberPlace};

pub(super) type Step = (MembersChange, Members);

enum Entrance {
    /// This incarnation has already joined.
    Known(PeerId),
    /// A learner has returned with a new directory.
    Anew(AdmitMember),
    New(PeerId),
}

impl Member {
    /// Returns whether the group has never had another member. The log is checked too, because the
    /// state may lag behind it after a crash.
    pub(super) fn has_always_been_alone(&self) -> Result<bool, OpenError> {
        let (cluster, own) = (&self.cluster, self.config.member);
        if self.config.listed() != [own.0] || !cluster.members().is_empty() {
            return Ok(false);
        }
        let (first, last) = (cluster.applied().0.next(), self.node.last_index());
        for entry in self.log.all_entries(GROUP, first, last) {
            if brings_others(&entry?, own) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles `JoinMember`.
    pub(super) fn join_member(&mut self, request: JoinMemberRequest, reply: Reply, now: Now) {
        match self.entrance(&request, now) {
            Err(refusal) => reply(Err(refusal)),
            Ok(Entrance::Known(id)) => self.answer_join(id, reply),
            Ok(Entrance::Anew(admit)) => {
                let id = PeerId(admit.member_id);
                self.write(Operation::AdmitMember(admit), Purpose::Join(reply, id));
            }
            Ok(Entrance::New(id)) => {
                let next = self.roster.joined_by(id, &request.address);
                tracing::info!(
                    member = id.0,
                    address = request.address,
                    "member is joining"
                );
                self.step_to(&next, request.life, Purpose::Join(reply, id), now);
            }
        }
    }

    fn entrance(&self, request: &JoinMemberRequest, now: Now) -> Result<Entrance, Refusal> {
        let invalid = |reason: String| Err(Refusal::Invalid(reason));
        let port = request
            .address
            .rsplit_once(':')
            .map(|(_, port)| port.parse());
        if request.life == 0 || !matches!(port, Some(Ok(1..=u16::MAX))) {
            return invalid(format!("{:?} is not host:port", request.address));
        }
        if request.commands < release::COMMANDS {
            return invalid(
                "a new member must run the same release as the others, or a later one".into(),
            );
        }
        let lives = self.cluster.lives();
        if let Some(known) = lives.iter().find(|known| known.life == request.life) {
            return Ok(Entrance::Known(PeerId(known.member_id)));
        }
        let mut members = self.roster.records().iter();
        if let Some(same) = members.find(|member| member.address == request.address) {
            let id = same.id;
            if same.role() != MemberRole::Learner {
                return invalid(format!(
                    "address {} belongs to voting member {id}: if its data is lost, restart it \
                     with an empty directory and without --join, and follow the advice in its \
                     log; otherwise give the new member its own address",
                    request.address
                ));
            }
            return Ok(Entrance::Anew(AdmitMember {
                member_id: id,
                life: request.life,
                replaces: self.cluster.life(PeerId(id)).map_or(0, |known| known.life),
            }));
        }
        if self.roster.records().len() >= MEMBERS_MAX {
            return invalid(format!(
                "there are {MEMBERS_MAX} members: remove one first (`yadkv ctl member remove ID`)"
            ));
        }
        // After one membership change, every member supports the entry.
        let begun = !self.cluster.members().is_empty();
        if !(begun || self.all_members_told() && self.nobody_lags() && self.has_heard_all_up(now)) {
            return Err(Refusal::Unavailable(
                "a member runs an earlier release or has not been reached yet: start all \
                 members with this release and retry",
            ));
        }
        let highest = self.roster.records().iter().map(|member| member.id + 1);
        let next = highest
            .max()
            .unwrap_or(1)
            .max(self.cluster.member_id_bound());
        Ok(Entrance::New(PeerId(next)))
    }

    /// Sends a new member its id and the member list.
    pub(super) fn answer_join(&self, id: PeerId, reply: Reply) {
        let place = |member: &MemberRecord| MemberPlace {
            id: member.id,
            address: member.address.clone(),
        };
        reply(Ok(PdResponse::JoinMember(JoinMemberResponse {
            header: header(self.cluster_id_on_wire()),
            member_id: id.0,
            members: self.roster.records().iter().map(place).collect(),
        })));
    }

    pub(super) fn order_vote(&mut self, id: PeerId, reply: OrderReply, now: Now) {
        let next = self.roster.voting(id);
        let refused = match self.roster.role(id) {
            Some(MemberRole::Learner) if !self.is_up(id, now) => Err(behind(id)),
            Some(MemberRole::Learner) => self.keeps_majority(&next, now),
            Some(_) => Err(format!("member {} is already a voter", id.0)),
            None => Err(self.unknown_member(id)),
        };
        self.order_step(refused.map(|()| next), reply, now);
    }

    pub(super) fn order_removal(
        &mut self,
        id: PeerId,
        reply: OrderReply,
        deadline: Moment,
        now: Now,
    ) {
        if id == self.config.member && self.roster.voters().len() > 1 {
            // The next leader executes the command.
            self.hand_over(now);
            return self.park(Call::Order(Order::RemoveMember(id), reply), deadline);
        }
        let next = self.roster.without(id);
        let refused = match self.roster.role(id) {
            Some(_) if next.voters().is_empty() => Err("the last member cannot be removed".into()),
            Some(MemberRole::Learner) => Ok(()),
            Some(_) => self.keeps_majority(&next, now),
            None => Err(self.unknown_member(id)),
        };
        self.order_step(refused.map(|()| next), reply, now);
    }

    /// Replaces a voter with a learner, which need not be named if there is only one.
    pub(super) fn order_succession(
        &mut self,
        (old, new): (PeerId, Option<PeerId>),
        reply: OrderReply,
        deadline: Moment,
        now: Now,
    ) {
        let learners = self.roster.learners();
        let new = match (new, &learners[..]) {
            (Some(new), _) => new,
            (None, [only]) if !self.is_lost(old, now) => *only,
            // Replace the member with its own new incarnation.
            _ => return self.order_replacement(old, reply, now),
        };
        if old == self.config.member {
            self.hand_over(now);
            let order = Order::ReplaceMember(old, Some(new));
            return self.park(Call::Order(order, reply), deadline);
        }
        let next = self.roster.replacing(old, new);
        let refused = match (self.roster.role(old), self.roster.role(new)) {
            (Some(MemberRole::Voter), Some(MemberRole::Learner)) if !self.is_up(new, now) => {
                Err(behind(new))
            }
            (Some(MemberRole::Voter), Some(MemberRole::Learner)) => {
                self.keeps_majority(&next.settled(), now)
            }
            (Some(MemberRole::Voter), Some(_)) => {
                Err(format!("member {} is already a voter", new.0))
            }
            (Some(_), _) => Err(format!("member {} is not a voter: remove it", old.0)),
            (None, _) => Err(self.unknown_member(old)),
        };
        self.order_step(refused.map(|()| next), reply, now);
    }

    /// Transfers leadership. The command succeeds when it reaches the target as the leader.
    pub(super) fn order_lead(&mut self, id: PeerId, reply: OrderReply, deadline: Moment, now: Now) {
        let refused = match self.roster.role(id) {
            Some(_) if id == self.config.member => return reply(Ok(())),
            Some(MemberRole::Learner) => format!("member {} is not a voter", id.0),
            Some(_) if !self.is_up(id, now) => behind(id),
            Some(_) => {
                // A failed transfer is retried on the next tick.
                let _ = self.node.transfer_leader(id, now.moment);
                return self.park(Call::Order(Order::LeadMember(id), reply), deadline);
            }
            None => self.unknown_member(id),
        };
        reply(Err(Refusal::Invalid(refused)));
    }

    fn unknown_member(&self, id: PeerId) -> String {
        let members = self.roster.records().iter().map(|member| member.id);
        format!(
            "there is no member {}: the members are {:?}",
            id.0,
            members.collect::<Vec<_>>()
        )
    }

    /// Checks that a quorum of the future voters is up and caught up.
    fn keeps_majority(&self, next: &Roster, now: Now) -> Result<(), String> {
        let voters = next.voters();
        if voters.len() > VOTERS_MAX {
            return Err(format!(
                "there are already {VOTERS_MAX} voters: remove one first"
            ));
        }
        let majority = voters.len() / 2 + 1;
        let whole = |id: &&PeerId| **id == self.config.member || self.is_up(**id, now);
        let whole = voters.iter().filter(whole).count();
        match whole < majority {
            true => Err(format!(
                "of the {} members that would vote, {majority} must be up and caught up, but \
                 only {whole} are: start the others first",
                voters.len()
            )),
            false => Ok(()),
        }
    }

    fn order_step(&mut self, next: Result<Roster, String>, reply: OrderReply, now: Now) {
        match next {
            Ok(next) => self.step_to(&next, 0, Purpose::Members(reply), now),
            Err(reason) => reply(Err(Refusal::Invalid(reason))),
        }
    }

    /// Proposes the conf change that leads to `next`.
    fn step_to(&mut self, next: &Roster, life: u64, purpose: Purpose, now: Now) {
        let busy = Refusal::Unavailable(
            "a membership change or leader transfer is in progress: retry later",
        );
        let Some(change) = self.roster.step_to(next) else {
            return purpose.refuse(busy);
        };
        let entry = MembersEntry {
            format: FORMAT,
            members: next.records().to_vec(),
            life,
        };
        let entry = record::encode(&entry);
        let Leadership::Leader(office) = &mut self.leadership else {
            return purpose.refuse(Refusal::NotLeader { leader: None });
        };
        match self.node.propose_change(&change, entry, now.moment) {
            Ok(proposal) => office.writing.note(proposal, vec![purpose]),
            Err(_) => purpose.refuse(busy),
        }
    }

    /// Leaves joint consensus, if the group is in it.
    pub(super) fn keep_settled(&mut self, now: Now) {
        if !self.roster.is_joint() || self.node.is_changing() {
            return;
        }
        match self.roster.role(self.config.member) {
            Some(MemberRole::Leaving) => self.hand_over(now),
            _ => self.step_to(&self.roster.settled(), 0, Purpose::Nothing, now),
        }
    }

    pub(super) fn apply_members(&mut self, entry: &LogEntry) -> Result<(), String> {
        let decoded = MembersEntry::decode(entry.context.clone());
        let decoded = decoded.map_err(|error| error.to_string())?;
        if decoded.format != FORMAT {
            let format = decoded.format;
            return Err(format!(
                "format {format}, but this release supports {FORMAT}"
            ));
        }
        let next = Roster::of(&decoded.members, &self.config);
        let change = self.roster.step_to(&next);
        let change =
            change.ok_or("the new membership is not one conf change away from the old one")?;
        self.steps.push((change, next.raft()));
        self.cluster.set_members(decoded);
        self.take_roster();
        Ok(())
    }

    /// Adopts the membership of the replicated state.
    pub(super) fn take_roster(&mut self) {
        let changed = !self.cluster.members().is_empty();
        let roster = Roster::of(self.cluster.members(), &self.config);
        if roster != self.roster {
            let members = roster.records().iter();
            let shown: Vec<_> = members
                .map(|member| {
                    format!(
                        "{} {} {}",
                        member.id,
                        member.address,
                        member.role().as_str_name()
                    )
                })
                .collect();
            tracing::info!(members = shown.join(", "), "membership changed");
        }
        if let Some(known) = self.config.members.first().filter(|_| changed) {
            self.config.members = roster.addresses(&known.client_url);
        }
        self.roster = roster;
        self.forget_strangers();
    }

    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns whether a member id has been removed, so that its messages are ignored.
    pub fn has_removed(&self, member: PeerId) -> bool {
        member.0 < self.cluster.member_id_bound() && self.roster.get(member).is_none()
    }
}

fn behind(id: PeerId) -> String {
    format!(
        "member {} is unreachable or not caught up: start it, or retry later",
        id.0
    )
}

/// Returns whether an entry adds other members. An undecodable entry counts as doing so.
fn brings_others(entry: &LogEntry, own: PeerId) -> bool {
    if entry.kind == MEMBERS_ENTRY {
        return true;
    }
    let Ok(commands) = Cluster::decode(&entry.data) else {
        return true;
    };
    commands.into_iter().any(|command| match command.operation {
        Some(Operation::FormCluster(form)) => form.member_ids != [own.0],
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::placementpb::{Command, Entry, FormCluster, RaiseIdBound};

    #[test]
    fn the_log_knows_whether_a_member_is_alone() {
        let entry = |operation: Operation| LogEntry {
            data: Entry {
                format: FORMAT,
                commands: vec![Command {
                    operation: Some(operation),
                }],
            }
            .encode_to_vec()
            .into(),
            ..LogEntry::default()
        };
        let forms = |member_ids: &[u64]| {
            entry(Operation::FormCluster(FormCluster {
                cluster_id: 7,
                member_ids: member_ids.to_vec(),
            }))
        };
        let members = LogEntry {
            kind: MEMBERS_ENTRY,
            ..LogEntry::default()
        };
        let damaged = LogEntry {
            data: "?".into(),
            ..LogEntry::default()
        };
        let other = entry(Operation::RaiseIdBound(RaiseIdBound::default()));
        let cases = [
            (LogEntry::default(), false),
            (forms(&[1]), false),
            (other, false),
            (forms(&[1, 2, 3]), true),
            (members, true),
            (damaged, true),
        ];
        for (entry, brings) in cases {
            assert_eq!(brings_others(&entry, PeerId(1)), brings, "{entry:?}");
        }
    }
}
