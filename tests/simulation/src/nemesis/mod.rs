//! The nemesis, which chooses random faults and injects them into the [`World`].
//!
//! [`World::start_fault`] picks the next fault and expands it into [`Action`]s, which [`World::act`]
//! executes. Some bugs need several things to go wrong within milliseconds, so many faults are
//! timed sequences ([`compound`]), such as a power loss while a vote is being written. Each action
//! also occurs alone.
//!
//! The nemesis stays within what three replicas tolerate. A simple crash is injected only while all
//! servers are up, although power can fail everywhere at once. Only one store at a time has lost or
//! corrupt disks, and only one PD member at a time loses its directory.

mod compound;
pub mod conf_change;
pub mod disks;
mod drains;
mod merges;
mod pd_members;
mod rules;
mod timeline;

use crate::check::linearizable::SKEW_MAX_MS;
use crate::event::{Event, StoreEvent};
use crate::event_log::LoggedEvent;
use crate::fault::{Action, DirectOperation, Step};
use crate::machine::Machine;
use crate::pd::InstallTrap;
use crate::seed::{has_replica_reads, has_rules};
use crate::store::{Trap, schedule};
use crate::workload::stale_route;
use crate::world::World;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::Context;
use yadkv_storage_core::region::view::RegionView;

/// The range of the random number that selects a fault.
const CHOICES: u64 = 180;

impl World {
    /// Schedules a follow-up action.
    fn follow(&mut self, delay: Duration, action: Action) {
        self.scheduler
            .lock()
            .after(delay, Event::Nemesis(Step::Follow(action)));
    }

    /// Executes an action.
    pub fn act(&mut self, action: Action) {
        {
            let mut scheduler = self.scheduler.lock();
            crate::note!(scheduler, "-- {action:?}");
        }
        match action {
            Action::Crash(machine, down) => self.take_down(machine, false, down),
            Action::PowerLoss(machine, down) => self.take_down(machine, true, down),
            Action::Boot(machine) => self.boot(machine),
            Action::Partition(one, other, time) => {
                self.scheduler.lock().network.partition(one, other);
                self.follow(time, Action::Reconnect(one, other));
            }
            Action::PartitionOneWay(one, other, time) => {
                self.scheduler.lock().network.blocked.insert((one, other));
                self.follow(time, Action::Reconnect(one, other));
            }
            Action::Reconnect(one, other) => self.scheduler.lock().network.reconnect(one, other),
            Action::Isolate(machine, time) => self.isolate(machine, time, false),
            Action::IsolateFully(machine, time) => self.isolate(machine, time, true),
            Action::Pause(machine, time) => {
                let mut scheduler = self.scheduler.lock();
                let until = scheduler.now + time.as_nanos() as u64;
                scheduler.paused.insert(machine, until);
            }
            Action::StepClock(machine, by) => self.step_clock(machine, by),
            Action::Noise(loss, duplicate, straggle, time) => {
                self.noise(loss, duplicate, straggle);
                self.follow(time, Action::Quiet);
            }
            Action::Quiet => self.noise(0, 0, 0),
            Action::SlowDisk(machine, by, time) => {
                self.scheduler.lock().slow_disks.insert(machine, by);
                self.follow(time, Action::QuickDisk(machine));
            }
            Action::QuickDisk(machine) => {
                self.scheduler.lock().slow_disks.remove(&machine);
            }
            Action::SlowData(machine, time) => {
                self.scheduler.lock().slow_data.insert(machine);
                self.follow(time, Action::QuickData(machine));
            }
            Action::QuickData(machine) => {
                self.scheduler.lock().slow_data.remove(&machine);
            }
            Action::StallApply(machine, time) => {
                let mut scheduler = self.scheduler.lock();
                let until = scheduler.now + time.as_nanos() as u64;
                scheduler.stalled_apply.insert(machine, until);
            }
            Action::DelayCommands(machine, time) => {
                let mut scheduler = self.scheduler.lock();
                let until = scheduler.now + time.as_nanos() as u64;
                scheduler.delayed_commands.insert(machine, until);
            }
            Action::DirectRequest(key, operation, late) => {
                self.direct_request(key, operation, late)
            }
            Action::HoldTransfers(time) => {
                self.scheduler.lock().network.straggle_transfers = 1000;
                self.follow(time, Action::PassTransfers);
            }
            Action::PassTransfers => self.scheduler.lock().network.straggle_transfers = 0,
            Action::Transfer(region, to) => self.transfer(region, to),
            Action::Split(boundary) => self.split(boundary),
            Action::ConfChange(region, change) => self.change_members(region, change),
            Action::Merge(boundary, left) => self.merge(boundary, left),
            Action::CompactLogs => self.compact_logs(),
            Action::Corrupt(store, file_range) => self.corrupt(store, file_range),
            Action::CompactData(store) => self.compact_data(store),
            Action::LoseDisks(store, down) => self.lose_disks(store, down),
            Action::RemoveStore(store) => self.remove_store(store),
            Action::Drain(store, away) => self.drain(store, away),
            Action::Rule(rule, spec) => self.rule(rule, spec),
            Action::LoseMember(..) | Action::ReplaceMember(_) => self.act_on_member(action),
            Action::TrapVote(store) => self.set_trap(store),
            Action::TrapInstall(pd, power_loss) => self.trap_install(pd, power_loss),
        }
    }

    fn set_trap(&mut self, store: usize) {
        let mut scheduler = self.scheduler.lock();
        let downtime = scheduler.fault_rng.millis(30, 400);
        let cut = scheduler.fault_rng.millis(2500, 4000);
        self.stores[store].trap = Some(Trap { downtime, cut });
    }

    fn noise(&mut self, loss: u64, duplicate: u64, straggle: u64) {
        let network = &mut self.scheduler.lock().network;
        (network.loss, network.duplicate, network.straggle) = (loss, duplicate, straggle);
    }

    fn step_clock(&mut self, machine: Machine, by: i64) {
        let mut scheduler = self.scheduler.lock();
        // The linearizability checker's TTL model assumes bounded skew on stores.
        let most = match machine {
            Machine::Store(_) => SKEW_MAX_MS,
            _ => 10 * SKEW_MAX_MS,
        };
        let clock = scheduler.clocks.entry(machine).or_default();
        clock.skew_ms = (clock.skew_ms + by).clamp(-most, most);
    }

    fn take_down(&mut self, machine: Machine, power_loss: bool, down: Duration) {
        if self.runs(machine) {
            self.kill(machine, power_loss);
            self.follow(down, Action::Boot(machine));
        }
    }

    fn isolate(&mut self, machine: Machine, time: Duration, fully: bool) {
        let mut others = self.servers();
        if fully {
            others.extend((0..4).map(Machine::Client));
        }
        let same = |other: &Machine| {
            fully || std::mem::discriminant(other) == std::mem::discriminant(&machine)
        };
        for other in others
            .into_iter()
            .filter(|other| *other != machine && same(other))
        {
            self.scheduler.lock().network.partition(machine, other);
            self.follow(time, Action::Reconnect(machine, other));
        }
    }

    /// Asks the leader of a region to split it at a key.
    pub(crate) fn split(&mut self, boundary: &[u8]) {
        let Some((store, view)) = self.leading(boundary) else {
            return;
        };
        let machine = Machine::Store(store);
        let mut scheduler = self.scheduler.lock();
        let boot_id = scheduler.boot_id(machine);
        let cut = StoreEvent::RequestSplit(view.id().0, Bytes::copy_from_slice(boundary));
        schedule(&mut scheduler, machine, boot_id, Duration::ZERO, cut);
    }

    fn direct_request(&mut self, key: &'static str, operation: DirectOperation, late: bool) {
        let mut leading = self.all_leading(key.as_bytes());
        let chosen = if late {
            (!leading.is_empty()).then(|| leading.remove(0))
        } else {
            leading.pop()
        };
        let Some((store, view)) = chosen else { return };
        let context = Context {
            region_id: view.id().0,
            region_epoch: view.region().region_epoch,
            peer: Some(*view.peer()),
            ..Default::default()
        };
        let to = Machine::Store(store);
        let (scheduler, history) = (self.scheduler.clone(), self.history.clone());
        let put = stale_route::act(scheduler, history, to, context, (key, operation));
        self.scheduler
            .lock()
            .spawned
            .push((stale_route::MACHINE, Box::pin(put)));
    }

    /// Returns the store and region of the key's leader with the newest region version.
    fn leading(&self, key: &[u8]) -> Option<(usize, Arc<RegionView>)> {
        self.all_leading(key).pop()
    }

    /// Returns all leaders whose region contains the key, oldest region version first.
    fn all_leading(&self, key: &[u8]) -> Vec<(usize, Arc<RegionView>)> {
        let led = self.regions().into_iter().filter_map(|region| {
            let store = self.leader(region)?;
            let directory = &self.stores[store].runs()?.store_state;
            let view = directory.regions.get(RegionId(region))?;
            view.range().contains(key).then_some((store, view))
        });
        let mut led: Vec<_> = led.collect();
        led.sort_by_key(|(_, view)| view.version());
        led
    }

    fn transfer(&mut self, region: u64, to: usize) {
        let Some(from) = self.leader(region).filter(|from| *from != to) else {
            return;
        };
        let Some(running) = self.stores[from].runs() else {
            return;
        };
        let Some(view) = running.store_state.regions.get(RegionId(region)) else {
            return;
        };
        let store = self.stores[to].runs().map(|running| running.store.0);
        let Some(peer) = view
            .region()
            .peers
            .iter()
            .find(|peer| Some(peer.store_id) == store)
        else {
            return;
        };
        let mut scheduler = self.scheduler.lock();
        let boot_id = scheduler.boot_id(Machine::Store(from));
        schedule(
            &mut scheduler,
            Machine::Store(from),
            boot_id,
            Duration::ZERO,
            StoreEvent::TransferLeader(region, *peer),
        );
    }

    fn trap_install(&mut self, pd: usize, power_loss: bool) {
        let downtime = self.millis(10, 500);
        self.pds[pd].trap = Some(InstallTrap {
            power_loss,
            downtime,
        });
    }

    /// Ends all faults and starts all servers.
    pub fn heal(&mut self) {
        {
            let mut scheduler = self.scheduler.lock();
            crate::note!(scheduler, "-- all faults healed");
            scheduler.log_event(LoggedEvent::Healed);
            scheduler.network.heal();
            scheduler.slow_disks.clear();
            scheduler.slow_data.clear();
            scheduler.stalled_apply.clear();
            scheduler.delayed_commands.clear();
            scheduler.paused.clear();
        }
        self.stores.iter_mut().for_each(|store| store.trap = None);
        self.pds.iter_mut().for_each(|pd| pd.trap = None);
        self.boot_all();
    }

    /// Starts the fault selected by a number below [`CHOICES`].
    fn choose(&mut self, choice: u64) {
        match choice {
            150.. if self.awaits_disaster => self.inject_region_fault(),
            _ if has_rules(self.plan.seed)
                && !self.awaits_disaster
                && choice.is_multiple_of(12) =>
            {
                self.inject_rule()
            }
            _ if has_replica_reads(self.plan.seed) && choice % 8 == 1 => {
                self.compound_quiet_merge()
            }
            _ if has_replica_reads(self.plan.seed) && choice % 8 == 2 => {
                self.compound_delayed_commands()
            }
            _ if has_replica_reads(self.plan.seed) && choice % 8 == 3 => {
                self.compound_deaf_leader()
            }
            0..=11 => self.inject_process_fault(),
            12..=13 => self.inject_total_power_loss(),
            14..=15 | 120..=124 => self.compound_logs(),
            16..=25 => self.inject_partition(),
            26..=33 => self.inject_noise(),
            34..=40 => self.inject_timing_fault(),
            41..=44 => self.inject_region_fault(),
            45..=54 => self.compound_restarted_voter(),
            55..=62 => self.compound_vote(),
            63..=70 => self.compound_transfer(),
            71..=82 => self.compound_reader(),
            83..=88 => self.compound_new_leader(),
            89..=91 => self.compound_split(),
            92..=95 => self.compound_unapplied_split(),
            96..=99 => self.compound_timestamps(),
            100..=113 => self.inject_conf_changes(),
            114..=119 => self.compound_delayed_commands(),
            125..=139 => self.inject_merge(),
            140..=149 => self.compound_unapplied_merge(),
            150..=159 => self.inject_corruption(),
            160..=163 => self.inject_disk_loss(),
            164..=169 => self.compound_member(),
            170..=173 => self.compound_lost_member(),
            174..=179 => self.inject_drain(),
            _ => self.compound_laggard(),
        }
    }

    // These helpers hold the lock for one draw only, so one expression can contain several.

    fn millis(&self, start: u64, end: u64) -> Duration {
        self.scheduler.lock().fault_rng.millis(start, end)
    }

    fn below(&self, end: u64) -> u64 {
        self.scheduler.lock().fault_rng.below(end)
    }

    fn chance(&self, permille: u64) -> bool {
        self.scheduler.lock().fault_rng.chance(permille)
    }

    fn any_server(&self) -> Machine {
        let servers = self.servers();
        self.scheduler.lock().fault_rng.pick(&servers)
    }

    /// Picks three distinct stores in random order, preferring those with replicas.
    fn pick_three_stores(&self) -> [usize; 3] {
        let mut scheduler = self.scheduler.lock();
        let mut stores: Vec<usize> = (0..self.stores.len())
            .filter(|number| has_replicas(self, *number))
            .collect();
        if stores.len() < 3 {
            stores = (0..self.stores.len()).collect();
        }
        let mut draw = || stores.remove(scheduler.fault_rng.below(stores.len() as u64) as usize);
        [draw(), draw(), draw()]
    }

    fn inject_process_fault(&mut self) {
        let machine = self.any_server();
        let down = self
            .servers()
            .into_iter()
            .filter(|server| !self.runs(*server))
            .count();
        if down > 0 {
            return;
        }
        let (power, time) = {
            let mut scheduler = self.scheduler.lock();
            let short = scheduler.fault_rng.chance(500);
            let time = if short {
                scheduler.fault_rng.millis(10, 200)
            } else {
                scheduler.fault_rng.millis(200, 3000)
            };
            (scheduler.fault_rng.chance(500), time)
        };
        self.at_once(if power {
            Action::PowerLoss(machine, time)
        } else {
            Action::Crash(machine, time)
        });
    }

    fn inject_total_power_loss(&mut self) {
        for store in 0..self.stores.len() {
            let time = self.millis(10, 800);
            self.at_once(Action::PowerLoss(Machine::Store(store), time));
        }
        if self.chance(500) {
            for pd in 0..self.pds.len() {
                let time = self.millis(10, 800);
                self.at_once(Action::PowerLoss(Machine::Pd(pd), time));
            }
        }
    }

    fn inject_partition(&mut self) {
        let (one, other, time, kind) = (
            self.any_server(),
            self.any_server(),
            self.millis(300, 4000),
            self.below(4),
        );
        self.at_once(match kind {
            0 => Action::Partition(one, other, time),
            1 => Action::PartitionOneWay(one, other, time),
            2 => Action::Isolate(one, time),
            _ => Action::IsolateFully(one, time),
        });
    }

    fn inject_noise(&mut self) {
        let time = self.millis(500, 3000);
        let action = {
            let mut scheduler = self.scheduler.lock();
            let (loss, duplicate, straggle) = (
                scheduler.fault_rng.below(150),
                scheduler.fault_rng.below(200),
                scheduler.fault_rng.below(100),
            );
            Action::Noise(loss, duplicate, straggle, time)
        };
        self.at_once(action);
    }

    /// Splits regions and transfers leaders in quick succession.
    fn inject_region_fault(&mut self) {
        let mut at = Duration::ZERO;
        for _ in 0..=self.below(4) {
            let boundary = SPLIT_KEYS[self.below(SPLIT_KEYS.len() as u64) as usize];
            self.later(at, Action::Split(boundary));
            if self.chance(500) {
                let regions = self.regions();
                let stores = self.stores.len() as u64;
                if !regions.is_empty() {
                    let region = regions[self.below(regions.len() as u64) as usize];
                    let to = self.below(stores) as usize;
                    self.later(at + self.millis(0, 20), Action::Transfer(region, to));
                }
            }
            at += self.millis(0, 300);
        }
    }

    fn inject_timing_fault(&mut self) {
        let machine = self.any_server();
        let by = self.below(5000) as i64 - 2500;
        let time = self.millis(100, 2500);
        let kind = self.below(3);
        self.at_once(match kind {
            0 => Action::StepClock(machine, by),
            1 => Action::Pause(machine, time),
            _ => Action::SlowDisk(machine, time / 2, time),
        });
    }
}

/// Split keys at and between the workloads' keys, in each key space.
pub(crate) const SPLIT_KEYS: [&[u8]; 11] = [
    b"b",
    b"c",
    b"h",
    b"i",
    b"k",
    b"q",
    b"r\0\0\0b\0\0\0\xfc",
    b"r\0\0\0h\0\0\0\xfc",
    b"r\0\0\0p\0\0\0\xfc",
    b"x\0\0\0b\0\0\0\xfc",
    b"x\0\0\0p\0\0\0\xfc",
];

fn has_replicas(world: &World, store: usize) -> bool {
    world.stores[store]
        .runs()
        .is_some_and(|running| !running.store_state.regions.all().is_empty())
}
