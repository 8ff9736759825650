//! The timetable of faults: splits, merges and moves among the keys in use, killed servers, and idle pauses.

use crate::mixed_clients::clients::{Cause, Client, GoClient};
use crate::mixed_clients::coverage::Event;
use crate::mixed_clients::run::{CALL_LIMIT, Phase, Run, within};
use crate::mixed_clients::workload::{Group, Locking, Plan};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use yadkv_client::AdminClient;
use yadkv_test_kit::poll;
use yadkv_test_kit::random::Random;
use yadkv_test_kit::random_faults::FaultInjector;
use yadkv_test_kit::{Cluster, regions};

/// The most boundaries that exist at once. Beyond it the oldest one is merged away.
const BOUNDARIES_MAX: usize = 8;
/// The lock wait limit in a hibernating region, and the time by which a slow machine may exceed it.
const QUIET_LOCK_WAIT: Duration = Duration::from_millis(500);
const QUIET_SLACK: Duration = Duration::from_secs(5);
/// The prefix of the keys for that wait. It must be a region boundary, so that no session wakes their region.
pub(crate) const QUIET_PREFIX: &str = "quiet/";

pub(crate) struct Nemesis<'a> {
    run: &'a Run,
    cluster: &'a mut Cluster,
    admin: AdminClient,
    random: Random,
    injector: FaultInjector,
    /// The keys at which this nemesis has split regions, oldest first.
    boundaries: VecDeque<String>,
    next_kill: Instant,
    next_pd_kill: Instant,
    next_pause: Instant,
}

impl<'a> Nemesis<'a> {
    pub(crate) async fn new(run: &'a Run, cluster: &'a mut Cluster) -> Self {
        Self {
            run,
            admin: regions::connect(cluster).await.admin(),
            cluster,
            random: Random::new(run.seed),
            injector: FaultInjector::new(run.seed),
            boundaries: VecDeque::new(),
            next_kill: run.began + Duration::from_secs(8),
            next_pd_kill: run.began + Duration::from_secs(30),
            next_pause: run.began + Duration::from_secs(16),
        }
    }

    /// Injects one fault. The long ones follow a timetable, so that a short run has them too.
    pub(crate) async fn step(&mut self) {
        if Instant::now() >= self.next_kill {
            self.kill_store().await;
            self.next_kill = Instant::now() + self.random.millis(8000, 16_000);
        } else if Instant::now() >= self.next_pause {
            self.pause().await;
            self.next_pause = Instant::now() + self.random.millis(20_000, 30_000);
        } else if Instant::now() >= self.next_pd_kill {
            self.kill_pd().await;
            self.next_pd_kill = Instant::now() + self.random.millis(30_000, 60_000);
        } else if self.random.chance(100) {
            self.move_leader().await;
        } else if self.boundaries.len() >= BOUNDARIES_MAX {
            self.merge(0).await;
        } else if self.boundaries.len() > 2 && self.random.chance(400) {
            // The newest boundaries lie among the keys in use.
            let from_end = 1 + self.random.below(3) as usize;
            self.merge(self.boundaries.len() - from_end).await;
        } else {
            self.split().await;
        }
        sleep(self.random.millis(100, 500)).await;
        self.cluster.assert_no_crashes();
    }

    fn log(&self, fault: &str) {
        println!("{:.2?}: {fault}", self.run.began.elapsed());
    }

    async fn split(&mut self) {
        let group = Group(self.run.current_group().0 + self.random.below(2));
        let mut keys = group.keys();
        keys.retain(|key| !self.boundaries.contains(key));
        let key = keys.swap_remove(self.random.below(keys.len() as u64) as usize);
        self.log(&format!("split at {key}"));
        regions::split_at(&self.admin, &key).await;
        self.boundaries.push_back(key);
        self.run.count(Event::Split);
    }

    async fn merge(&mut self, index: usize) {
        let key = self.boundaries.remove(index).unwrap();
        self.log(&format!("merge at {key}"));
        regions::merge_at(self.cluster, &self.admin, &key).await;
        self.run.count(Event::Merge);
    }

    fn key_in_use(&mut self) -> String {
        let mut keys = self.run.current_group().keys();
        keys.swap_remove(self.random.below(keys.len() as u64) as usize)
    }

    async fn move_leader(&mut self) {
        let key = self.key_in_use();
        self.log(&format!("move the leader of {key}"));
        self.injector
            .move_leader_of(self.cluster, &self.admin, &key)
            .await;
        self.run.count(Event::Move);
    }

    async fn kill_pd(&mut self) {
        self.log("kill PD's leader");
        self.injector
            .kill_pd_leader(self.cluster, &self.admin)
            .await;
        self.run.count(Event::PdKilled);
    }

    async fn kill_store(&mut self) {
        let key = self.key_in_use();
        self.log(&format!("kill the leader of {key}"));
        self.injector
            .kill_leader_of(self.cluster, &self.admin, &key)
            .await;
        self.run.count(Event::StoreKilled);
    }

    /// Stops all traffic until a region in use hibernates. The sessions then resume with the same keys.
    async fn pause(&mut self) {
        self.log("pause");
        let (began, group) = (Instant::now(), self.run.current_group());
        self.run.enter(Phase::Paused);
        let is_idle = async || {
            let is_idle = self.run.state().open.is_empty();
            (is_idle || self.run.is_stopped()).then_some(())
        };
        poll::wait_for("the open transactions end", is_idle).await;
        // A region hibernates only once its Raft log is short, which can take minutes. The left part of a split has a new log.
        let end = group.range().end;
        regions::split_at(&self.admin, &end).await;
        self.boundaries.push_back(end);
        let last_key = group.keys().pop().unwrap();
        regions::wait_for_hibernation(self.cluster, &self.admin, &last_key).await;
        self.wait_for_lock_in_hibernation().await;
        self.run.count(Event::Hibernation);
        self.run.state().paused += began.elapsed();
        self.run.enter(Phase::Working);
        self.log("resume");
    }

    /// Checks that a wait for a dead client's lock ends in time although no other request wakes its region.
    async fn wait_for_lock_in_hibernation(&mut self) {
        // One region for all pauses would in time have a log that keeps it awake for a minute.
        let keys = [format!(
            "{QUIET_PREFIX}{:012}",
            self.run.began.elapsed().as_millis()
        )];
        regions::split_at(&self.admin, &format!("{}/end", keys[0])).await;
        let plan = Plan {
            locking: Locking::Pessimistic,
            lock_wait: QUIET_LOCK_WAIT,
            ..Plan::draw(&mut self.random, Group(0))
        };
        let mut holder = GoClient::connect(&self.run.target).await;
        let mut waiter = GoClient::connect(&self.run.target).await;
        let prepare = async {
            waiter.begin(&plan).await.unwrap();
            holder.begin(&plan).await.unwrap();
            holder.lock(&keys, &plan, None).await.unwrap();
        };
        within(CALL_LIMIT, "locking a quiet key", prepare).await;
        drop(holder);
        regions::wait_for_hibernation(self.cluster, &self.admin, &keys[0]).await;
        let (limit, wait) = (
            QUIET_LOCK_WAIT + QUIET_SLACK,
            waiter.lock(&keys, &plan, None),
        );
        // The wait succeeds if the dead client's lock has expired meanwhile.
        if let Err(failure) = within(limit, "a lock wait in a hibernating region", wait).await {
            assert_eq!(failure.cause, Cause::LockWaitTimeout, "{failure:?}");
        }
    }
}
