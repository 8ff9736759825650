//! The cluster-wide deadlock detector, which finds cycles in the wait-for graph.
//!
//! Each store reports all its lock waits every time, so edges need no explicit removal and a new PD
//! leader soon has the whole graph. The victim is the youngest transaction in a cycle: it has done
//! the least work, and every store gets the same choice.
//!
//! A report is valid for [`REPORT_TTL`], so a cycle may contain a wait that has ended. A store aborts
//! only waits that still exist, and the worst case is an unnecessary retry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Cycle;

/// The lifetime of a report, a few times the reporting interval.
const REPORT_TTL: Duration = Duration::from_millis(500);

/// The age and length limits of the deadlock history.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(3600);
const HISTORY_MAX: usize = 64;
/// The number of waits in the overview.
const SHOWN_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct DeadlockDetector {
    stores: BTreeMap<StoreId, (Moment, Vec<WaitForEntry>)>,
    /// The deadlock history, oldest first.
    deadlocks: VecDeque<(Moment, Cycle)>,
}

/// The wait-for edges, by waiting transaction.
type Graph<'a> = BTreeMap<u64, Vec<&'a WaitForEntry>>;

impl DeadlockDetector {
    /// Replaces a store's waits. Returns the cycles whose victim waits on that store.
    pub fn report(&mut self, store: StoreId, waits: Vec<WaitForEntry>, now: Moment) -> Vec<Cycle> {
        self.stores
            .retain(|_, (reported_at, _)| reported_at.after(REPORT_TTL) > now);
        if waits.is_empty() {
            self.stores.remove(&store);
            return Vec::new();
        }
        self.stores.insert(store, (now, waits));
        let mut graph = Graph::new();
        for wait in self.stores.values().flat_map(|(_, waits)| waits) {
            graph.entry(wait.txn).or_default().push(wait);
        }
        let own = self.stores.get(&store).map_or(&[][..], |(_, waits)| waits);
        let mut cycles = Vec::new();
        while let Some(cycle) = cycle(&graph) {
            let first = cycle[0];
            graph.remove(&first.txn);
            if own.contains(first) {
                let waits = cycle.into_iter().cloned().collect();
                cycles.push(Cycle { waits });
            }
        }
        for cycle in &cycles {
            remember(&mut self.deadlocks, cycle, now);
        }
        cycles
    }

    /// Returns the longest waits of all stores.
    pub fn longest(&self, now: Moment) -> Vec<WaitForEntry> {
        let fresh = self
            .stores
            .values()
            .filter(|(reported_at, _)| reported_at.after(REPORT_TTL) > now);
        let mut waits: Vec<_> = fresh.flat_map(|(_, waits)| waits).cloned().collect();
        waits.sort_by_key(|wait| Reverse(wait.wait_time));
        waits.truncate(SHOWN_MAX);
        waits
    }

    /// Returns the deadlocks of the last hour with their ages, newest first.
    pub fn deadlocks(&self, now: Moment) -> Vec<(Duration, Cycle)> {
        let ago = self.deadlocks.iter().rev();
        let ago = ago.map(|(at, cycle)| (now.since(*at), cycle.clone()));
        ago.take_while(|(ago, _)| *ago < HISTORY_AGE_MAX).collect()
    }
}

/// Adds a deadlock to the history once, even if a store repeats its report after a lost response.
fn remember(deadlocks: &mut VecDeque<(Moment, Cycle)>, cycle: &Cycle, now: Moment) {
    let youngest = |cycle: &Cycle| cycle.waits.first().map(|wait| wait.txn);
    if deadlocks
        .iter()
        .any(|(_, known)| youngest(known) == youngest(cycle))
    {
        return;
    }
    if deadlocks.len() >= HISTORY_MAX {
        deadlocks.pop_front();
    }
    deadlocks.push_back((now, cycle.clone()));
}

/// Finds a cycle and returns it starting at its youngest transaction.
fn cycle<'a>(graph: &Graph<'a>) -> Option<Vec<&'a WaitForEntry>> {
    // No cycle is reachable from these transactions.
    let mut done = BTreeSet::new();
    for start in graph.keys() {
        if done.contains(start) {
            continue;
        }
        // The depth-first search stack, with each transaction's next edge, and the edges followed.
        let (mut path, mut edges) = (vec![(*start, 0_usize)], Vec::<&WaitForEntry>::new());
        while let Some((at, next)) = path.last_mut() {
            let (at, number) = (*at, *next);
            *next += 1;
            let waits = graph.get(&at);
            let Some(wait) = waits.and_then(|waits| waits.get(number)).copied() else {
                done.insert(at);
                path.pop();
                edges.pop();
                continue;
            };
            edges.truncate(path.len() - 1);
            edges.push(wait);
            let holder = wait.wait_for_txn;
            if let Some(position) = path.iter().position(|(one, _)| *one == holder) {
                let mut cycle = edges.split_off(position);
                let youngest = cycle.iter().enumerate().max_by_key(|(_, wait)| wait.txn);
                let youngest = youngest.map_or(0, |(position, _)| position);
                cycle.rotate_left(youngest);
                return Some(cycle);
            }
            if !done.contains(&holder) {
                path.push((holder, 0));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn wait(txn: u64, wait_for_txn: u64) -> WaitForEntry {
        WaitForEntry {
            txn,
            wait_for_txn,
            ..WaitForEntry::default()
        }
    }

    fn txn_ids(cycles: &[Cycle]) -> Vec<Vec<u64>> {
        let order = |cycle: &Cycle| cycle.waits.iter().map(|wait| wait.txn).collect();
        cycles.iter().map(order).collect()
    }

    #[test]
    fn a_deadlock_is_reported_to_the_victims_store() {
        let (mut waits, now) = (DeadlockDetector::default(), Moment(0));
        let (one, two) = (StoreId(1), StoreId(2));
        assert_eq!(
            txn_ids(&waits.report(one, vec![wait(3, 5), wait(4, 3)], now)),
            Vec::<Vec<u64>>::new()
        );
        // Transaction 5 waits for 3 through 4. It is the youngest, and waits on the second store.
        assert_eq!(
            txn_ids(&waits.report(two, vec![wait(5, 4)], now)),
            [[5, 4, 3]]
        );
        assert!(
            waits
                .report(one, vec![wait(3, 5), wait(4, 3)], now)
                .is_empty()
        );
        assert_eq!(
            txn_ids(&waits.report(two, vec![wait(5, 4)], now)),
            [[5, 4, 3]],
            "the response was lost"
        );
        assert_eq!(waits.deadlocks(now).len(), 1);
        assert_eq!(waits.longest(now).len(), 3);
        assert!(
            waits
                .report(two, vec![wait(5, 4)], now.after(REPORT_TTL))
                .is_empty(),
            "the report of store 1 expired"
        );
    }

    proptest! {
        /// Every result is a cycle, and removing the victims makes the graph acyclic.
        #[test]
        fn removing_the_victims_breaks_all_cycles(
            edges in prop::collection::vec((1..12_u64, 1..12_u64), 0..30),
        ) {
            let all: Vec<_> = edges.iter().map(|(txn, holder)| wait(*txn, *holder)).collect();
            let cycles = DeadlockDetector::default().report(StoreId(1), all, Moment(0));
            for cycle in &cycles {
                let next = cycle.waits.iter().cycle().skip(1);
                for (wait, next) in cycle.waits.iter().zip(next) {
                    prop_assert_eq!(wait.wait_for_txn, next.txn);
                    prop_assert!(wait.txn <= cycle.waits[0].txn);
                }
            }
            let gone: Vec<u64> = cycles.iter().map(|cycle| cycle.waits[0].txn).collect();
            let mut left = edges;
            left.retain(|(txn, _)| !gone.contains(txn));
            // Repeatedly remove the waits whose lock holder is not waiting.
            while !left.is_empty() {
                let waiting: Vec<u64> = left.iter().map(|(txn, _)| *txn).collect();
                let before = left.len();
                left.retain(|(_, holder)| waiting.contains(holder));
                prop_assert!(left.len() < before, "{:?} wait for each other", left);
            }
        }
    }
}
