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
//! limits in [`super::store_limit`]. The last [`ENDED_MAX`] finished operators, and each region's last
//! successful one, are kept for diagnostics.

pub mod step;

use crate::cluster::id_allocator::IdSource;
use crate::cluster::region_map::epoch_of;
use crate::config::ScheduleConfig;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use step::{Ask, Progress, Reported, Step};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::time::Moment;

pub const ENDED_MAX: usize = 64;

/// The interval after which a step is sent again, because the leader may have rejected or missed
/// it.
const ASK_AGAIN: Duration = Duration::from_secs(2);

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
    pub by_hand: bool,
    /// The size of the replica that it creates, or 0 if unknown.
    pub bytes: u64,
    /// The start of the current step.
    pub since: Moment,
    /// The time at which a step was last sent.
    pub asked: Moment,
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
            by_hand: false,
            bytes: 0,
            since: Moment::default(),
            asked: Moment::default(),
            status: Status::Running,
        }
    }

    /// Returns the current step, or `None` when all are done.
    pub fn step(&self) -> Option<&Step> {
        self.steps.get(self.done)
    }

    /// Returns the store on which the operator creates a replica, until that replica is a voter.
    pub fn makes(&self) -> Option<StoreId> {
        self.steps
            .iter()
            .enumerate()
            .find_map(|(at, step)| match step {
                Step::AddLearner(peer) if at + 1 >= self.done => Some(StoreId(peer.store_id)),
                _ => None,
            })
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
    fn go_on(&mut self, ids: &mut IdSource, now: Moment) -> bool {
        if let Some(Step::AddLearner(Peer { id: old, .. })) = self.steps.get(self.done + 1) {
            let (old, Some(new)) = (*old, ids.take(1)) else {
                return false;
            };
            let later = &mut self.steps[self.done + 1..];
            later.iter_mut().for_each(|step| step.name(old, new.start));
        }
        self.done += 1;
        self.since = now;
        true
    }

    /// Returns whether only the merge step remains, so that the region may be prepared or leave the
    /// map.
    fn merges(&self) -> bool {
        matches!(self.step(), Some(Step::Merge(_)))
    }

    /// Returns the step timeout. It grows with the snapshot size, or a slow disk would never
    /// finish.
    fn timeout(&self, config: &ScheduleConfig) -> Duration {
        let copies = self.makes().map_or(0, |_| self.bytes >> 20);
        config
            .operator_timeout
            .saturating_add(Duration::from_secs(copies))
    }

    fn become_(&mut self, next: Status) {
        assert!(self.status.may_become(next), "an operator ends once");
        self.status = next;
    }
}

/// The number of operators that finished in this leader's term, by status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ended {
    pub success: u64,
    pub cancel: u64,
    pub timeout: u64,
}

/// The reason and completion time of a region's last successful operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    pub reason: String,
    pub at: Moment,
}

#[derive(Debug, Default)]
pub struct Operators {
    running: BTreeMap<RegionId, Operator>,
    placed: BTreeMap<RegionId, Placed>,
    /// The regions whose operators started or finished since `take_changed`.
    changed: Vec<RegionId>,
    ended: VecDeque<Operator>,
    counts: Ended,
    /// True if an operator has finished since this flag was last taken.
    room: bool,
}

impl Operators {
    /// Returns whether a region has no operator and is not a merge target.
    pub fn is_free(&self, region: RegionId) -> bool {
        !self.running.contains_key(&region) && !self.is_target(region)
    }

    /// Starts an operator. Returns false if it conflicts with a running one.
    pub fn add(&mut self, mut wish: Operator, now: Moment) -> bool {
        // A change to the target would roll back a merge in progress.
        let target = wish.target();
        if target.is_some_and(|target| !self.is_free(target)) || self.is_target(wish.region) {
            return false;
        }
        if let Some(running) = self.running.get(&wish.region) {
            if !wish.by_hand || running.by_hand {
                return false;
            }
            self.cancel(wish.region);
        }
        tracing::info!(
            region = wish.region.0,
            steps = wish.steps.len(),
            reason = wish.reason,
            "operator started"
        );
        wish.since = now;
        self.changed.push(wish.region);
        self.running.insert(wish.region, wish);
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

    pub fn placed(&self, region: RegionId) -> Option<&Placed> {
        self.placed.get(&region)
    }

    pub fn changed(&self) -> &[RegionId] {
        &self.changed
    }

    /// Returns the regions whose operators started or finished since the last call.
    pub fn take_changed(&mut self) -> Vec<RegionId> {
        std::mem::take(&mut self.changed)
    }

    pub fn counts(&self) -> Ended {
        self.counts
    }

    /// Returns the finished operators, oldest first.
    pub fn ended(&self) -> impl Iterator<Item = &Operator> {
        self.ended.iter()
    }

    /// Advances or finishes a region's operator after a heartbeat. Returns the next instruction for
    /// its leader.
    pub fn observe(
        &mut self,
        reported: &Reported<'_>,
        ids: &mut IdSource,
        now: Moment,
    ) -> Option<Ask> {
        let region = RegionId(reported.region.id);
        let operator = self.running.get_mut(&region)?;
        let RegionEpoch { version, conf_ver } = epoch_of(reported.region);
        let prepared = (operator.version + 1, operator.conf_ver + 1);
        if operator.merges() && (version, conf_ver) == prepared {
            // The merge is prepared. Next the region either disappears or reports a rollback.
            operator.asked = now;
            return None;
        }
        // A merge needs every replica, so repair takes priority while one is unhealthy.
        let is_kept = operator.merges() && !operator.by_hand && !reported.unfit.is_empty();
        if version != operator.version || is_kept {
            self.end(region, Status::Cancel);
            return None;
        }
        let mut overtaken = operator.conf_ver != conf_ver;
        operator.conf_ver = conf_ver;
        while let Some(step) = operator.step() {
            match step.judge(reported) {
                // The learner may have been added and removed, and its id must not be reused.
                Progress::Ask(_) if overtaken && matches!(step, Step::AddLearner(_)) => {
                    self.end(region, Status::Cancel);
                    return None;
                }
                Progress::Done if operator.go_on(ids, now) => overtaken = false,
                Progress::Done => return None,
                Progress::Ask(ask) => {
                    operator.asked = now;
                    return Some(ask);
                }
                Progress::Wait => return None,
                Progress::Impossible => {
                    self.end(region, Status::Cancel);
                    return None;
                }
            }
        }
        let reason = operator.reason.clone();
        self.placed.insert(region, Placed { reason, at: now });
        self.end(region, Status::Success);
        None
    }

    /// Returns the regions whose current step should be sent again.
    pub fn to_ask_again(&self, now: Moment) -> Vec<RegionId> {
        let late = |operator: &&Operator| now.since(operator.asked) >= ASK_AGAIN;
        let late = self.running.values().filter(late);
        late.map(|operator| operator.region).collect()
    }

    /// Returns whether an operator has finished since the last call, which may let others start.
    pub fn take_room(&mut self) -> bool {
        std::mem::take(&mut self.room)
    }

    /// Times out overdue operators.
    pub fn expire(&mut self, config: &ScheduleConfig, now: Moment) {
        let overdue = |operator: &&Operator| now.since(operator.since) > operator.timeout(config);
        let regions: Vec<_> = self
            .running
            .values()
            .filter(overdue)
            .map(|operator| operator.region)
            .collect();
        for region in regions {
            self.end(region, Status::Timeout);
        }
    }

    /// Finishes the operator of a region that has left the map. For a merge this means success.
    pub fn left(&mut self, region: RegionId) {
        self.placed.remove(&region);
        match self.running.get(&region).map(Operator::merges) {
            Some(true) => self.end(region, Status::Success),
            Some(false) => self.end(region, Status::Cancel),
            None => {}
        }
    }

    pub fn cancel(&mut self, region: RegionId) {
        if self.running.contains_key(&region) {
            self.end(region, Status::Cancel);
        }
    }

    fn end(&mut self, region: RegionId, status: Status) {
        let mut operator = self
            .running
            .remove(&region)
            .expect("the caller saw it running");
        operator.become_(status);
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
        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(operator);
        self.changed.push(region);
        self.room = true;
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

    fn ids() -> IdSource {
        let mut ids = IdSource::new(1000);
        ids.raised(2000);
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
        unfit: &[u64],
    ) -> Option<Ask> {
        let unfit: Vec<_> = unfit.iter().map(|store| PeerId(store * 10)).collect();
        let reported = Reported {
            region,
            leader: peer(leader),
            unfit: &unfit,
            damaged: &[],
            leaving: &[],
            map: &RegionMap::default(),
        };
        operators.observe(&reported, &mut ids(), Moment(0))
    }

    #[test]
    fn an_operator_lives_until_its_region_shows_the_end() {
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
        let asked = observe(&mut operators, &region(1, &both), 1, &[]);
        assert_eq!(asked, Some(Ask::Transfer(peer(2))));
        assert_eq!(observe(&mut operators, &region(1, &both), 2, &[]), None);
        let mut cut = region(2, &both);
        cut.region_epoch = Some(RegionEpoch {
            conf_ver: 1,
            version: 2,
        });
        assert_eq!(observe(&mut operators, &cut, 1, &[]), None);
        let lags = observe(&mut operators, &region(3, &both), 1, &[2]);
        assert_eq!(lags, None, "a target that lags");
        let again = operators.add(transfer(3), start);
        assert!(again, "asked again when it has caught up");
        let later = start.after(Duration::from_secs(3));
        assert_eq!(operators.to_ask_again(start), []);
        assert_eq!(operators.to_ask_again(later), [RegionId(3)]);
        operators.expire(&config, start.after(Duration::from_secs(181)));
        let ended: Vec<_> = operators.ended().map(|operator| operator.status).collect();
        use Status::{Cancel, Success, Timeout};
        assert_eq!(ended, [Success, Cancel, Cancel, Timeout]);
        assert_eq!(operators.running().count(), 0);
    }

    #[test]
    fn no_learner_is_asked_for_again_after_another_change_of_members() {
        let both = [peer(1), peer(2)];
        let heard = |conf_ver| Region {
            region_epoch: Some(RegionEpoch {
                conf_ver,
                version: 1,
            }),
            ..region(1, &both)
        };
        let mut operators = Operators::default();
        let steps = vec![Step::AddLearner(peer(3))];
        let wish = Operator::new(RegionId(1), &heard(1), steps, String::new());
        assert!(operators.add(wish, Moment(0)));
        for _ in 0..2 {
            assert!(observe(&mut operators, &heard(1), 1, &[]).is_some());
        }
        // The learner was added and then removed.
        assert_eq!(observe(&mut operators, &heard(3), 1, &[]), None);
        assert_eq!(operators.running().count(), 0);
    }

    #[test]
    fn a_replica_that_is_made_later_is_younger_than_all_before() {
        let both = [peer(1), peer(2)];
        let mut new = peer(3);
        new.set_role(PeerRole::Learner);
        let mut wish = transfer(1);
        wish.steps.extend([
            Step::AddLearner(new),
            Step::Exchange {
                add: new,
                remove: peer(1),
            },
        ]);
        let mut operators = Operators::default();
        assert!(operators.add(wish, Moment(0)));
        assert!(observe(&mut operators, &region(1, &both), 1, &[]).is_some());
        let asked = observe(&mut operators, &region(1, &both), 2, &[]);
        let Some(Ask::Change(changes)) = asked else {
            panic!("a learner is asked for");
        };
        let made = changes[0].peer.expect("the learner").id;
        assert_eq!(made, 1000);
        let learns = [peer(1), peer(2), Peer { id: made, ..new }];
        let asked = observe(&mut operators, &region(1, &learns), 2, &[]);
        assert!(matches!(asked, Some(Ask::Change(changes)) if changes.len() == 2));
    }

    #[test]
    fn a_merge_ends_when_its_region_is_cut_or_lacks_a_replica() {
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
        for (heard, unfit, goes_on, why) in cases {
            let mut operators = Operators::default();
            let steps = vec![Step::Merge(RegionId(9))];
            let wish = Operator::new(RegionId(1), &region(1, &both), steps, String::new());
            assert!(operators.add(wish, Moment(0)));
            observe(&mut operators, &heard, 1, unfit);
            assert_eq!(operators.running().count(), usize::from(goes_on), "{why}");
        }
    }

    #[test]
    fn steps_follow_each_other_and_people_come_first() {
        let mut operators = Operators::default();
        let mut new = peer(3);
        new.set_role(PeerRole::Learner);
        let steps = vec![Step::AddLearner(new), Step::Promote(new)];
        let founders = region(1, &[peer(1), peer(2)]);
        let mut wish = Operator::new(RegionId(1), &founders, steps, String::new());
        assert!(operators.add(transfer(1), Moment(0)));
        assert!(!operators.add(wish.clone(), Moment(0)));
        wish.by_hand = true;
        assert!(operators.add(wish.clone(), Moment(0)));
        assert!(
            !operators.add(wish, Moment(0)),
            "one manual operator per region"
        );
        assert!(observe(&mut operators, &founders, 1, &[]).is_some());
        let learns = region(1, &[peer(1), peer(2), new]);
        assert_eq!(observe(&mut operators, &learns, 1, &[3]), None, "it lags");
        assert!(observe(&mut operators, &learns, 1, &[]).is_some());
        let votes = region(1, &[peer(1), peer(2), peer(3)]);
        assert_eq!(observe(&mut operators, &votes, 1, &[]), None);
        let ended: Vec<_> = operators.ended().map(|operator| operator.status).collect();
        assert_eq!(ended, [Status::Cancel, Status::Success]);
    }
}
