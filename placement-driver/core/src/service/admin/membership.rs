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

use crate::config::VOTERS_MAX;
use crate::error::RequestError;
use crate::replica::Replica;
use crate::replica::membership::{MEMBERS_MAX, Membership};
use crate::replica::write::{Callback, ProposalQueue};
use crate::service::call::{AdminCommand, AdminReply, Call, Reply};
use crate::service::completion::Completion;
use crate::service::parked::ParkedCalls;
use crate::service::query::header;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::PeerId;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{AdmitMember, MemberRecord, MemberRole};
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{JoinMemberRequest, JoinMemberResponse, MemberPlace};

/// The context of this service, which is the only one that may change the replica.
pub(crate) struct MembershipContext<'a> {
    pub(crate) replica: &'a mut Replica,
    pub(crate) proposals: &'a mut ProposalQueue<Completion>,
    pub(crate) parked: &'a mut ParkedCalls,
    pub(crate) now: Now,
}

enum JoinPlan {
    /// This incarnation has already joined.
    Known(PeerId),
    /// A learner has returned with a new directory.
    Readmit(AdmitMember),
    New(PeerId),
}

#[derive(Default)]
pub(crate) struct MembershipService {
    /// True while automatic admissions are in flight.
    admitting: bool,
}

impl MembershipService {
    /// Admits the first incarnations of members, and sends snapshots to those that wait for one.
    pub(crate) fn admit_members(&mut self, ctx: &mut MembershipContext<'_>) {
        let admissions = ctx.replica.pending_admissions();
        if !admissions.is_empty() && !self.admitting {
            self.admitting = true;
            for admit in admissions {
                let admit = Operation::AdmitMember(admit);
                ctx.proposals.queue(admit, Completion::Admission(None));
            }
        }
        ctx.replica.send_initial_snapshots(ctx.now);
    }

    /// Records that an automatic admission was applied or dropped.
    pub(crate) fn on_admission_finished(&mut self) {
        self.admitting = false;
    }

    /// Handles `JoinMember`.
    pub(crate) fn join(
        &self,
        ctx: &mut MembershipContext<'_>,
        request: JoinMemberRequest,
        reply: Reply,
    ) {
        match self.plan_join(ctx, &request) {
            Err(error) => reply(Err(error)),
            Ok(JoinPlan::Known(id)) => respond_to_join(ctx, id, reply),
            Ok(JoinPlan::Readmit(admit)) => {
                let id = PeerId(admit.member_id);
                ctx.proposals
                    .queue(Operation::AdmitMember(admit), Completion::Join(reply, id));
            }
            Ok(JoinPlan::New(id)) => {
                let next = ctx.replica.membership().with_learner(id, &request.address);
                tracing::info!(
                    member = id.0,
                    address = request.address,
                    "member is joining"
                );
                propose(ctx, &next, request.life, Completion::Join(reply, id));
            }
        }
    }

    fn plan_join(
        &self,
        ctx: &MembershipContext<'_>,
        request: &JoinMemberRequest,
    ) -> Result<JoinPlan, RequestError> {
        let invalid = |reason: String| Err(RequestError::Invalid(reason));
        let port = request
            .address
            .rsplit_once(':')
            .map(|(_, port)| port.parse());
        if request.life == 0 || !matches!(port, Some(Ok(1..=u16::MAX))) {
            return invalid(format!("{:?} is not host:port", request.address));
        }
        if request.commands < release::OLDEST_COMMANDS {
            return invalid(format!(
                "the new member runs a release before {}: start it with the release of the others",
                release::OLDEST
            ));
        }
        // The persisted level would not suffice, because a `RaiseLevel` may be in flight.
        if request.commands < release::COMMANDS {
            return invalid(
                "a new member must run the same release as the others, or a later one".into(),
            );
        }
        let incarnations = ctx.replica.cluster().incarnations();
        if let Some(known) = incarnations.iter().find(|known| known.life == request.life) {
            return Ok(JoinPlan::Known(PeerId(known.member_id)));
        }
        let mut members = ctx.replica.membership().records().iter();
        if let Some(same) = members.find(|member| member.address == request.address) {
            let id = same.id;
            // A voter's lost directory had votes, so only an admin may replace it. A learner's had none.
            if same.role() != MemberRole::Learner {
                return invalid(format!(
                    "address {} belongs to voting member {id}: if its directory is lost, run \
                     `yadkv ctl member remove {id}`, start it again with --join, and promote it with \
                     `yadkv ctl member add`; otherwise give the new member its own address",
                    request.address
                ));
            }
            return Ok(JoinPlan::Readmit(AdmitMember {
                member_id: id,
                life: request.life,
                replaces: ctx
                    .replica
                    .cluster()
                    .incarnation(PeerId(id))
                    .map_or(0, |known| known.life),
            }));
        }
        if ctx.replica.membership().records().len() >= MEMBERS_MAX {
            return invalid(format!(
                "there are {MEMBERS_MAX} members: remove one first (`yadkv ctl member remove ID`)"
            ));
        }
        // A removed member's id is never used again, because its directory may still be started.
        let highest = ctx
            .replica
            .membership()
            .records()
            .iter()
            .map(|member| member.id + 1);
        let next = highest
            .max()
            .unwrap_or(1)
            .max(ctx.replica.cluster().member_id_bound());
        Ok(JoinPlan::New(PeerId(next)))
    }
}

/// Sends a new member its id and the member list.
pub(crate) fn respond_to_join(ctx: &MembershipContext<'_>, id: PeerId, reply: Reply) {
    let place = |member: &MemberRecord| MemberPlace {
        id: member.id,
        address: member.address.clone(),
    };
    reply(Ok(PdResponse::JoinMember(JoinMemberResponse {
        header: header(ctx.replica.cluster().id().unwrap_or_default().0),
        member_id: id.0,
        members: ctx
            .replica
            .membership()
            .records()
            .iter()
            .map(place)
            .collect(),
    })));
}

pub(crate) fn promote(ctx: &mut MembershipContext<'_>, id: PeerId, reply: AdminReply) {
    let next = ctx.replica.membership().with_voter(id);
    let checked = match ctx.replica.membership().role(id) {
        Some(MemberRole::Learner) if !ctx.replica.is_up(id, ctx.now) => Err(not_caught_up(id)),
        Some(MemberRole::Learner) => check_quorum(ctx, &next),
        Some(_) => Err(format!("member {} is already a voter", id.0)),
        None => Err(unknown_member(ctx, id)),
    };
    propose_or_reject(ctx, checked.map(|()| next), reply);
}

pub(crate) fn remove(
    ctx: &mut MembershipContext<'_>,
    id: PeerId,
    reply: AdminReply,
    deadline: Moment,
) {
    if id == ctx.replica.config().member && ctx.replica.membership().voters().len() > 1 {
        // The next leader executes the command.
        ctx.replica.resign(ctx.now);
        return ctx
            .parked
            .park(Call::Admin(AdminCommand::RemoveMember(id), reply), deadline);
    }
    let next = ctx.replica.membership().without(id);
    let checked = match ctx.replica.membership().role(id) {
        Some(_) if next.voters().is_empty() => Err("the last member cannot be removed".into()),
        Some(MemberRole::Learner) => Ok(()),
        Some(_) => check_quorum(ctx, &next),
        None => Err(unknown_member(ctx, id)),
    };
    propose_or_reject(ctx, checked.map(|()| next), reply);
}

/// Replaces a voter with a learner, which need not be named if there is only one.
pub(crate) fn replace(
    ctx: &mut MembershipContext<'_>,
    old: PeerId,
    new: Option<PeerId>,
    reply: AdminReply,
    deadline: Moment,
) {
    let learners = ctx.replica.membership().learners();
    let new = match (new, &learners[..]) {
        (Some(new), _) => new,
        (None, [only]) if !ctx.replica.is_lost(old, ctx.now) => *only,
        // Replace the member with its own new incarnation.
        _ => return readmit(ctx, old, reply),
    };
    if old == ctx.replica.config().member {
        ctx.replica.resign(ctx.now);
        let command = AdminCommand::ReplaceMember(old, Some(new));
        return ctx.parked.park(Call::Admin(command, reply), deadline);
    }
    let next = ctx.replica.membership().enter_joint(old, new);
    let checked = match (
        ctx.replica.membership().role(old),
        ctx.replica.membership().role(new),
    ) {
        (Some(MemberRole::Voter), Some(MemberRole::Learner))
            if !ctx.replica.is_up(new, ctx.now) =>
        {
            Err(not_caught_up(new))
        }
        (Some(MemberRole::Voter), Some(MemberRole::Learner)) => {
            check_quorum(ctx, &next.leave_joint())
        }
        (Some(MemberRole::Voter), Some(_)) => Err(format!("member {} is already a voter", new.0)),
        (Some(_), _) => Err(format!("member {} is not a voter: remove it", old.0)),
        (None, _) => Err(unknown_member(ctx, old)),
    };
    propose_or_reject(ctx, checked.map(|()| next), reply);
}

/// Admits the empty directory of a member in place of its lost one.
fn readmit(ctx: &mut MembershipContext<'_>, member: PeerId, reply: AdminReply) {
    match ctx.replica.readmission(member, ctx.now) {
        Ok(admit) => {
            tracing::warn!(
                member = member.0,
                "admitting the member with an empty directory, as requested"
            );
            let admit = Operation::AdmitMember(admit);
            ctx.proposals
                .queue(admit, Completion::Admission(Some(reply)));
        }
        Err(reason) => reply(Err(RequestError::Invalid(reason))),
    }
}

/// Transfers leadership. The command succeeds when it reaches the target as the leader.
pub(crate) fn transfer_leader(
    ctx: &mut MembershipContext<'_>,
    id: PeerId,
    reply: AdminReply,
    deadline: Moment,
) {
    let checked = match ctx.replica.membership().role(id) {
        Some(_) if id == ctx.replica.config().member => return reply(Ok(())),
        Some(MemberRole::Learner) => format!("member {} is not a voter", id.0),
        Some(_) if !ctx.replica.is_up(id, ctx.now) => not_caught_up(id),
        Some(_) => {
            // A failed transfer is retried on the next tick.
            ctx.replica.transfer_leader(id, ctx.now);
            return ctx.parked.park(
                Call::Admin(AdminCommand::TransferPdLeader(id), reply),
                deadline,
            );
        }
        None => unknown_member(ctx, id),
    };
    reply(Err(RequestError::Invalid(checked)));
}

/// Leaves joint consensus, if the group is in it.
pub(crate) fn leave_joint(ctx: &mut MembershipContext<'_>) {
    if !ctx.replica.membership().is_joint() || ctx.replica.node().has_pending_conf_change() {
        return;
    }
    match ctx.replica.membership().role(ctx.replica.config().member) {
        Some(MemberRole::Leaving) => ctx.replica.resign(ctx.now),
        _ => propose(
            ctx,
            &ctx.replica.membership().leave_joint(),
            0,
            Completion::Nothing,
        ),
    }
}

fn propose_or_reject(
    ctx: &mut MembershipContext<'_>,
    next: Result<Membership, String>,
    reply: AdminReply,
) {
    match next {
        Ok(next) => propose(ctx, &next, 0, Completion::Members(reply)),
        Err(reason) => reply(Err(RequestError::Invalid(reason))),
    }
}

fn propose(
    ctx: &mut MembershipContext<'_>,
    next: &Membership,
    incarnation: u64,
    completion: Completion,
) {
    match ctx.replica.propose_membership(next, incarnation, ctx.now) {
        Some(proposal) => ctx.proposals.track(proposal, vec![completion]),
        None => completion.reject(RequestError::Unavailable(
            "a membership change or leader transfer is in progress: retry later",
        )),
    }
}

/// Checks that a quorum of the future voters is up and caught up.
fn check_quorum(ctx: &MembershipContext<'_>, next: &Membership) -> Result<(), String> {
    let voters = next.voters();
    if voters.len() > VOTERS_MAX {
        return Err(format!(
            "there are already {VOTERS_MAX} voters: remove one first"
        ));
    }
    let majority = voters.len() / 2 + 1;
    let healthy =
        |id: &&PeerId| **id == ctx.replica.config().member || ctx.replica.is_up(**id, ctx.now);
    let healthy = voters.iter().filter(healthy).count();
    // The new voters must commit every later entry, including one that would undo this change.
    if healthy < majority {
        Err(format!(
            "of the {} members that would vote, {majority} must be up and caught up, but \
                 only {healthy} are: start the others first",
            voters.len()
        ))
    } else {
        Ok(())
    }
}

fn unknown_member(ctx: &MembershipContext<'_>, id: PeerId) -> String {
    let members = ctx
        .replica
        .membership()
        .records()
        .iter()
        .map(|member| member.id);
    format!(
        "there is no member {}: the members are {:?}",
        id.0,
        members.collect::<Vec<_>>()
    )
}

fn not_caught_up(id: PeerId) -> String {
    format!(
        "member {} is unreachable or not caught up: start it, or retry later",
        id.0
    )
}
