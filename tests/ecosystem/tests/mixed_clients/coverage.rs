//! Counts what happened in a run, so that a run cannot pass without having used every client, mode and fault.

use crate::mixed_clients::workload::{ClientKind, Locking, Operation, Protocol};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// A transaction committed, and is known to have used this protocol.
    Committed(ClientKind, Locking, Protocol),
    Completed(ClientKind, Operation),
    CommitFailed(ClientKind),
    Cancelled(ClientKind),
    LockWaitTimedOut(ClientKind),
    KilledInCommit(ClientKind),
    KilledHoldingLocks(ClientKind),
    /// A client-go transaction committed with a new primary key after a failed lock request.
    PrimaryChanged,
    /// The Rust client's `cleanup_locks` resolved at least one lock.
    LocksCleanedUp,
    Split,
    Merge,
    Move,
    StoreKilled,
    PdKilled,
    Hibernation,
    WatchSnapshot,
    WatchResumed,
    CheckpointVerified,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage(pub(crate) BTreeMap<Event, u64>);

impl Coverage {
    pub(crate) fn count(&mut self, event: Event) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(crate) fn has(&self, event: Event) -> bool {
        self.0.contains_key(&event)
    }

    /// Returns the events that have not occurred yet.
    pub(crate) fn missing(&self) -> Vec<Event> {
        let mut events = vec![
            Event::PrimaryChanged,
            Event::LocksCleanedUp,
            Event::Split,
            Event::Merge,
            Event::Move,
            Event::StoreKilled,
            Event::PdKilled,
            Event::Hibernation,
            Event::WatchSnapshot,
            Event::WatchResumed,
            Event::CheckpointVerified,
        ];
        for client in ClientKind::ALL {
            for locking in Locking::ALL {
                let committed = |protocol| Event::Committed(client, locking, protocol);
                events.extend(Protocol::ALL.map(committed));
            }
            let operations = Operation::WRITES.into_iter().chain(Operation::READS);
            events.extend(operations.map(|operation| Event::Completed(client, operation)));
            events.extend([
                Event::CommitFailed(client),
                Event::Cancelled(client),
                Event::LockWaitTimedOut(client),
                Event::KilledInCommit(client),
                Event::KilledHoldingLocks(client),
            ]);
        }
        events.retain(|event| !self.has(*event));
        events
    }
}
