//! PD members that lose their data directory.
//!
//! The member restarts empty after a power loss. Under its old id it has a new incarnation, which
//! the others reject until a simulated operator readmits it. Alternatively it joins as a new
//! learner and replaces its former self.
//!
//! Three members tolerate only one loss, so this fault requires that all are running, are admitted
//! voters, and have their incarnations recorded.

use crate::fault::Action;
use crate::machine::Machine;
use crate::machine::PD_MEMBERS;
use crate::world::World;
use std::time::Duration;
use yadkv_placement_core::{AdminCommand, Member, MemberStatus};
use yadkv_proto::placementpb::MemberRole;

/// The retry interval for replacing a member.
const ADMIN_RETRY: Duration = Duration::from_secs(1);

impl World {
    /// Isolates one follower, wipes the other and takes the leader down. The two remaining members
    /// lack committed entries and must not form a quorum.
    pub(super) fn compound_lost_member(&mut self) {
        let Some(leader) = self.pd_leader() else {
            return;
        };
        let mut others: Vec<usize> = (0..self.pds.len()).filter(|pd| *pd != leader).collect();
        let lost = others.remove(self.below(others.len() as u64) as usize);
        let (alone, down) = (self.millis(400, 2000), self.millis(5, 60));
        for behind in others {
            self.at_once(Action::Isolate(Machine::Pd(behind), alone));
        }
        let before = self.millis(5, 120);
        self.later(alone.saturating_sub(before), Action::LoseMember(lost, down));
        let (gone, power) = (self.millis(1500, 4000), self.chance(500));
        let machine = Machine::Pd(leader);
        self.later(
            alone.saturating_sub(Duration::from_millis(2)),
            if power {
                Action::PowerLoss(machine, gone)
            } else {
                Action::Crash(machine, gone)
            },
        );
    }

    /// Executes an action on a PD member's data directory.
    pub(super) fn act_on_member(&mut self, action: Action) {
        match action {
            Action::LoseMember(pd, down) => self.lose_member(pd, down),
            Action::ReplaceMember(pd) => self.replace_member(pd),
            _ => {}
        }
    }

    fn member(&self, pd: usize) -> Option<&Member> {
        self.pds[pd].process.as_ref().map(|process| &process.member)
    }

    fn lose_member(&mut self, pd: usize, down: Duration) {
        let whole = |pd: usize| {
            self.member(pd).is_some_and(|member| {
                let lives = member.cluster().incarnations().len();
                let votes = member.membership().voters().len() == self.pds.len();
                member.status() == MemberStatus::Active && lives == self.pds.len() && votes
            })
        };
        if !(0..self.pds.len()).all(whole) {
            return;
        }
        let machine = Machine::Pd(pd);
        self.kill(machine, true);
        // The member's configuration lists the initial members, so after a membership change it has
        // to join.
        let changed = self.pds.iter().any(|host| host.id.0 > PD_MEMBERS as u64);
        let as_new = self.chance(500) || changed;
        self.pds[pd].lose_disks(as_new);
        {
            let mut scheduler = self.scheduler.lock();
            crate::note!(scheduler, "{machine} has lost its directory");
        }
        self.follow(down, Action::Boot(machine));
        let later = self.millis(1000, 5000);
        self.follow(down + later, Action::ReplaceMember(pd));
    }

    /// Asks the leader to readmit or replace a member, and retries until it is a voter.
    fn replace_member(&mut self, pd: usize) {
        let standing = self.member(pd).map(Member::status);
        // Before it hears from the others, an empty member believes that it is bootstrapping a new
        // cluster.
        let knows = self
            .member(pd)
            .is_some_and(|member| member.cluster_id().is_some());
        let (own, former) = (self.pds[pd].id, self.pds[pd].former);
        let votes = |member: &Member| member.membership().role(own) == Some(MemberRole::Voter);
        if standing == Some(MemberStatus::Active) && knows && self.member(pd).is_some_and(votes) {
            self.pds[pd].former = None;
            return;
        }
        let order = match (standing, former) {
            (Some(MemberStatus::Lost), None) => Some(AdminCommand::ReplaceMember(own, None)),
            (Some(_), Some(former)) => Some(AdminCommand::ReplaceMember(former, Some(own))),
            _ => None,
        };
        if let (Some(leader), Some(order)) = (self.pd_leader(), order) {
            self.pds[leader].order(&self.scheduler, order);
        }
        self.follow(ADMIN_RETRY, Action::ReplaceMember(pd));
    }
}
