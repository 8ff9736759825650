//! The network model: latency, loss, duplication, reordering, and partitions in one or both
//! directions.
//!
//! A message's fate is decided when it is sent, so one that left before a partition still arrives.
//! Only Raft messages are duplicated, because RPCs travel on connections. A lost RPC ends in the
//! caller's timeout, and a transaction command or a raw write may be delayed by up to a minute.

use crate::model::machine::Machine;
use crate::model::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// raft-rs's number of MsgTimeoutNow.
pub const TIMEOUT_NOW: u32 = 14;

/// The active network faults.
#[derive(Debug, Default)]
pub struct Network {
    /// Blocked directed links.
    pub blocked: BTreeSet<(Machine, Machine)>,
    /// Directed links with added latency.
    pub slow: BTreeMap<(Machine, Machine), Duration>,
    /// The per mille of messages that are lost.
    pub loss: u64,
    /// The per mille of Raft messages that are delivered twice.
    pub duplicate: u64,
    /// The per mille of messages that are delayed by up to two seconds.
    pub straggle: u64,
    /// The per mille of `MsgTimeoutNow` messages that are delayed.
    pub straggle_transfers: u64,
}

impl Network {
    pub fn is_blocked(&self, from: Machine, to: Machine) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Blocks a link in both directions.
    pub fn partition(&mut self, one: Machine, other: Machine) {
        self.blocked.extend([(one, other), (other, one)]);
    }

    /// Restores a link in both directions.
    pub fn reconnect(&mut self, one: Machine, other: Machine) {
        self.blocked.remove(&(one, other));
        self.blocked.remove(&(other, one));
    }

    /// Clears all faults.
    pub fn heal(&mut self) {
        *self = Self::default();
    }

    /// Returns the delay of each delivered copy of a Raft message.
    pub fn raft(
        &self,
        random: &mut Random,
        from: Machine,
        to: Machine,
        transfer: bool,
    ) -> Vec<Duration> {
        if self.is_blocked(from, to) || random.chance(self.loss) {
            return Vec::new();
        }
        let copies = if random.chance(self.duplicate) { 2 } else { 1 };
        let straggle = if transfer {
            self.straggle_transfers.max(self.straggle)
        } else {
            self.straggle
        };
        (0..copies)
            .map(|_| {
                let held = if random.chance(straggle) {
                    random.millis(300, 2000)
                } else {
                    Duration::ZERO
                };
                self.latency(random, from, to) + held
            })
            .collect()
    }

    /// Returns the delay of an RPC request or response, or `None` if it is lost.
    pub fn call(&self, random: &mut Random, from: Machine, to: Machine) -> Option<Duration> {
        if self.is_blocked(from, to) || random.chance(self.loss / 2) {
            return None;
        }
        let held = if random.chance(self.straggle / 2) {
            random.millis(50, 1000)
        } else {
            Duration::ZERO
        };
        Some(self.latency(random, from, to) + held)
    }

    /// Returns an extra delay for a transaction command or a raw write, during which its client may retry or give
    /// up.
    pub fn late(&self, random: &mut Random) -> Duration {
        if self.straggle == 0 || !random.chance(self.straggle) {
            return Duration::ZERO;
        }
        // Half of them arrive before, or soon after, GC removes their transaction's records.
        if random.chance(500) {
            random.millis(300, 8000)
        } else {
            random.millis(300, 60_000)
        }
    }

    fn latency(&self, random: &mut Random, from: Machine, to: Machine) -> Duration {
        let slow = self.slow.get(&(from, to)).copied().unwrap_or_default();
        // One in twenty is late enough to be overtaken.
        let jitter = if random.chance(50) {
            random.micros(500, 8000)
        } else {
            Duration::ZERO
        };
        random.micros(80, 600) + jitter + slow
    }
}
