//! Describes actions for failure reports.

use crate::model::fault::Action;
use crate::model::fault::DirectOperation;
use crate::model::fault::FileRange;
use crate::model::fault::PeerChange;
use std::fmt;
use std::time::Duration;

impl fmt::Display for Action {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash(machine, time) => {
                write!(formatter, "{machine} crashes, for {}", shown(*time))
            }
            Self::PowerLoss(machine, time) => {
                write!(formatter, "{machine} loses power for {}", shown(*time))
            }
            Self::Boot(machine) => write!(formatter, "{machine} starts"),
            Self::Partition(one, other, time) => write!(
                formatter,
                "{one} and {other} are partitioned for {}",
                shown(*time)
            ),
            Self::PartitionOneWay(from, to, time) => {
                write!(
                    formatter,
                    "{to} receives nothing from {from} for {}",
                    shown(*time)
                )
            }
            Self::Reconnect(one, other) => write!(formatter, "{one} and {other} are reconnected"),
            Self::Isolate(machine, time) => {
                write!(
                    formatter,
                    "{machine} is isolated from its peers for {}",
                    shown(*time)
                )
            }
            Self::IsolateFully(machine, time) => {
                write!(
                    formatter,
                    "{machine} is fully isolated for {}",
                    shown(*time)
                )
            }
            Self::Pause(machine, time) => {
                write!(formatter, "{machine} is paused for {}", shown(*time))
            }
            Self::StepClock(machine, by) => {
                write!(formatter, "the wall clock of {machine} jumps by {by} ms")
            }
            Self::Noise(loss, twice, late, time) => write!(
                formatter,
                "of 1000 messages {loss} are lost, {twice} duplicated, {late} delayed, for {}",
                shown(*time)
            ),
            Self::Quiet => write!(formatter, "the network is reliable again"),
            Self::SlowDisk(machine, by, time) => write!(
                formatter,
                "syncs of {machine} take {} longer, for {}",
                shown(*by),
                shown(*time)
            ),
            Self::QuickDisk(machine) => write!(formatter, "syncs of {machine} are fast again"),
            Self::SlowData(machine, time) => write!(
                formatter,
                "the data engine of {machine} stalls at random, for {}",
                shown(*time)
            ),
            Self::QuickData(machine) => {
                write!(formatter, "the data engine of {machine} is fast again")
            }
            Self::StallApply(machine, time) => {
                write!(formatter, "{machine} applies nothing for {}", shown(*time))
            }
            Self::DelayCommands(machine, time) => write!(
                formatter,
                "{machine} delays evaluated transaction commands for {}",
                shown(*time)
            ),
            order => order.describe_request(formatter),
        }
    }
}

impl Action {
    /// Describes requests and traps.
    fn describe_request(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DirectRequest(key, operation, late) => {
                let operation = match operation {
                    DirectOperation::Put => "puts to",
                    DirectOperation::Get => "reads",
                    DirectOperation::Swap => "inserts",
                };
                let which = if *late { "oldest" } else { "newest" };
                write!(
                    formatter,
                    "a client {operation} {key:?} at the leader with the {which} region version"
                )
            }
            Self::HoldTransfers(time) => {
                write!(formatter, "MsgTimeoutNow is delayed for {}", shown(*time))
            }
            Self::PassTransfers => write!(formatter, "MsgTimeoutNow is no longer delayed"),
            Self::Split(boundary) => {
                write!(
                    formatter,
                    "request: split at \"{}\"",
                    boundary.escape_ascii()
                )
            }
            Self::Transfer(region, to) => {
                write!(formatter, "request: transfer region {region} to store{to}")
            }
            Self::TrapVote(store) => write!(
                formatter,
                "a trap: the power of store{store} fails when it next writes a vote"
            ),
            Self::TrapInstall(pd, power) => {
                let what = if *power { "loses power" } else { "crashes" };
                write!(
                    formatter,
                    "a trap: pd{pd} {what} when it installs a snapshot"
                )
            }
            Self::ConfChange(region, change) => {
                let change = match change {
                    PeerChange::AddLearner => "add a learner",
                    PeerChange::Promote => "promote a learner",
                    PeerChange::Exchange => "swap a voter and a learner",
                    PeerChange::RemoveLearner => "remove a learner",
                    PeerChange::RemoveVoter => "remove a voter",
                    PeerChange::LeaveJoint => "leave joint consensus",
                };
                write!(formatter, "request: {change} in region {region}")
            }
            Self::Merge(boundary, left) => {
                let (source, target) = if *left {
                    ("left", "right")
                } else {
                    ("right", "left")
                };
                write!(
                    formatter,
                    "request: merge the region {source} of \"{}\" into the {target} one",
                    boundary.escape_ascii()
                )
            }
            Self::CompactLogs => write!(formatter, "request: truncate all Raft logs"),
            disks => disks.disks(formatter),
        }
    }

    /// Describes disk faults and administrative commands.
    fn disks(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Corrupt(store, FileRange { v2, first, last }) => {
                let keys = if *v2 { "V2" } else { "V1" };
                write!(
                    formatter,
                    "{keys} data of store{store} from {first:?} to {last:?} is corrupted"
                )
            }
            Self::CompactData(store) => {
                write!(
                    formatter,
                    "a compaction on store{store} reads any corrupt data"
                )
            }
            Self::LoseDisks(store, down) => write!(
                formatter,
                "store{store} loses its disks, and comes back after {}",
                shown(*down)
            ),
            Self::Drain(store, true) => write!(formatter, "request: drain store{store}"),
            Self::Drain(store, false) => write!(formatter, "request: keep store{store}"),
            Self::Rule(rule, spec) => spec.describe(*rule, formatter),
            Self::RemoveStore(store) => write!(formatter, "request: remove store id {store}"),
            Self::LoseMember(pd, down) => write!(
                formatter,
                "pd{pd} loses its directory, and comes back after {}",
                shown(*down)
            ),
            Self::ReplaceMember(pd) => write!(formatter, "request: readmit pd{pd}"),
            fault => write!(formatter, "{fault:?}"),
        }
    }
}

/// Formats a duration with a suitable unit.
fn shown(time: Duration) -> String {
    match time.as_millis() {
        0 => format!("{} µs", time.as_micros()),
        ms @ ..1000 => format!("{ms} ms"),
        _ => format!("{:.1} s", time.as_secs_f64()),
    }
}
