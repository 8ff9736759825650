//! A queue that serves all its clients at the same rate.
//!
//! Its time is the service that each waiting client would have had by now. An item has a cost, and finishes that much after
//! its client's previous item, or after its arrival. The one that finishes first is served first (fair queueing):
//!
//! | arrival | client | cost | finishes at | served |
//! |---|---|---|---|---|
//! | 1 | A | 10 | 10 | second |
//! | 2 | A | 10 | 20 | fourth |
//! | 3 | B | 15 | 15 | third |
//! | 4 | C | 1 | 1 | first |
//!
//! The items of one client keep their order. The queue has no bound of its own: its owner [displaces](FairQueue::displace)
//! items above one.

use crate::client::ClientId;
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
pub struct FairQueue<T> {
    /// No lane is empty.
    lanes: BTreeMap<ClientId, VecDeque<Entry<T>>>,
    /// The first item of each lane.
    heads: BTreeMap<Turn, ClientId>,
    /// The sum of the served items' costs, each divided by the number of clients that were waiting.
    now: u64,
    arrivals: u64,
    len: usize,
}

#[derive(Debug)]
struct Entry<T> {
    turn: Turn,
    cost: u64,
    item: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    finish: u64,
    arrival: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            lanes: BTreeMap::new(),
            heads: BTreeMap::new(),
            now: 0,
            arrivals: 0,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, client: ClientId, cost: u64, item: T) {
        let lane = self.lanes.entry(client).or_default();
        let start = lane.back().map_or(0, |last| last.turn.finish).max(self.now);
        self.arrivals += 1;
        // An item without a cost would not advance the time, and a stream of them would starve the others.
        let cost = cost.max(1);
        let turn = Turn {
            finish: start.saturating_add(cost),
            arrival: self.arrivals,
        };
        if lane.is_empty() {
            self.heads.insert(turn, client);
        }
        lane.push_back(Entry { turn, cost, item });
        self.len += 1;
    }

    pub fn pop(&mut self) -> Option<T> {
        self.pop_where(|_, _| true)
    }

    /// Serves the first client whose next item may be served.
    pub fn pop_where(&mut self, mut is_eligible: impl FnMut(ClientId, &T) -> bool) -> Option<T> {
        let mut clients = self.heads.values().copied();
        let client = clients.find(|client| is_eligible(*client, &self.lanes[client][0].item))?;
        let waiting = self.lanes.len() as u64;
        let Entry { cost, item, .. } = self.take(client, VecDeque::pop_front)?;
        // If the time jumped to this item's finish, a light client would wait for a whole round of heavy ones.
        self.now = self.now.saturating_add(cost.div_ceil(waiting));
        Some(item)
    }

    /// Removes a client's next item if it is no longer wanted.
    pub fn withdraw(
        &mut self,
        client: ClientId,
        is_unwanted: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        let entry = self.take(client, |lane| {
            lane.pop_front_if(|first| is_unwanted(&first.item))
        });
        entry.map(|entry| entry.item)
    }

    /// Removes the item that would be served last, which belongs to the client with the largest backlog.
    pub fn displace(&mut self) -> Option<T> {
        let lanes = self.lanes.iter();
        let (client, _) = lanes.max_by_key(|(_, lane)| lane.back().map(|last| last.turn))?;
        let entry = self.take(*client, VecDeque::pop_back);
        entry.map(|entry| entry.item)
    }

    /// Keeps only some items.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&T) -> bool) {
        self.heads.clear();
        self.len = 0;
        self.lanes.retain(|client, lane| {
            lane.retain(|entry| is_kept(&entry.item));
            self.len += lane.len();
            self.heads
                .extend(lane.front().map(|first| (first.turn, *client)));
            !lane.is_empty()
        });
    }

    fn take(
        &mut self,
        client: ClientId,
        pick: impl FnOnce(&mut VecDeque<Entry<T>>) -> Option<Entry<T>>,
    ) -> Option<Entry<T>> {
        let lane = self.lanes.get_mut(&client)?;
        let entry = pick(lane)?;
        self.len -= 1;
        self.heads.remove(&entry.turn);
        if let Some(first) = lane.front() {
            self.heads.insert(first.turn, client);
        } else {
            self.lanes.remove(&client);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAVY: ClientId = ClientId(1);
    const LIGHT: ClientId = ClientId(2);

    #[test]
    fn a_light_client_overtakes_a_backlog_and_is_not_displaced() {
        let mut queue = FairQueue::default();
        for item in 1..=4 {
            queue.push(HEAVY, 10, item);
        }
        assert_eq!(queue.pop(), Some(1));
        queue.push(LIGHT, 1, 100);
        assert_eq!(queue.displace(), Some(4));
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| queue.pop())),
            [100, 2, 3]
        );
    }

    #[test]
    fn cheap_items_do_not_starve_an_expensive_one() {
        let mut queue = FairQueue::default();
        queue.push(HEAVY, 50, "expensive");
        let turns = (0..100).position(|_| {
            queue.push(LIGHT, 0, "cheap");
            queue.pop() == Some("expensive")
        });
        assert_eq!(turns, Some(49));
    }

    #[test]
    fn items_that_are_skipped_or_removed_leave_the_others_in_order() {
        let mut queue = FairQueue::default();
        for item in 0..6 {
            queue.push([HEAVY, LIGHT][item % 2], 1, item);
        }
        assert_eq!(queue.pop_where(|client, _| client == LIGHT), Some(1));
        assert_eq!(queue.withdraw(HEAVY, |item| *item == 2), None);
        assert_eq!(queue.withdraw(HEAVY, |item| *item == 0), Some(0));
        queue.retain(|item| *item != 3);
        assert_eq!(queue.len(), 3);
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| queue.pop())),
            [2, 4, 5]
        );
    }

    #[test]
    fn a_light_client_does_not_wait_for_the_round_that_heavy_ones_have_begun() {
        let mut queue = FairQueue::default();
        for heavy in 1..=100 {
            queue.push(ClientId(heavy), 1_000_000, heavy);
        }
        assert_eq!(queue.pop(), Some(1));
        queue.push(ClientId(0), 300, 0);
        assert_eq!(queue.pop(), Some(0));
    }
}
