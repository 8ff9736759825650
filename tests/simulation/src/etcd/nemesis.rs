//! The faults of the fronts, and the splits and merges of their log. [`crate::nemesis`] disturbs PD and the stores.
//!
//! Most faults hit the leader, and many outlast the takeover delay, so that it comes back to a rival. Each ends by itself
//! within [`FAULT_TIME_MAX`].

use super::check::log::key_prefix;
use super::cluster::Cluster;
use super::fronts::process::Status;
use crate::fault::Action;
use crate::machine::Machine;
use crate::random::Random;
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_proto::codec;

pub(super) const FAULT_TIME_MAX: Duration = Duration::from_secs(5);
/// The longest wait of a stopping front for its handover, as in the real server.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Nemesis<'a> {
    cluster: &'a mut Cluster,
    random: Random,
    /// The keys at which it has tried to split the log.
    boundaries: Vec<Bytes>,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(cluster: &'a mut Cluster) -> Self {
        Self {
            random: cluster.app.fork().random,
            cluster,
            boundaries: Vec::new(),
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.cluster.world.now() + time.as_nanos() as u64;
        self.cluster.app.fronts.set_flaky(true);
        while self.cluster.world.now() < end {
            self.cluster.run_for(self.random.millis(200, 1500))?;
            if self.random.chance(500) {
                self.change_regions();
            }
            if self.random.chance(550) {
                // Some of the faults meet a batch that spans the new boundary.
                self.cluster.run_for(self.random.millis(0, 100))?;
                self.disturb_front()?;
            }
        }
        self.cluster.app.fronts.set_flaky(false);
        Ok(())
    }

    fn change_regions(&mut self) {
        if !self.boundaries.is_empty() && self.random.chance(400) {
            let newest = self.boundaries.len() - 1;
            let any = self.random.below(self.boundaries.len() as u64) as usize;
            let boundary = self.boundaries.remove(self.random.pick(&[newest, any]));
            self.cluster.world.merge(&boundary, self.random.chance(500));
            return;
        }
        // A boundary just ahead of the head makes one batch commit in two regions.
        let next = self.cluster.app.log.lock().next;
        let position = if self.random.chance(750) {
            next + self.random.below(12)
        } else {
            self.random.below(next)
        };
        let boundary = codec::encode(&[b"x\0\0\0", &key_prefix(position)[..]].concat());
        self.cluster.world.split(&boundary);
        self.boundaries.push(boundary);
    }

    fn disturb_front(&mut self) -> Result<(), String> {
        let fronts = self.cluster.app.fronts.settings.fronts;
        let any = self.random.below(fronts as u64) as usize;
        let leader = self.cluster.leader().filter(|_| self.random.chance(600));
        let number = leader.unwrap_or(any);
        let time = if self.random.chance(400) {
            self.random.millis(10, 500)
        } else {
            self.random.millis(2000, FAULT_TIME_MAX.as_millis() as u64)
        };
        // Half of the faults begin after a commit, but before the leader learns of it.
        if self.random.chance(500) {
            let next = self.cluster.app.log.lock().next;
            let has_grown = |cluster: &Cluster| cluster.app.log.lock().next > next;
            self.cluster.run_until(Duration::from_secs(1), has_grown)?;
        }
        let front = Machine::Client(number);
        let servers = self.cluster.world.servers();
        match self.random.below(16) {
            0..=2 => self.crash(number, time),
            3 => (0..fronts).for_each(|number| self.crash(number, time / 10)),
            4..=6 => self.pause(number, time),
            7..=8 => self.resign(number, time / 4),
            9 => {
                for server in servers {
                    let cut = Action::Partition(server, front, time);
                    self.cluster.world.act(cut);
                }
            }
            // Its commits still take effect.
            10..=11 => {
                for server in servers {
                    if matches!(server, Machine::Store(_)) {
                        let cut = Action::PartitionOneWay(server, front, time);
                        self.cluster.world.act(cut);
                    }
                }
            }
            12 => {
                let other = Machine::Client((number + 1) % fronts);
                let cut = Action::PartitionOneWay(front, other, time);
                self.cluster.world.act(cut);
            }
            _ => self.slow_down(front, time),
        }
        Ok(())
    }

    fn after(&self, time: Duration, action: impl FnOnce() + Send + 'static) {
        let process = &self.cluster.app.process;
        let delay = process.sleep(time);
        process.spawn(Box::pin(async move {
            delay.await;
            action();
        }));
    }

    fn crash(&self, number: usize, downtime: Duration) {
        let fronts = self.cluster.app.fronts.clone();
        fronts.crash(number);
        self.after(downtime, move || fronts.boot(number));
    }

    fn pause(&self, number: usize, time: Duration) {
        if let Some(process) = self.cluster.app.fronts.process(number) {
            process.set(Status::Paused);
            self.after(time, move || process.set(Status::Running));
        }
    }

    /// Restarts a front gracefully. It serves as a follower for `drain` after its handover.
    fn resign(&self, number: usize, drain: Duration) {
        let app = self.cluster.app.clone();
        let Some(server) = app.fronts.server(number) else {
            return;
        };
        let front = server.front;
        let resigned = server.process.run(async move { front.resign().await });
        self.cluster.app.process.spawn(Box::pin(async move {
            app.process.within(RESIGN_TIMEOUT, resigned).await;
            app.process.sleep(drain).await;
            app.fronts.crash(number);
            app.fronts.boot(number);
        }));
    }

    /// Delays the stores' responses, so that a front lags and its barriers take long.
    fn slow_down(&mut self, front: Machine, time: Duration) {
        let delay = self.random.millis(10, 300);
        for store in 0..self.cluster.world.stores.len() {
            let link = (Machine::Store(store), front);
            let scheduler = self.cluster.world.scheduler.clone();
            scheduler.lock().network.slow.insert(link, delay);
            self.after(time, move || {
                scheduler.lock().network.slow.remove(&link);
            });
        }
    }
}
