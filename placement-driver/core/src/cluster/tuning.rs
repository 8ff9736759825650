//! An operator's adjustments of scheduling: leader evictions, weights, rate limits, labels and pauses.
//!
//! They are one replicated record, so they outlast PD's leader and are part of a rebuilt PD. A store's entry
//! is dropped when it becomes a tombstone.

use super::record::{self, FORMAT};
use super::{ApplyResult, Cluster, CommandError};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{Store, StoreLabel, StoreState};
use yadkv_proto::placementpb::tune::Change;
use yadkv_proto::placementpb::{
    Pause, PauseSchedulers, Rates, Relabel, Scheduler, StoreTuning, Tune, TuningRecord,
};

/// The stored form of the weight 1.
pub const WEIGHT_UNIT: f64 = 1e6;

#[derive(Clone, Debug, Default)]
pub struct Tuning(pub(super) TuningRecord);

impl Tuning {
    fn store(&self, id: StoreId) -> Option<&StoreTuning> {
        self.0.stores.get(self.search(id).ok()?)
    }

    fn search(&self, id: StoreId) -> Result<usize, usize> {
        self.0
            .stores
            .binary_search_by_key(&id.0, |one| one.store_id)
    }

    /// Returns whether any change has been applied, which proves that all members know the command.
    pub(crate) fn is_in_use(&self) -> bool {
        self.0.format != 0
    }

    /// Returns whether a store is to lose its leaders, even while that is paused.
    pub fn evicts_leaders(&self, id: StoreId) -> bool {
        self.store(id).is_some_and(|one| one.evict_leaders)
    }

    pub fn evicted_stores(&self) -> impl Iterator<Item = u64> {
        let evicted = self.0.stores.iter().filter(|one| one.evict_leaders);
        evicted.map(|one| one.store_id)
    }

    /// Returns the factors on a store's fair shares of leaders and of data.
    pub fn weights(&self, id: StoreId) -> [f64; 2] {
        let weights = self.store(id).and_then(|one| one.weights);
        weights.map_or([1.0; 2], |own| {
            [own.leaders, own.data].map(|weight| weight as f64 / WEIGHT_UNIT)
        })
    }

    /// Returns the limits on a store's added and removed replicas per minute.
    pub fn rates(&self, id: StoreId) -> [Option<u32>; 2] {
        let own = self.store(id).and_then(|one| one.rates).unwrap_or_default();
        let all = self.0.rates.unwrap_or_default();
        [own.add.or(all.add), own.remove.or(all.remove)].map(|rate| rate.filter(|rate| *rate > 0))
    }

    /// Returns a scheduler's pause, unless it has ended.
    pub fn pause(&self, scheduler: Scheduler, now_ms: u64) -> Option<&Pause> {
        let mut pauses = self.0.pauses.iter();
        pauses.find(|pause| pause.scheduler() == scheduler && now_ms < pause.until_ms)
    }

    /// Adds the labels that were set through PD to a store that registers without them.
    pub(super) fn restore_labels(&self, store: &mut Store) {
        for label in self
            .store(StoreId(store.id))
            .iter()
            .flat_map(|one| &one.labels)
        {
            if store.labels.iter().all(|own| own.key != label.key) {
                store.labels.push(label.clone());
            }
        }
    }

    /// Applies a change. Its stores must exist.
    pub(crate) fn apply(&mut self, tune: &Tune) {
        match &tune.change {
            Some(Change::Pause(pause)) => self.set_pauses(pause, tune.now_ms),
            Some(Change::Rates(rates)) if tune.store_ids.is_empty() => {
                merge(&mut self.0.rates, *rates);
                for own in self.0.stores.iter_mut().flat_map(|one| &mut one.rates) {
                    own.add.take_if(|_| rates.add.is_some());
                    own.remove.take_if(|_| rates.remove.is_some());
                }
            }
            Some(change) => (tune.store_ids.iter()).for_each(|id| self.change_store(*id, change)),
            None => {}
        }
        self.end_idle_pause();
    }

    fn change_store(&mut self, store_id: u64, change: &Change) {
        let at = self.search(StoreId(store_id)).unwrap_or_else(|at| {
            let new = StoreTuning {
                store_id,
                ..StoreTuning::default()
            };
            self.0.stores.insert(at, new);
            at
        });
        let store = &mut self.0.stores[at];
        match change {
            Change::EvictLeaders(evicts) => store.evict_leaders = *evicts,
            Change::Weights(weights) => store.weights = Some(*weights),
            Change::Rates(rates) => merge(&mut store.rates, *rates),
            Change::Relabel(change) => relabel(&mut store.labels, change),
            Change::Pause(_) => {}
        }
    }

    fn set_pauses(&mut self, change: &PauseSchedulers, since_ms: u64) {
        let until_ms = since_ms.saturating_add(change.seconds.saturating_mul(1000));
        for &scheduler in &change.schedulers {
            self.0.pauses.retain(|pause| pause.scheduler != scheduler);
            let pause = Pause {
                scheduler,
                since_ms,
                until_ms,
            };
            self.0.pauses.extend((change.seconds > 0).then_some(pause));
        }
    }

    /// The next eviction must not inherit the pause of an earlier one.
    fn end_idle_pause(&mut self) {
        if self.evicted_stores().next().is_none() {
            self.0
                .pauses
                .retain(|pause| pause.scheduler() != Scheduler::EvictLeaders);
        }
    }
}

fn merge(known: &mut Option<Rates>, new: Rates) {
    let known = known.get_or_insert_default();
    known.add = new.add.or(known.add);
    known.remove = new.remove.or(known.remove);
}

fn relabel(labels: &mut Vec<StoreLabel>, change: &Relabel) {
    labels.retain(|old| !change.replace && change.labels.iter().all(|new| new.key != old.key));
    labels.extend(
        change
            .labels
            .iter()
            .filter(|new| !new.value.is_empty())
            .cloned(),
    );
}

impl Cluster {
    pub fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    pub(super) fn tune(&mut self, tune: &Tune, batch: &mut WriteBatch) -> ApplyResult {
        let live = |id: &u64| {
            let store = self.stores.get(&StoreId(*id));
            let store = store.filter(|store| store.state() != StoreState::Tombstone);
            store.cloned().ok_or(CommandError::NoStore(*id))
        };
        let stores: Vec<_> = tune.store_ids.iter().map(live).collect::<Result<_, _>>()?;
        if let Some(Change::Relabel(change)) = &tune.change {
            for mut store in stores {
                relabel(&mut store.labels, change);
                self.save_store(store, batch);
            }
        }
        self.tuning.apply(tune);
        self.save_tuning(batch);
        Ok(())
    }

    pub(super) fn forget_tuning(&mut self, id: StoreId, batch: &mut WriteBatch) {
        if let Ok(at) = self.tuning.search(id) {
            self.tuning.0.stores.remove(at);
            self.tuning.end_idle_pause();
            self.save_tuning(batch);
        }
    }

    pub(super) fn save_tuning(&mut self, batch: &mut WriteBatch) {
        self.tuning.0.format = FORMAT;
        batch.put(
            record::META,
            record::TUNING_KEY,
            record::encode(&self.tuning.0),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(tuning: &mut Tuning, store_ids: &[u64], change: Change) {
        tuning.apply(&Tune {
            store_ids: store_ids.into(),
            now_ms: 1000,
            change: Some(change),
        });
    }

    #[test]
    fn a_rate_for_all_stores_replaces_their_own_of_that_kind() {
        let mut tuning = Tuning::default();
        let rates = |add, remove| Change::Rates(Rates { add, remove });
        apply(&mut tuning, &[2], rates(Some(5), Some(6)));
        apply(&mut tuning, &[], rates(Some(20), None));
        assert_eq!(tuning.rates(StoreId(2)), [Some(20), Some(6)]);
        apply(&mut tuning, &[1], rates(Some(0), None));
        assert_eq!(
            [1, 3].map(|id| tuning.rates(StoreId(id))),
            [[None, None], [Some(20), None]]
        );
    }

    #[test]
    fn a_pause_ends_in_time_or_with_its_evictions() {
        let mut tuning = Tuning::default();
        let both = [Scheduler::BalanceData, Scheduler::EvictLeaders];
        apply(&mut tuning, &[1], Change::EvictLeaders(true));
        apply(
            &mut tuning,
            &[],
            Change::Pause(PauseSchedulers {
                schedulers: both.map(i32::from).into(),
                seconds: 2,
            }),
        );
        let paused = |tuning: &Tuning, now_ms| both.map(|one| tuning.pause(one, now_ms).is_some());
        assert_eq!(
            (paused(&tuning, 2999), paused(&tuning, 3000)),
            ([true; 2], [false; 2])
        );
        apply(&mut tuning, &[1], Change::EvictLeaders(false));
        apply(&mut tuning, &[2], Change::EvictLeaders(true));
        assert_eq!(paused(&tuning, 2000), [true, false]);
    }

    #[test]
    fn the_labels_of_a_starting_store_win() {
        let label = |key: &str, value: &str| StoreLabel {
            key: key.into(),
            value: value.into(),
        };
        let (mut tuning, labels) = (
            Tuning::default(),
            vec![label("zone", "a"), label("rack", "1")],
        );
        apply(
            &mut tuning,
            &[1],
            Change::Relabel(Relabel {
                labels,
                replace: false,
            }),
        );
        let mut store = Store {
            id: 1,
            labels: vec![label("zone", "b")],
            ..Store::default()
        };
        tuning.restore_labels(&mut store);
        assert_eq!(store.labels, [label("zone", "b"), label("rack", "1")]);
    }
}
