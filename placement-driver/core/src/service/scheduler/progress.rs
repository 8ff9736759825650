//! Follows a rebalance, which lasts while replicas move or wait to move.
//!
//! What is left are the running moves, the repairs that wait for a store limit, and the data that would make the stores
//! equally full. Rules and zones may keep stores unequal for good, so that last part compares only those between which
//! the balancer has moved replicas.

use crate::cluster::reports::StoreStatus;
use crate::config::Timing;
use crate::schedule::View;
use crate::schedule::balance::blocked_move;
use crate::schedule::operator::Replicas;
use crate::service::query::overview::Rebalance;
use std::collections::BTreeSet;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

#[derive(Default)]
pub(super) struct Progress {
    /// The sets of stores that moves have connected.
    groups: Vec<BTreeSet<StoreId>>,
    current: Option<Run>,
    /// The operators' total at the last update.
    copied: Replicas,
}

struct Run {
    started: Moment,
    last_arrival: Moment,
    shown: Rebalance,
}

impl Progress {
    /// Records a move that balances data.
    pub(super) fn connect(&mut self, from: StoreId, to: StoreId) {
        if self
            .groups
            .iter()
            .any(|group| group.contains(&from) && group.contains(&to))
        {
            return;
        }
        let mut joined = BTreeSet::from([from, to]);
        let touched = |group: &mut BTreeSet<StoreId>| group.contains(&from) || group.contains(&to);
        joined.extend(self.groups.extract_if(.., touched).flatten());
        self.groups.push(joined);
    }

    /// Updates the progress after a pass, in which `waiting` repairs could not start.
    pub(super) fn update(&mut self, view: &View<'_>, waiting: usize, timing: Timing, now: Moment) {
        let operators = view.inputs.operators;
        let before = std::mem::replace(&mut self.copied, operators.copied());
        let running = Vec::from_iter(operators.running().filter(|operator| operator.is_copy()));
        let obstacle = if !running.is_empty() {
            let mut targets = running
                .iter()
                .filter_map(|operator| operator.new_replica_store());
            let silent = targets.find(|store| is_disconnected(view, *store));
            silent.map(|store| {
                format!(
                    "the moves to store {} wait, because it is Disconnected",
                    store.0
                )
            })
        } else if waiting > 0 && !view.inputs.config.check_replicas {
            Some(format!(
                "{waiting} repairs wait, because schedule.check_replicas is off"
            ))
        } else if waiting > 0 {
            Some(format!("{waiting} repairs wait for a store's limit"))
        } else if let Some((blocked, rejection)) = blocked_move(view) {
            let change = blocked.change;
            self.connect(change.from, change.to);
            let region = view.inputs.map.by_id(change.region);
            let mut stores = region
                .iter()
                .flat_map(|region| &region.peers)
                .map(|peer| StoreId(peer.store_id));
            let reason = match stores.find(|store| is_disconnected(view, *store)) {
                Some(store) => format!(
                    "its replica on store {} is Disconnected, and is replaced only after schedule.store_dead_time",
                    store.0
                ),
                None => rejection.to_string(),
            };
            Some(format!(
                "region {} cannot move to store {}: {reason}",
                change.region.0, change.to.0
            ))
        } else {
            self.groups.clear();
            self.current = None;
            return;
        };
        let run = self.current.get_or_insert_with(|| Run {
            started: now,
            last_arrival: now,
            shown: Rebalance::default(),
        });
        let shown = &mut run.shown;
        if self.copied != before {
            run.last_arrival = now;
        } else if shown.moved.count == 0 && shown.obstacle.is_some() && obstacle.is_none() {
            // The wait before the first move says nothing about the pace.
            run.started = now;
            run.last_arrival = now;
        }
        shown.moved.count += self.copied.count - before.count;
        shown.moved.bytes += self.copied.bytes - before.bytes;
        let projected = view.inputs.projected;
        let excess: f64 = self
            .groups
            .iter()
            .map(|group| view.data.excess_among(group))
            .sum();
        let unstarted = (excess / projected.mean_weight()).round() + waiting as f64;
        shown.left = Replicas {
            count: unstarted as u64,
            bytes: (unstarted * projected.mean_bytes()) as u64,
        };
        for operator in &running {
            shown.left.add_one(operator.bytes);
        }
        shown.duration = now.since(run.started);
        shown.idle_for = now.since(run.last_arrival);
        shown.has_stopped = shown.idle_for >= timing.stopped_after;
        shown.obstacle = obstacle.or_else(|| {
            let oldest = running.iter().min_by_key(|operator| operator.step_started);
            let oldest = oldest.filter(|_| shown.has_stopped)?;
            Some(format!(
                "region {} has yet to {}",
                oldest.region.0,
                oldest.step()?
            ))
        });
    }

    pub(super) fn rebalance(&self) -> Option<Rebalance> {
        self.current.as_ref().map(|run| run.shown.clone())
    }
}

fn is_disconnected(view: &View<'_>, store: StoreId) -> bool {
    view.store(store)
        .is_some_and(|store| store.status == StoreStatus::Disconnected)
}
