//! Operators: multi-step changes to a region, tracked from proposal to completion.
//!
//! [`Operators::add`] starts an operator. Heartbeat responses carry its current step to the
//! region's leader, and later heartbeats show its progress. It ends in one of three states:
//!
//! | status | condition |
//! |---|---|
//! | Success | the last step is done, or the region has merged into its target |
//! | Cancel | the region split or left the map, a merge rolled back, a step became impossible, or on request |
//! | Timeout | a step exceeded `schedule.operator_timeout` plus one second per MiB copied |
//!
//! A region has at most one operator, and a merge target has none. Proposers enforce the store
//! limits in [`super::store_limit`]. The last [`HISTORY_MAX`] finished operators, and each region's last
//! successful one, are kept for diagnostics.
//!
//! # Example
//!
//! An operator moves a replica from store 3 to store 4:
//!
//! | the heartbeat shows | current step | PD responds |
//! |---|---|---|
//! | voters 1, 2, 3 | `AddLearner` | Add a learner on 4. |
//! | learner 4, lagging | `Exchange` | Nothing. |
//! | learner 4, caught up | `Exchange` | Promote 4 and demote 3. |
//! | 4 incoming, 3 demoting | `LeaveJoint` | Leave the joint state. |
//! | voters 1, 2, 4 and learner 3 | `Remove` | Remove 3. |
//! | voters 1, 2, 4 | none | Nothing: the operator has succeeded. |
//!
//! Only a heartbeat advances an operator, so a lost response costs only time. The region has three voters
//! after every step, so an operator can end anywhere and needs no undo. The replica checker deals with a
//! learner or a joint state that it leaves behind.

pub mod rates;
pub mod step;

use crate::cluster::id_allocator::IdAllocator;
use crate::cluster::region_map::epoch_of;
use crate::config::ScheduleConfig;
use rates::RecentChanges;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use step::{Instruction, Progress, Reported, Step};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::time::Moment;

pub const HISTORY_MAX: usize = 64;

/// The interval after which a step is sent again, because the leader may have rejected or missed
/// it.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Running,
    Success,
    Cancel,
    Timeout,
}

impl Status {
    fn may_become(self, next: Self) -> bool {
        self == Self::Running && next != Self::Running
    }
}

/// A proposed, running or finished operator.
#[derive(Clone, Debug, PartialEq)]
pub struct Operator {
    pub region: RegionId,
    /// The region version for which the operator was created. A split invalidates it.
    pub version: u64,
    /// The last observed `conf_ver`. `PrepareMerge` increments both parts of the epoch, whereas a
    /// split increments only the version.
    pub conf_ver: u64,
    pub steps: Vec<Step>,
    /// The number of completed steps.
    pub done: usize,
    /// A human-readable reason.
    pub reason: String,
    /// True for a manual operator, which pre-empts those of the schedulers.
    pub is_manual: bool,
    /// The size of the replica that it creates, or 0 if unknown.
    pub bytes: u64,
    /// The start of the current step.
    pub step_started: Moment,
    /// The time at which a step was last sent.
    pub last_sent: Moment,
    pub status: Status,
}

impl Operator {
    pub fn new(id: RegionId, region: &Region, steps: Vec<Step>, reason: String) -> Self {
        Self {
            region: id,
            version: epoch_of(region).version,
            conf_ver: epoch_of(region).conf_ver,
            steps,
            done: 0,
            reason,
            is_manual: false,
            bytes: 0,
            step_started: Moment::default(),
            last_sent: Moment::default(),
            status: Status::Running,
        }
    }

    /// Returns the current step, or `None` when all are done.
    pub fn step(&self) -> Option<&Step> {
        self.steps.get(self.done)
    }

    /// Returns the store on which the operator creates a replica, until that replica is a voter.
    pub fn new_replica_store(&self) -> Option<StoreId> {
        self.steps
            .iter()
            .enumerate()
            .find_map(|(at, step)| match step {
                Step::AddLearner(peer) if at + 1 >= self.done => Some(StoreId(peer.store_id)),
                _ => None,
            })
    }

    /// Returns whether the operator copies a replica for another reason than a merge.
    pub fn is_copy(&self) -> bool {
        let mut steps = self.steps.iter();
        self.target().is_none() && steps.any(|step| matches!(step, Step::AddLearner(_)))
    }

    /// Returns the store that sends the snapshot: `will_lead`, unless leadership is transferred
    /// only after the learner is added.
    pub fn sender(&self, will_lead: Option<StoreId>) -> Option<StoreId> {
        let mut later = self.steps.iter();
        later.find(|step| matches!(step, Step::AddLearner(_)))?;
        let leads = later.find_map(|step| match step {
            Step::TransferLeader { from, .. } => Some(*from),
            _ => None,
        });
        leads.or(will_lead)
    }

    /// Returns the merge target.
    pub fn target(&self) -> Option<RegionId> {
        match self.steps.last() {
            Some(Step::Merge(target)) => Some(*target),
            _ => None,
        }
    }

    /// Advances to the next step. Returns false if that needs an id and none is available.
    ///
    /// A learner added by a later step gets a fresh id: other peers may have come and gone on its
    /// store in the meantime, and the store would reject an older id.
    fn advance(&mut self, ids: &mut IdAllocator, now: Moment) -> bool {
        assert!(self.done < self.steps.len(), "a step is running");
        if let Some(Step::AddLearner(Peer { id: old, .. })) = self.steps.get(self.done + 1) {
            let old = *old;
            let Some(new) = ids.allocate(1) else {
                return false;
            };
            let later = &mut self.steps[self.done + 1..];
            later
                .iter_mut()
                .for_each(|step| step.set_peer_id(old, new.start));
        }
        self.done += 1;
        self.step_started = now;
        true
    }

    /// Returns whether only the merge step remains, so that the region may be prepared or leave the
    /// map.
    fn is_merging(&self) -> bool {
        matches!(self.step(), Some(Step::Merge(_)))
    }

    /// Returns the step timeout. It grows with the snapshot size, or a slow disk would never
    /// finish.
    fn timeout(&self, config: &ScheduleConfig) -> Duration {
        let copies = self.new_replica_store().map_or(0, |_| self.bytes >> 20);
        config
            .operator_timeout
            .saturating_add(Duration::from_secs(copies))
    }

    fn finish(&mut self, next: Status) {
        assert!(self.status.may_become(next), "an operator ends once");
        self.status = next;
    }
}

/// The number of operators that finished in this leader's term, by status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinishedCounts {
    pub success: u64,
    pub cancel: u64,
    pub timeout: u64,
}

/// A number of replicas, and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    pub count: u64,
    pub bytes: u64,
}

impl Replicas {
    pub fn add_one(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

/// The reason and completion time of a region's last successful operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub reason: String,
    pub at: Moment,
}

#[derive(Debug, Default)]
pub struct Operators {
    running: BTreeMap<RegionId, Operator>,
    last_placement: BTreeMap<RegionId, Placement>,
    /// The regions whose operators started or finished since `take_changed`.
    changed: Vec<RegionId>,
    finished: VecDeque<Operator>,
    counts: FinishedCounts,
    /// What successful operators have copied.
    copied: Replicas,
    recent: RecentChanges,
    /// True if an operator has finished since this flag was last taken.
    any_finished: bool,
}

impl Operators {
    /// Returns whether a region has no operator and is not a merge target.
    pub fn is_free(&self, region: RegionId) -> bool {
        !self.running.contains_key(&region) && !self.is_target(region)
    }

    /// Starts an operator. Returns false if it conflicts with a running one.
    pub fn add(&mut self, mut operator: Operator, now: Moment) -> bool {
        // A change to the target would roll back a merge in progress.
        let target = operator.target();
        if target.is_some_and(|target| !self.is_free(target)) || self.is_target(operator.region) {
            return false;
        }
        if let Some(running) = self.running.get(&operator.region) {
            if !operator.is_manual || running.is_manual {
                return false;
            }
            self.cancel(operator.region);
        }
        tracing::info!(
            region = operator.region.0,
            steps = operator.steps.len(),
            reason = operator.reason,
            "operator started"
        );
        operator.step_started = now;
        self.recent.record(&operator.steps, now);
        self.changed.push(operator.region);
        let replaced = self.running.insert(operator.region, operator);
        assert!(replaced.is_none(), "a region has at most one operator");
        true
    }

    fn is_target(&self, region: RegionId) -> bool {
        let mut running = self.running.values();
        running.any(|running| running.target() == Some(region))
    }

    pub fn of(&self, region: RegionId) -> Option<&Operator> {
        self.running.get(&region)
    }

    /// Returns the running operators, ordered by region id.
    pub fn running(&self) -> impl Iterator<Item = &Operator> {
        self.running.values()
    }

    pub fn last_placement(&self, region: RegionId) -> Option<&Placement> {
        self.last_placement.get(&region)
    }

    pub fn changed(&self) -> &[RegionId] {
        &self.changed
    }

    /// Returns the regions whose operators started or finished since the last call.
    pub fn take_changed(&mut self) -> Vec<RegionId> {
        std::mem::take(&mut self.changed)
    }

    pub fn recent(&self) -> &RecentChanges {
        &self.recent
    }

    pub fn counts(&self) -> FinishedCounts {
        self.counts
    }

    pub fn copied(&self) -> Replicas {
        self.copied
    }

    /// Returns the finished operators, oldest first.
    pub fn finished(&self) -> impl Iterator<Item = &Operator> {
        self.finished.iter()
    }

    /// Advances or finishes a region's operator after a heartbeat. Returns the next instruction for
    /// its leader.
    pub fn observe(
        &mut self,
        reported: &Reported<'_>,
        ids: &mut IdAllocator,
        now: Moment,
    ) -> Option<Instruction> {
        let region = RegionId(reported.region.id);
        let operator = self.running.get_mut(&region)?;
        let RegionEpoch { version, conf_ver } = epoch_of(reported.region);
        let is_prepared = version == operator.version + 1 && conf_ver == operator.conf_ver + 1;
        if operator.is_merging() && is_prepared {
            // The merge is prepared. Next the region either disappears or reports a rollback.
            operator.last_sent = now;
            return None;
        }
        // A merge needs every replica, so repair takes priority while one is unhealthy.
        let is_blocked =
            operator.is_merging() && !operator.is_manual && !reported.unhealthy.is_empty();
        // The steps were chosen for a key range that the region no longer has.
        if version != operator.version || is_blocked {
            self.finish(region, Status::Cancel);
            return None;
        }
        let mut conf_changed = operator.conf_ver != conf_ver;
        operator.conf_ver = conf_ver;
        // One heartbeat can show several steps as done.
        while let Some(step) = operator.step() {
            match step.progress(reported) {
                // The learner may have been added and removed, and its id must not be reused.
                Progress::Send(_) if conf_changed && matches!(step, Step::AddLearner(_)) => {
                    self.finish(region, Status::Cancel);
                    return None;
                }
                // The finished step explains the new `conf_ver`.
                Progress::Done if operator.advance(ids, now) => conf_changed = false,
                // There is no id for the next learner yet, so a later heartbeat tries again.
                Progress::Done => return None,
                Progress::Send(ask) => {
                    operator.last_sent = now;
                    return Some(ask);
                }
                Progress::Wait => return None,
                Progress::Impossible => {
                    self.finish(region, Status::Cancel);
                    return None;
                }
            }
        }
        let reason = operator.reason.clone();
        self.last_placement
            .insert(region, Placement { reason, at: now });
        self.finish(region, Status::Success);
        None
    }

    /// Returns the regions whose current step should be sent again.
    pub fn due_for_resend(&self, now: Moment) -> Vec<RegionId> {
        let late = |operator: &&Operator| now.since(operator.last_sent) >= RESEND_INTERVAL;
        let late = self.running.values().filter(late);
        late.map(|operator| operator.region).collect()
    }

    /// Returns whether an operator has finished since the last call, which may let others start.
    pub fn take_any_finished(&mut self) -> bool {
        std::mem::take(&mut self.any_finished)
    }

    /// Times out overdue operators, and forgets the changes of more than a minute ago.
    pub fn expire(&mut self, config: &ScheduleConfig, now: Moment) {
        self.recent.expire(now);
        // A stuck operator would keep the checkers from repairing its region.
        let overdue =
            |operator: &&Operator| now.since(operator.step_started) > operator.timeout(config);
        let regions: Vec<_> = self
            .running
            .values()
            .filter(overdue)
            .map(|operator| operator.region)
            .collect();
        for region in regions {
            self.finish(region, Status::Timeout);
        }
    }

    /// Finishes the operator of a region that has left the map. For a merge this means success.
    pub fn on_region_removed(&mut self, region: RegionId) {
        self.last_placement.remove(&region);
        if self.running.get(&region).is_some_and(Operator::is_merging) {
            self.finish(region, Status::Success);
        } else {
            self.cancel(region);
        }
    }

    pub fn cancel(&mut self, region: RegionId) {
        if self.running.contains_key(&region) {
            self.finish(region, Status::Cancel);
        }
    }

    fn finish(&mut self, region: RegionId, status: Status) {
        let mut operator = self
            .running
            .remove(&region)
            .expect("the caller saw it running");
        operator.finish(status);
        tracing::info!(
            region = region.0,
            ?status,
            reason = operator.reason,
            "operator finished"
        );
        match status {
            Status::Success => self.counts.success += 1,
            Status::Timeout => self.counts.timeout += 1,
            Status::Cancel | Status::Running => self.counts.cancel += 1,
        }
        if status == Status::Success && operator.is_copy() {
            self.copied.add_one(operator.bytes);
        }
        if self.finished.len() >= HISTORY_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back(operator);
        self.changed.push(region);
        self.any_finished = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::region_map::RegionMap;
    use yadkv_proto::id::PeerId;
    use yadkv_proto::metapb::PeerRole;

    fn peer(store: u64) -> Peer {
        Peer {
            id: store * 10,
            store_id: store,
            ..Peer::default()
        }
    }

    fn region(id: u64, peers: &[Peer]) -> Region {
        Region {
            id,
            peers: peers.to_vec(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            ..Region::default()
        }
    }

    fn ids() -> IdAllocator {
        let mut ids = IdAllocator::new(1000);
        ids.on_bound_applied(2000);
        ids
    }

    fn transfer(id: u64) -> Operator {
        let to = peer(2);
        let from = StoreId(1);
        let steps = vec![Step::TransferLeader { from, to }];
        let region = region(id, &[peer(1), to]);
        Operator::new(RegionId(id), &region, steps, String::new())
    }

    fn observe(
        operators: &mut Operators,
        region: &Region,
        leader: u64,
        unhealthy: &[u64],
    ) -> Option<Instruction> {
        let unhealthy: Vec<_> = unhealthy.iter().map(|store| PeerId(store * 10)).collect();
        let reported = Reported {
            region,
            leader: peer(leader),
            unhealthy: &unhealthy,
            corrupt: &[],
            lost_stores: &[],
            map: &RegionMap::default(),
        };
        operators.observe(&reported, &mut ids(), Moment(0))
    }

    #[test]
    fn operators_succeed_cancel_and_time_out() {
        let config = ScheduleConfig::default();
        let mut operators = Operators::default();
        let start = Moment(0);
        assert!(operators.add(transfer(1), start));
        assert!(
            !operators.add(transfer(1), start),
            "one operator per region"
        );
        assert!(operators.add(transfer(2), start));
        assert!(operators.add(transfer(3), start));
        let both = [peer(1), peer(2)];
        let instruction = observe(&mut operators, &region(1, &both), 1, &[]);
        assert_eq!(instruction, Some(Instruction::Transfer(peer(2))));
        assert_eq!(observe(&mut operators, &region(1, &both), 2, &[]), None);
        let mut split = region(2, &both);
        split.region_epoch = Some(RegionEpoch {
            conf_ver: 1,
            version: 2,
        });
        assert_eq!(observe(&mut operators, &split, 1, &[]), None);
        let lags = observe(&mut operators, &region(3, &both), 1, &[2]);
        assert_eq!(lags, None, "a target that lags");
        let again = operators.add(transfer(3), start);
        assert!(again, "asked again when it has caught up");
        let later = start.after(Duration::from_secs(3));
        assert_eq!(operators.due_for_resend(start), []);
        assert_eq!(operators.due_for_resend(later), [RegionId(3)]);
        operators.expire(&config, start.after(Duration::from_secs(181)));
        let ended: Vec<_> = operators
            .finished()
            .map(|operator| operator.status)
            .collect();
        use Status::{Cancel, Success, Timeout};
        assert_eq!(ended, [Success, Cancel, Cancel, Timeout]);
        assert_eq!(operators.running().count(), 0);
    }

    #[test]
    fn another_conf_change_cancels_add_learner() {
        let both = [peer(1), peer(2)];
        let reported = |conf_ver| Region {
            region_epoch: Some(RegionEpoch {
                conf_ver,
                version: 1,
            }),
            ..region(1, &both)
        };
        let mut operators = Operators::default();
        let steps = vec![Step::AddLearner(peer(3))];
        let operator = Operator::new(RegionId(1), &reported(1), steps, String::new());
        assert!(operators.add(operator, Moment(0)));
        for _ in 0..2 {
            assert!(observe(&mut operators, &reported(1), 1, &[]).is_some());
        }
        // The learner was added and then removed.
        assert_eq!(observe(&mut operators, &reported(3), 1, &[]), None);
        assert_eq!(operators.running().count(), 0);
    }

    #[test]
    fn a_later_learner_gets_a_fresh_id() {
        let both = [peer(1), peer(2)];
        let mut new = peer(3);
        new.set_role(PeerRole::Learner);
        let mut operator = transfer(1);
        operator.steps.extend([
            Step::AddLearner(new),
            Step::Exchange {
                add: new,
                remove: peer(1),
            },
        ]);
        let mut operators = Operators::default();
        assert!(operators.add(operator, Moment(0)));
        assert!(observe(&mut operators, &region(1, &both), 1, &[]).is_some());
        let instruction = observe(&mut operators, &region(1, &both), 2, &[]);
        let Some(Instruction::Change(changes)) = instruction else {
            panic!("a learner is asked for");
        };
        let made = changes[0].peer.expect("the learner").id;
        assert_eq!(made, 1000);
        let is_learner = [peer(1), peer(2), Peer { id: made, ..new }];
        let instruction = observe(&mut operators, &region(1, &is_learner), 2, &[]);
        assert!(matches!(instruction, Some(Instruction::Change(changes)) if changes.len() == 2));
    }

    #[test]
    fn a_split_or_down_peer_cancels_a_merge() {
        let both = [peer(1), peer(2)];
        let epoch = |conf_ver, version| Region {
            region_epoch: Some(RegionEpoch { conf_ver, version }),
            ..region(1, &both)
        };
        // Each case is a reported state and whether the merge continues.
        let cases = [
            (epoch(2, 2), &[][..], true, "it is prepared"),
            (epoch(2, 2), &[2], true, "the target absorbs it"),
            (epoch(1, 2), &[], false, "it was split"),
            (epoch(1, 1), &[2], false, "a replica is down"),
        ];
        for (reported, unhealthy, continues, why) in cases {
            let mut operators = Operators::default();
            let steps = vec![Step::Merge(RegionId(9))];
            let operator = Operator::new(RegionId(1), &region(1, &both), steps, String::new());
            assert!(operators.add(operator, Moment(0)));
            observe(&mut operators, &reported, 1, unhealthy);
            assert_eq!(operators.running().count(), usize::from(continues), "{why}");
        }
    }

    #[test]
    fn manual_operators_preempt_and_run_in_order() {
        let mut operators = Operators::default();
        let mut new = peer(3);
        new.set_role(PeerRole::Learner);
        let steps = vec![Step::AddLearner(new), Step::Promote(new)];
        let founders = region(1, &[peer(1), peer(2)]);
        let mut proposal = Operator::new(RegionId(1), &founders, steps, String::new());
        assert!(operators.add(transfer(1), Moment(0)));
        assert!(!operators.add(proposal.clone(), Moment(0)));
        proposal.is_manual = true;
        assert!(operators.add(proposal.clone(), Moment(0)));
        assert!(
            !operators.add(proposal, Moment(0)),
            "one manual operator per region"
        );
        assert!(observe(&mut operators, &founders, 1, &[]).is_some());
        let is_learner = region(1, &[peer(1), peer(2), new]);
        assert_eq!(
            observe(&mut operators, &is_learner, 1, &[3]),
            None,
            "it lags"
        );
        assert!(observe(&mut operators, &is_learner, 1, &[]).is_some());
        let votes = region(1, &[peer(1), peer(2), peer(3)]);
        assert_eq!(observe(&mut operators, &votes, 1, &[]), None);
        let ended: Vec<_> = operators
            .finished()
            .map(|operator| operator.status)
            .collect();
        assert_eq!(ended, [Status::Cancel, Status::Success]);
    }
}
