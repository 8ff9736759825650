//! The periodic work of a peer, awake or hibernating.

use super::{Peer, hibernate};
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::inspect::PendingRequests;
use crate::raftstore::message::{Effects, SizeCheckTask};
use crate::raftstore::split::measure::SplitLimits;
use yadkv_proto::time::{Moment, Now};

/// Maximum size checks per worker round. After a restart every region needs one, and the checker's
/// queue is bounded. The others retry on the next tick.
const CHECKS_PER_ROUND_MAX: usize = 32;

impl Peer {
    /// One tick of Raft time.
    pub fn tick(&mut self, now: Now, config: &Config, effects: &mut Effects) {
        self.core.node.tick(now.moment);
        self.expire_parked(now.moment, config);
        self.reads.expire(&self.core, now.moment, config);
        self.writes.proposals.expire(now.moment);
        self.splitting.expire_reports(now.moment);
        self.check_size_if_due(now.moment, config, effects);
        let split_keys =
            self.load
                .finish_sampling(&self.core, self.size.estimate().keys, now.moment);
        if !split_keys.is_empty() {
            self.splitting
                .request_auto_split(&self.core, split_keys, now.moment, effects);
        }
        if !self.holds_writes() {
            self.compaction
                .propose_truncation(&mut self.core, now, config);
        }
        self.compaction
            .request_flush(&self.core, now.moment, config, effects);
        if self.prepared_merge().is_none() {
            self.writes.propose_clock(&mut self.core, now);
        }
        self.snapshots
            .expire(&mut self.core, &mut self.contacts, now.moment);
        self.leave_joint(now);
        self.merge.prepare(&mut self.core, now);
        self.checks.expire_snapshot(now.moment);
        if self.checks.is_comparing() {
            self.checks
                .advance(&self.core, self.down_peers(), now.moment, effects);
        }
        if self.checks.take_due(&self.core, now, config) && !self.holds_writes() {
            self.checks.propose(&mut self.core, None, now);
        }
        if let Some(target) = self
            .eviction
            .due_transfer(&self.core, &self.contacts, now.moment)
        {
            self.transfer_leader(&target, now.moment);
        }
        self.contacts.check_stale(&self.core, now.moment, effects);
        self.heartbeat_pd_if_due(now, config, effects);
        // A hibernating leader would report a changed fence only with its next periodic heartbeat.
        if self
            .hibernation
            .leader_may_hibernate(&self.core, now.moment, config)
            && self.is_idle()
            && self.is_size_current(config)
            && !self.has_fence_changed()
        {
            hibernate::announce(&mut self.core, now.moment, effects);
        }
        if self.hibernation.has_announcement() {
            let is_idle = self.is_idle();
            self.hibernation
                .follow_announcement(&mut self.core, is_idle, now.moment, effects);
        }
    }

    /// Runs the periodic tasks of a hibernating peer. Returns whether it must wake.
    pub fn hibernated_tick(&mut self, now: Now, config: &Config, effects: &mut Effects) -> bool {
        self.checks.expire_snapshot(now.moment);
        if self
            .hibernation
            .probe_if_due(&self.core, now.moment, config, effects)
        {
            return true;
        }
        self.heartbeat_pd_if_due(now, config, effects);
        self.checks
            .next_check(&self.core)
            .is_some_and(|due| due <= now.moment)
    }

    /// Returns the time of the next periodic task during hibernation.
    pub fn next_hibernated_tick(&self, config: &Config) -> Moment {
        let asks = (!self.is_leader()).then(|| self.hibernation.probe_deadline(config));
        let due = self.checks.next_check(&self.core).into_iter().chain(asks);
        due.fold(self.next_pd_heartbeat(config), Moment::min)
    }

    /// Returns whether nothing pending needs ticks.
    fn is_idle(&self) -> bool {
        // Values expire by the region clock, which only entries advance.
        let expires = self.core.applied.latest_expiry_ms > self.core.applied.clock_ms;
        self.core.node.is_idle()
            && self.core.applied.index == self.core.node.last_index()
            && self.core.applied.term == self.core.node.term()
            && self.pending_requests() == PendingRequests::default()
            && self.snapshots.is_empty()
            // A replica that PD reports gone needs ticks to repeat its lookups until it can be destroyed.
            && self.contacts.gone_since().is_none()
            && !self.reads.has_held_requests()
            && self.compaction.is_idle(&self.core)
            && (!expires || planted::is(Planted::HibernatesWithPendingTtl))
            && !self.size.is_checking()
            && !self.checks.is_comparing()
            && !self.splitting.is_in_progress()
            && !self.load.is_sampling()
            // A prepared merge source needs ticks to ask its target to commit, or to notice that it must roll back.
            && !self.holds_writes()
            && !self.eviction.should_evict_leader(&self.core)
            && self.core.view.latches().is_idle()
    }

    fn check_size_if_due(&mut self, now: Moment, config: &Config, effects: &mut Effects) {
        self.size.expire_check(now);
        if self.size.is_checking() || effects.size_checks.len() >= CHECKS_PER_ROUND_MAX {
            return;
        }
        let due = self
            .size
            .due(self.is_leader(), &SplitLimits::of(config), now);
        if let Some(check) = due {
            self.size.begin(&check, self.core.view.version(), now);
            effects.size_checks.push(SizeCheckTask {
                region: self.core.view.region().clone(),
                // Expiry is reported by the view's clock, which apply advances before the peer's.
                clock_ms: self.core.view.applied().clock_ms(),
                check,
            });
        }
    }

    /// Returns whether no size check will become due without further writes.
    fn is_size_current(&self, config: &Config) -> bool {
        let whenever = Moment(u64::MAX);
        self.size
            .due(true, &SplitLimits::of(config), whenever)
            .is_none()
    }
}
