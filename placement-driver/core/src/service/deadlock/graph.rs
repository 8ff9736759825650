//! The wait-for graph, and the search for its cycles.
//!
//! A wait names the lock's holder only by its start timestamp, which any client can use. A node is therefore
//! a timestamp **of one tenant**, and a wait leads only to the nodes whose tenant may lock the key. The primary
//! key cannot tell transactions apart here, because client-go changes it while it takes pessimistic locks.

use std::collections::BTreeMap;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::id::StoreId;
use yadkv_proto::tenant;

#[derive(Clone, Copy)]
pub(super) struct Edge<'a> {
    pub(super) wait: &'a WaitForEntry,
    /// The store on which the request waits.
    pub(super) store: StoreId,
    /// The index of the node that may hold the lock.
    holder: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unvisited,
    /// At this position on the search path.
    OnPath(usize),
    /// A victim, or a node from which no cycle can be reached.
    Done,
}

#[derive(Default)]
struct Node<'a> {
    edges: Vec<Edge<'a>>,
    /// The first edge whose holder may not be done.
    next: usize,
    state: State,
}

pub(super) struct Graph<'a>(Vec<Node<'a>>);

impl<'a> Graph<'a> {
    pub(super) fn new(
        reports: impl Iterator<Item = (StoreId, &'a [WaitForEntry])> + Clone,
        may_lock: impl Fn(&str, &[u8]) -> bool,
    ) -> Self {
        // The index of each node, by timestamp and tenant.
        let mut indexes = BTreeMap::<u64, BTreeMap<Option<&str>, usize>>::new();
        for wait in reports.clone().flat_map(|(_, waits)| waits) {
            indexes
                .entry(wait.txn)
                .or_default()
                .insert(tenant::of_wait(wait), 0);
        }
        let mut nodes = Vec::new();
        for index in indexes.values_mut().flat_map(BTreeMap::values_mut) {
            *index = nodes.len();
            nodes.push(Node::default());
        }
        for (store, waits) in reports {
            for wait in waits {
                let waiter = indexes[&wait.txn][&tenant::of_wait(wait)];
                for (tenant, &holder) in indexes.get(&wait.wait_for_txn).into_iter().flatten() {
                    if tenant.is_none_or(|tenant| may_lock(tenant, &wait.key)) {
                        nodes[waiter].edges.push(Edge {
                            wait,
                            store,
                            holder,
                        });
                    }
                }
            }
        }
        Self(nodes)
    }

    /// Removes the youngest transaction of each cycle. `found` gets the cycle, with the victim's wait first.
    pub(super) fn break_cycles(mut self, mut found: impl FnMut(&[Edge<'a>])) {
        for start in 0..self.0.len() {
            // The search ends only once its start is done, so no node is left out.
            if self.0[start].state == State::Unvisited {
                self.search_from(start, &mut found);
            }
        }
    }

    fn search_from(&mut self, start: usize, found: &mut impl FnMut(&[Edge<'a>])) {
        let nodes = &mut self.0;
        nodes[start].state = State::OnPath(0);
        let mut path = vec![start];
        while let Some(&at) = path.last() {
            let Some(edge) = nodes[at].edges.get(nodes[at].next).copied() else {
                nodes[at].state = State::Done;
                path.pop();
                continue;
            };
            match nodes[edge.holder].state {
                State::Done => nodes[at].next += 1,
                State::Unvisited => {
                    nodes[edge.holder].state = State::OnPath(path.len());
                    path.push(edge.holder);
                }
                State::OnPath(position) => {
                    let followed = |node: &usize| nodes[*node].edges[nodes[*node].next];
                    let mut cycle = Vec::from_iter(path[position..].iter().map(followed));
                    let youngest = (0..cycle.len()).max_by_key(|number| cycle[*number].wait.txn);
                    let youngest = youngest.unwrap_or(0);
                    cycle.rotate_left(youngest);
                    found(&cycle);
                    // The nodes behind the victim may be part of other cycles.
                    let victim = path[position + youngest];
                    for node in path.drain(position + youngest..) {
                        nodes[node].state = State::Unvisited;
                    }
                    nodes[victim].state = State::Done;
                }
            }
        }
    }
}
