//! The keys of a run and the random plans of its transactions.
//!
//! Keys come in groups, and the clients move on to a new group at a fixed rate. That keeps the lists short, and keeps the locks
//! of killed clients from blocking all work.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use yadkv_test_kit::random::Random;

const GROUP_TIME: Duration = Duration::from_secs(2);
const ACCOUNTS: u64 = 8;
const LISTS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientKind {
    Go,
    Rust,
    Sdk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Locking {
    Optimistic,
    Pessimistic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    TwoPhase,
    AsyncCommit,
    OnePhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Transfer,
    Append,
    BatchGet,
    Scan,
    ReverseScan,
}

impl ClientKind {
    pub(crate) const ALL: [Self; 3] = [Self::Go, Self::Rust, Self::Sdk];
}

impl Locking {
    pub(crate) const ALL: [Self; 2] = [Self::Optimistic, Self::Pessimistic];
}

impl Protocol {
    pub(crate) const ALL: [Self; 3] = [Self::TwoPhase, Self::AsyncCommit, Self::OnePhase];
}

impl Operation {
    pub(crate) const WRITES: [Self; 2] = [Self::Transfer, Self::Append];
    pub(crate) const READS: [Self; 3] = [Self::BatchGet, Self::Scan, Self::ReverseScan];
}

/// The accounts and lists that transactions use together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group(pub(crate) u64);

impl Group {
    pub(crate) fn at(elapsed: Duration) -> Self {
        Self(elapsed.div_duration_f64(GROUP_TIME) as u64)
    }

    fn key(self, name: &str) -> String {
        format!("group/{:04}/{name}", self.0)
    }

    fn accounts(self) -> Vec<String> {
        let key = |number| self.key(&format!("account{number}"));
        (0..ACCOUNTS).map(key).collect()
    }

    fn lists(self) -> Vec<String> {
        let key = |number| self.key(&format!("list{number}"));
        (0..LISTS).map(key).collect()
    }

    /// Returns all keys in ascending order.
    pub(crate) fn keys(self) -> Vec<String> {
        [self.accounts(), self.lists()].concat()
    }

    pub(crate) fn range(self) -> Range<String> {
        self.key("")..self.key("~")
    }
}

/// The choices of one transaction.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) group: Group,
    pub(crate) operation: Operation,
    pub(crate) locking: Locking,
    pub(crate) protocol: Protocol,
    /// The limit of one lock wait.
    pub(crate) lock_wait: Duration,
    /// True if client-go uses fair locking. The SDK always does, and the Rust client never.
    pub(crate) fair_locking: bool,
    /// The time for which the transaction holds its pessimistic locks before it commits.
    pub(crate) hold: Duration,
}

impl Plan {
    pub(crate) fn draw(random: &mut Random, current: Group) -> Self {
        // Visits to earlier groups meet the expired locks of killed clients.
        let age = random.pick(&[0, 0, 0, 0, 0, 0, 1, 2]);
        let group = Group(current.0.saturating_sub(age));
        let (operation, locking) = if random.chance(700) {
            (random.pick(&Operation::WRITES), random.pick(&Locking::ALL))
        } else {
            (random.pick(&Operation::READS), Locking::Optimistic)
        };
        let hold = if random.chance(15) {
            random.millis(100, 1500)
        } else {
            Duration::ZERO
        };
        Self {
            group,
            operation,
            locking,
            protocol: random.pick(&Protocol::ALL),
            lock_wait: Duration::from_millis(random.pick(&[20, 100, 500, 2000])),
            fair_locking: random.chance(300),
            hold,
        }
    }

    /// Chooses the keys to write and the amount to add to each.
    pub(crate) fn draw_writes(&self, random: &mut Random) -> BTreeMap<String, i64> {
        let (mut keys, amounts) = match self.operation {
            Operation::Transfer => {
                let amount = 1 + random.below(20) as i64;
                (self.group.accounts(), vec![-amount, amount])
            }
            // One key is the only write set that is certain to lie in one region, as 1PC requires.
            _ => (self.group.lists(), vec![0; random.pick(&[1, 1, 2, 3])]),
        };
        let mut take_key = || keys.swap_remove(random.below(keys.len() as u64) as usize);
        let writes = amounts.into_iter().map(|amount| (take_key(), amount));
        writes.collect()
    }
}
