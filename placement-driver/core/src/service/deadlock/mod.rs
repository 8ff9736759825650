//! The cluster-wide deadlock detector, which finds cycles in the wait-for graph.
//!
//! Each store reports all its lock waits every time, so edges need no explicit removal and a new PD
//! leader soon has the whole graph. The victim is the youngest transaction in a cycle: it has done
//! the least work, and every store gets the same choice.
//!
//! A report is valid for [`REPORT_TTL`], so a cycle may contain a wait that has ended. A store aborts
//! only waits that still exist, and the worst case is an unnecessary retry.

mod graph;

use graph::Graph;
use prost::Message;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::id::StoreId;
use yadkv_proto::tenant;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Cycle;

/// The lifetime of a report, a few times the reporting interval.
const REPORT_TTL: Duration = Duration::from_millis(500);

/// The age and length limits of the deadlock history.
const HISTORY_AGE_MAX: Duration = Duration::from_secs(3600);
const HISTORY_MAX: usize = 64;
/// The size of one tenant's cycles in a response. The others follow after the next report.
const TENANT_BYTES_MAX: usize = 256 << 10;
/// The number of waits in the overview.
const SHOWN_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct DeadlockDetector {
    stores: BTreeMap<StoreId, (Moment, Vec<WaitForEntry>)>,
    /// The deadlock history, oldest first.
    deadlocks: VecDeque<(Moment, Cycle)>,
}

impl DeadlockDetector {
    /// Replaces a store's waits. Returns the cycles whose victim waits on that store. `may_lock` says whether
    /// a tenant may lock a key.
    pub fn report(
        &mut self,
        store: StoreId,
        waits: Vec<WaitForEntry>,
        may_lock: impl Fn(&str, &[u8]) -> bool,
        now: Moment,
    ) -> Vec<Cycle> {
        self.stores
            .retain(|_, (reported_at, _)| reported_at.after(REPORT_TTL) > now);
        if waits.is_empty() {
            self.stores.remove(&store);
            return Vec::new();
        }
        self.stores.insert(store, (now, waits));
        let all = self
            .stores
            .iter()
            .map(|(store, (_, waits))| (*store, &waits[..]));
        let mut cycles = Vec::new();
        let mut tenant_bytes = BTreeMap::<&str, usize>::new();
        Graph::new(all, may_lock).break_cycles(|cycle| {
            let victim = cycle[0];
            if victim.store != store {
                return;
            }
            if let Some(tenant) = tenant::of_wait(victim.wait) {
                let bytes = tenant_bytes.entry(tenant).or_default();
                if *bytes > TENANT_BYTES_MAX {
                    return;
                }
                *bytes += cycle
                    .iter()
                    .map(|edge| edge.wait.encoded_len())
                    .sum::<usize>();
            }
            let waits = cycle.iter().map(|edge| edge.wait.clone()).collect();
            cycles.push(Cycle { waits });
        });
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
            txn_ids(&waits.report(one, vec![wait(3, 5), wait(4, 3)], |_, _| true, now)),
            Vec::<Vec<u64>>::new()
        );
        // Transaction 5 waits for 3 through 4. It is the youngest, and waits on the second store.
        assert_eq!(
            txn_ids(&waits.report(two, vec![wait(5, 4)], |_, _| true, now)),
            [[5, 4, 3]]
        );
        assert!(
            waits
                .report(one, vec![wait(3, 5), wait(4, 3)], |_, _| true, now)
                .is_empty()
        );
        assert_eq!(
            txn_ids(&waits.report(two, vec![wait(5, 4)], |_, _| true, now)),
            [[5, 4, 3]],
            "the response was lost"
        );
        assert_eq!(waits.deadlocks(now).len(), 1);
        assert_eq!(waits.longest(now).len(), 3);
        assert!(
            waits
                .report(two, vec![wait(5, 4)], |_, _| true, now.after(REPORT_TTL))
                .is_empty(),
            "the report of store 1 expired"
        );
    }

    #[test]
    fn a_tenant_that_uses_foreign_timestamps_causes_no_deadlock() {
        let of = |tenant: &'static str, txn, holder| WaitForEntry {
            key: tenant.into(),
            resource_group_tag: tenant.into(),
            ..wait(txn, holder)
        };
        let cycles = |waits| {
            let may_lock = |tenant: &str, key: &[u8]| tenant.as_bytes() == key;
            txn_ids(&DeadlockDetector::default().report(StoreId(1), waits, may_lock, Moment(0)))
        };
        assert!(cycles(vec![of("blog", 2, 1), of("shop", 1, 2)]).is_empty());
        assert_eq!(
            cycles(vec![of("blog", 2, 1), of("shop", 1, 2), of("blog", 1, 2)]),
            [[2, 1]]
        );
    }

    proptest! {
        /// Every result is a cycle, and removing the victims makes the graph acyclic.
        #[test]
        fn removing_the_victims_breaks_all_cycles(
            edges in prop::collection::vec((1..12_u64, 1..12_u64), 0..30),
        ) {
            let all: Vec<_> = edges.iter().map(|(txn, holder)| wait(*txn, *holder)).collect();
            let cycles = DeadlockDetector::default().report(StoreId(1), all, |_, _| true, Moment(0));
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
