//! Faults as plain data, which the event queue, the hosts and the failure report share.
//! The simulation's `nemesis` chooses and executes them.

mod display;
pub mod plan;
pub mod rule;

use crate::model::fault::plan::ActionId;
use crate::model::machine::Machine;
use std::time::Duration;

/// A scheduled step of the nemesis.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Chooses and starts the fault with this number.
    Fault(u64),
    /// Executes a delayed action of a fault.
    Do(ActionId, Action),
    /// Executes a follow-up: the end of a fault, or a triggered trap.
    Follow(Action),
}

/// An elementary fault or administrative request. A trailing `Duration` is the time until it is
/// undone.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Kills a process, which resets its connections.
    Crash(Machine, Duration),
    /// Cuts a machine's power. Callers time out, and a prefix of the unsynced writes survives.
    PowerLoss(Machine, Duration),
    /// Starts a process.
    Boot(Machine),
    /// Blocks a link in both directions.
    Partition(Machine, Machine, Duration),
    /// Blocks a link in one direction.
    PartitionOneWay(Machine, Machine, Duration),
    /// Restores a link.
    Reconnect(Machine, Machine),
    /// Partitions a server from the other servers of its kind, but not from clients.
    Isolate(Machine, Duration),
    /// Partitions a server from all machines.
    IsolateFully(Machine, Duration),
    /// Pauses a machine.
    Pause(Machine, Duration),
    /// Shifts a wall clock by some milliseconds.
    StepClock(Machine, i64),
    /// Drops, duplicates and delays messages, with probabilities in per mille.
    Noise(u64, u64, u64, Duration),
    /// Ends [`Self::Noise`].
    Quiet,
    /// Adds latency to a machine's syncs.
    SlowDisk(Machine, Duration, Duration),
    /// Ends [`Self::SlowDisk`].
    QuickDisk(Machine),
    /// Makes a machine's data engine stall at random, for reads and apply.
    SlowData(Machine, Duration),
    /// Ends [`Self::SlowData`].
    QuickData(Machine),
    /// Stalls a machine's apply thread.
    StallApply(Machine, Duration),
    /// Delays transaction commands between their evaluation and their proposal or response.
    DelayCommands(Machine, Duration),
    /// Sends an operation directly to a key's leader with the newest region version or, if the flag
    /// is set, the oldest.
    DirectRequest(&'static str, DirectOperation, bool),
    /// Delays `MsgTimeoutNow` messages.
    HoldTransfers(Duration),
    /// Ends [`Self::HoldTransfers`].
    PassTransfers,
    /// Requests a split at this key.
    Split(&'static [u8]),
    /// Requests the transfer of a region's leadership to a store.
    Transfer(u64, usize),
    /// Cuts a store's power while it writes its next vote.
    TrapVote(usize),
    /// Crashes a PD member or, if the flag is set, cuts its power while it installs its next
    /// snapshot.
    TrapInstall(usize, bool),
    /// Requests a membership change of a region.
    ConfChange(u64, PeerChange),
    /// Requests a merge across a boundary. If the flag is set, the left region is the source.
    Merge(&'static [u8], bool),
    /// Makes every store truncate its Raft logs.
    CompactLogs,
    /// Corrupts a key range on a store, if the cluster can tolerate that.
    Corrupt(usize, FileRange),
    /// Runs a compaction on a store, which finds latent corruption.
    CompactData(usize),
    /// Cuts a store's power and wipes both disks, if the cluster can tolerate that.
    LoseDisks(usize, Duration),
    /// Asks PD to remove the store with this id, which has lost its disks.
    RemoveStore(u64),
    /// Drains a store or, if the flag is false, returns it to service.
    Drain(usize, bool),
    /// Sets or removes a placement rule.
    Rule(usize, rule::RuleSpec),
    /// Cuts a PD member's power and wipes its directory, if the cluster can tolerate that.
    LoseMember(usize, Duration),
    /// Asks the PD leader to readmit a member that has lost its directory.
    ReplaceMember(usize),
}

/// A membership change of a region.
#[derive(Clone, Copy, Debug)]
pub enum PeerChange {
    /// Adds a learner on a store without a replica.
    AddLearner,
    /// Promotes a learner to voter.
    Promote,
    /// Promotes a learner and demotes a follower, using joint consensus.
    Exchange,
    /// Removes a learner.
    RemoveLearner,
    /// Removes a voter other than the leader.
    RemoveVoter,
    /// Leaves the joint configuration.
    LeaveJoint,
}

/// The inclusive key range of a corrupt SST file.
#[derive(Clone, Copy, Debug)]
pub struct FileRange {
    /// True for API V2 keys.
    pub v2: bool,
    pub first: &'static str,
    pub last: &'static str,
}

/// An operation on a raw API V1 key.
#[derive(Clone, Copy, Debug)]
pub enum DirectOperation {
    Put,
    Get,
    /// Puts a new value if the key is absent.
    Swap,
}
