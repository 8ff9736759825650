//! Placement drivers that lose their directory and return.
//!
//! *Place*: [`World::ambush_lost_member`] plans; [`World::lose_member`] carries out, or does nothing.
//!
//! *Life of a lost directory*: power loss → both disks are empty, of another life → the machine starts under its old id →
//! the others refuse it → after a while somebody orders the leader to take it in anew, again and again until it is a
//! member. Or it comes as a new member, learns, and takes the place of the one that it was.
//!
//! *Limits*: three members bear the loss of one. So a directory is lost only while all of them run, are members, and have
//! their lives in the state.
//!
//! *Next stop*: [`crate::run`].

use super::Action;
use crate::scheduler::Machine;
use crate::store::companion::MEMBERS;
use crate::world::World;
use std::time::Duration;
use yadkv_placement_core::{Member, Order, Standing};
use yadkv_proto::placementpb::MemberRole;

/// Between two orders to take a member in anew.
const ORDER_AGAIN: Duration = Duration::from_secs(1);

impl World {
    /// One placement driver misses the last entries, the one that has them beside the leader loses its directory, and the
    /// leader goes: the two that are left must not do without it.
    pub(super) fn ambush_lost_member(&mut self) {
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
            match power {
                true => Action::PowerLoss(machine, gone),
                false => Action::Crash(machine, gone),
            },
        );
    }

    /// Carries out what becomes of a placement driver's directory.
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
                let lives = member.cluster().lives().len();
                let votes = member.roster().voters().len() == self.pds.len();
                member.standing() == Standing::Member && lives == self.pds.len() && votes
            })
        };
        if !(0..self.pds.len()).all(whole) {
            return;
        }
        let machine = Machine::Pd(pd);
        self.kill(machine, true);
        // Its own list of members is that of the beginning: once they have changed it has to ask for a newer one.
        let changed = self.pds.iter().any(|host| host.id.0 > MEMBERS as u64);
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

    /// Somebody orders the leader to take a placement driver in anew, until it is a member.
    fn replace_member(&mut self, pd: usize) {
        let standing = self.member(pd).map(Member::standing);
        // One that has heard of nobody yet takes itself for a member of a cluster to come.
        let knows = self
            .member(pd)
            .is_some_and(|member| member.cluster_id().is_some());
        let (own, former) = (self.pds[pd].id, self.pds[pd].former);
        let votes = |member: &Member| member.roster().role(own) == Some(MemberRole::Voter);
        if standing == Some(Standing::Member) && knows && self.member(pd).is_some_and(votes) {
            self.pds[pd].former = None;
            return;
        }
        let order = match (standing, former) {
            (Some(Standing::Lost), None) => Some(Order::ReplaceMember(own, None)),
            (Some(_), Some(former)) => Some(Order::ReplaceMember(former, Some(own))),
            _ => None,
        };
        if let (Some(leader), Some(order)) = (self.pd_leader(), order) {
            self.pds[leader].order(&self.scheduler, order);
        }
        self.follow(ORDER_AGAIN, Action::ReplaceMember(pd));
    }
}
