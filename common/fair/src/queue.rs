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
//! The items of one client are served by [`Priority`], and otherwise keep their order. An item that is removed unserved
//! costs its client nothing. The queue has no bound of its own: its owner [displaces](FairQueue::displace) items above one.

use crate::client::ClientId;
use std::collections::{BTreeMap, VecDeque};

/// The rank of an item among those of its own client. It gives no client a larger share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Priority {
    High,
    #[default]
    Normal,
    /// It gets one of four turns while there are normal items, so that it cannot starve.
    Low,
}

const LOW_INTERVAL: u32 = 4;

#[derive(Debug)]
pub struct FairQueue<T> {
    /// No lane is empty.
    lanes: BTreeMap<ClientId, Lane<T>>,
    /// The next item of each lane.
    heads: BTreeMap<Turn, ClientId>,
    /// The sum of the served items' costs, each divided by the number of clients that were waiting.
    now: u64,
    arrivals: u64,
    len: usize,
}

/// The items of one client.
#[derive(Debug)]
struct Lane<T> {
    /// Indexed by [`Priority`].
    items: [VecDeque<Entry<T>>; 3],
    /// The time at which its next item starts.
    start: u64,
    /// The cost of all its items.
    backlog: u64,
    /// The number of its items that were served since the last one of low priority.
    served_since_low: u32,
}

#[derive(Debug)]
struct Entry<T> {
    arrival: u64,
    cost: u64,
    item: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    finish: u64,
    arrival: u64,
}

impl<T> Lane<T> {
    fn next_priority(&self) -> Option<Priority> {
        let order = if self.served_since_low + 1 >= LOW_INTERVAL {
            [Priority::High, Priority::Low, Priority::Normal]
        } else {
            [Priority::High, Priority::Normal, Priority::Low]
        };
        order
            .into_iter()
            .find(|priority| !self.items[*priority as usize].is_empty())
    }

    fn first(&self) -> Option<&Entry<T>> {
        self.items[self.next_priority()? as usize].front()
    }

    fn next_turn(&self) -> Option<Turn> {
        self.first().map(|first| Turn {
            finish: self.start.saturating_add(first.cost),
            arrival: first.arrival,
        })
    }

    fn last_turn(&self) -> Option<Turn> {
        let last = self.items.iter().rev().find_map(VecDeque::back)?;
        Some(Turn {
            finish: self.start.saturating_add(self.backlog),
            arrival: last.arrival,
        })
    }

    fn pop_first(&mut self) -> Option<Entry<T>> {
        let entry = self.items[self.next_priority()? as usize].pop_front()?;
        self.backlog -= entry.cost;
        Some(entry)
    }

    fn pop_last(&mut self) -> Option<Entry<T>> {
        let entry = self.items.iter_mut().rev().find_map(VecDeque::pop_back)?;
        self.backlog -= entry.cost;
        Some(entry)
    }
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

    pub fn has_items_of(&self, client: ClientId) -> bool {
        self.lanes.contains_key(&client)
    }

    pub fn push(&mut self, client: ClientId, cost: u64, item: T) {
        self.push_with(client, Priority::Normal, cost, item);
    }

    pub fn push_with(&mut self, client: ClientId, priority: Priority, cost: u64, item: T) {
        self.arrivals += 1;
        self.len += 1;
        let entry = Entry {
            arrival: self.arrivals,
            // An item without a cost would not advance the time, and a stream of them would starve the others.
            cost: cost.max(1),
            item,
        };
        self.lanes.entry(client).or_insert_with(|| Lane {
            items: Default::default(),
            start: self.now,
            backlog: 0,
            served_since_low: 0,
        });
        self.change(client, |lane| {
            lane.backlog += entry.cost;
            lane.items[priority as usize].push_back(entry);
            Some(())
        });
    }

    pub fn pop(&mut self) -> Option<T> {
        self.pop_where(|_, _| true)
    }

    /// Serves the first client whose next item may be served.
    pub fn pop_where(&mut self, is_eligible: impl FnMut(ClientId, &T) -> bool) -> Option<T> {
        let client = self.first_where(is_eligible)?;
        self.serve(client)
    }

    /// Returns the first client whose next item meets a condition.
    pub(crate) fn first_where(
        &self,
        mut is_wanted: impl FnMut(ClientId, &T) -> bool,
    ) -> Option<ClientId> {
        self.heads.values().copied().find(|client| {
            let first = self.lanes[client].first();
            first.is_some_and(|first| is_wanted(*client, &first.item))
        })
    }

    /// Removes a client's next item, and charges the client for it.
    pub(crate) fn serve(&mut self, client: ClientId) -> Option<T> {
        let waiting = self.lanes.len() as u64;
        let now = self.now;
        let (entry, start) = self.change(client, |lane| {
            let is_low = lane.next_priority() == Some(Priority::Low);
            let entry = lane.pop_first()?;
            lane.served_since_low = if is_low {
                0
            } else {
                LOW_INTERVAL.min(lane.served_since_low + 1)
            };
            let start = lane.start;
            // A client that could not be served for a long time must not make up for all of it.
            lane.start = start.saturating_add(entry.cost).max(now);
            Some((entry, start))
        })?;
        self.len -= 1;
        // If the time jumped to this item's finish, a light client would wait for a whole round of heavy ones.
        self.now = now.saturating_add(entry.cost.div_ceil(waiting)).max(start);
        Some(entry.item)
    }

    /// Removes a client's next item if it is no longer wanted.
    pub fn withdraw(
        &mut self,
        client: ClientId,
        is_unwanted: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        if !is_unwanted(&self.lanes.get(&client)?.first()?.item) {
            return None;
        }
        let entry = self.change(client, Lane::pop_first)?;
        self.len -= 1;
        Some(entry.item)
    }

    /// Removes the item that would be served last, which belongs to the client with the largest backlog.
    pub fn displace(&mut self) -> Option<T> {
        let (client, _) = self.lanes.iter().max_by_key(|(_, lane)| lane.last_turn())?;
        let entry = self.change(*client, Lane::pop_last)?;
        self.len -= 1;
        Some(entry.item)
    }

    /// Keeps only some items, and returns the others.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        self.heads.clear();
        self.lanes.retain(|client, lane| {
            for items in &mut lane.items {
                for entry in std::mem::take(items) {
                    if is_kept(&entry.item) {
                        items.push_back(entry);
                    } else {
                        lane.backlog -= entry.cost;
                        removed.push(entry.item);
                    }
                }
            }
            let turn = lane.next_turn();
            self.heads.extend(turn.map(|turn| (turn, *client)));
            turn.is_some()
        });
        self.len -= removed.len();
        removed
    }

    /// Changes a lane, and moves it to the turn of its next item.
    fn change<R>(
        &mut self,
        client: ClientId,
        change: impl FnOnce(&mut Lane<T>) -> Option<R>,
    ) -> Option<R> {
        let lane = self.lanes.get_mut(&client)?;
        let before = lane.next_turn();
        let result = change(lane);
        let after = lane.next_turn();
        if after != before {
            if let Some(before) = before {
                self.heads.remove(&before);
            }
            self.heads.extend(after.map(|after| (after, client)));
        }
        if after.is_none() {
            self.lanes.remove(&client);
        }
        result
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
    fn a_priority_overtakes_only_the_items_of_its_own_client() {
        let mut queue = FairQueue::default();
        queue.push_with(HEAVY, Priority::Low, 10, "low");
        queue.push(HEAVY, 10, "normal");
        queue.push_with(HEAVY, Priority::High, 10, "high");
        queue.push_with(HEAVY, Priority::High, 10, "high too");
        queue.push(LIGHT, 15, "other");
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| queue.pop())),
            ["high", "other", "high too", "normal", "low"]
        );
    }

    #[test]
    fn a_low_priority_gets_every_fourth_turn() {
        let mut queue = FairQueue::default();
        for _ in 0..2 {
            queue.push_with(HEAVY, Priority::Low, 1, 'l');
        }
        for _ in 0..7 {
            queue.push(HEAVY, 1, 'n');
        }
        assert_eq!(
            String::from_iter(std::iter::from_fn(|| queue.pop())),
            "nnnlnnnln"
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
