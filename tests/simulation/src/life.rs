//! How processes begin and end, whatever runs in them.
//!
//! *Place*: [`crate::pd::PdHost`] and [`crate::store::StoreHost`] call it when they boot and are killed. What lies
//! in between is each host's own: their loops look alike, but a store's has several workers, traps and effects,
//! and a placement driver's makes round after round; one loop for both would be made of exceptions.
//!
//! *Invariants*: a life has a number that no other life of the machine has; events and replies of an ended one
//! reach nobody. Without power nobody resets connections: callers wait until their time is up.
//!
//! *Next stop*: [`crate::pd`].

use crate::chronicle::Happening;
use crate::scheduler::{Answer, Machine, Shared};
use yadkv_client::runtime::CallError;
use yadkv_engine::memory::Memory;

/// The disks of a machine. What was written and not synced is in the memory of the process.
#[derive(Clone, Copy)]
pub struct Disks<'a> {
    /// The data.
    pub kv: &'a Memory,
    /// The Raft logs.
    pub raft: &'a Memory,
}

/// A process starts over the disks of its machine; the number of its life.
pub fn begin(scheduler: &Shared, machine: Machine, disks: Disks<'_>) -> u64 {
    disks.kv.restart();
    disks.raft.restart();
    let mut scheduler = scheduler.lock();
    let life = scheduler.life(machine) + 1;
    scheduler.lives.insert(machine, life);
    crate::note!(scheduler, "{machine} boots, life {life}");
    scheduler.tell(Happening::Boots(machine));
    life
}

/// A process ends, and its disks lose what chance decides of what was not synced.
pub fn end(scheduler: &Shared, machine: Machine, disks: Disks<'_>, power_loss: bool) {
    let mut scheduler = scheduler.lock();
    let life = scheduler.life(machine) + 1;
    scheduler.lives.insert(machine, life);
    if !power_loss {
        crate::note!(scheduler, "{machine} crashes");
        for call in scheduler.calls.at(machine) {
            let reset = CallError::Lost("connection reset".into());
            scheduler.answer(machine, call, Answer::Failed(reset));
        }
    } else {
        crate::note!(scheduler, "{machine} loses power");
    }
    for (name, disk) in [("data", disks.kv), ("logs", disks.raft)] {
        let unsynced = disk.unsynced();
        let keep = scheduler.places.machine(machine).below(unsynced as u64 + 1) as usize;
        crate::note!(
            scheduler,
            "{machine} {name}: {keep} of {unsynced} unsynced batches survive"
        );
        disk.power_loss(keep);
    }
}
