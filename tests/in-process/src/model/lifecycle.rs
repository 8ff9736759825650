//! Process start, crash and disk behaviour that PD and store hosts share.
//!
//! Each start has a unique boot id, and the events and responses of earlier ones are dropped. A
//! crash resets the process's connections. A power loss does not, so callers wait for their
//! timeouts.
//!
//! The hosts do not share their main loops, which differ too much: a store has several workers,
//! traps and effects.

use crate::model::event::RpcResult;
use crate::model::event_log::LoggedEvent;
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_engine::memory::Memory;

/// A machine's disks. Unsynced writes are treated as being in the process's memory.
#[derive(Clone, Copy)]
pub struct Disks<'a> {
    /// The data engine.
    pub kv: &'a Memory,
    /// The Raft log engine.
    pub raft: &'a Memory,
}

/// Starts a process and returns its boot id.
pub fn begin(scheduler: &Shared, machine: Machine, disks: Disks<'_>) -> u64 {
    disks.kv.restart();
    disks.raft.restart();
    let mut scheduler = scheduler.lock();
    let boot_id = scheduler.boot_id(machine) + 1;
    scheduler.boot_ids.insert(machine, boot_id);
    crate::note!(scheduler, "{machine} boots with id {boot_id}");
    scheduler.log_event(LoggedEvent::Started(machine));
    boot_id
}

/// Kills a process. Each disk keeps a random prefix of its unsynced batches.
pub fn end(scheduler: &Shared, machine: Machine, disks: Disks<'_>, power_loss: bool) {
    let mut scheduler = scheduler.lock();
    let boot_id = scheduler.boot_id(machine) + 1;
    scheduler.boot_ids.insert(machine, boot_id);
    if !power_loss {
        crate::note!(scheduler, "{machine} crashes");
        for call in scheduler.calls.at(machine) {
            let reset = CallError::Lost("connection reset".into());
            scheduler.respond(machine, call, RpcResult::Failed(reset));
        }
    } else {
        crate::note!(scheduler, "{machine} loses power");
    }
    for (name, disk) in [("data", disks.kv), ("logs", disks.raft)] {
        let unsynced = disk.unsynced();
        let keep = scheduler.rngs.machine(machine).below(unsynced as u64 + 1) as usize;
        crate::note!(
            scheduler,
            "{machine} {name}: {keep} of {unsynced} unsynced batches survive"
        );
        disk.power_loss(keep);
    }
}

/// Draws the duration of a sync: usually under a millisecond, occasionally much longer.
pub fn fsync(scheduler: &Shared, machine: Machine) -> Duration {
    let mut scheduler = scheduler.lock();
    let slow = scheduler
        .slow_disks
        .get(&machine)
        .copied()
        .unwrap_or_default();
    slow + match scheduler.rngs.machine(machine).below(100) {
        0 => scheduler.rngs.machine(machine).millis(5, 40),
        1..=9 => scheduler.rngs.machine(machine).millis(1, 5),
        _ => scheduler.rngs.machine(machine).micros(150, 900),
    }
}
