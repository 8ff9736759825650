//! Random fleets, which check that rebalancing converges.
//!
//! A seed draws stores of unequal size in up to four zones, and a series of overlapping changes to stores, rules,
//! weights, keyspaces and load. Once PD has stopped, [`super::verdict`] checks the result. One more change follows, for
//! which the copied bytes are compared with the minimum as well.
//!
//! Each of the first three zones keeps two stores with room, so that every rule can be satisfied.

use super::optimum::{Layout, Optimum};
use super::verdict::{Distances, settle};
use super::{Counted, Fleet, ZONES, boundary, header, mix};
use crate::random::Random;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_placement_core::{Input, ScheduleConfig, StoreCommand};
use yadkv_proto::api::PdRequest;
use yadkv_proto::keyspacepb::update_keyspace_state_request::Keyspace;
use yadkv_proto::keyspacepb::{KeyspaceState, UpdateKeyspaceStateRequest};
use yadkv_proto::metapb::StoreLabel;
use yadkv_proto::placementpb::{Relabel, Tune, Weights, tune};
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::yadkvpb::{
    DeleteKeyspaceRequest, MakeKeyspaceRequest, RemoveRuleRequest, SetRuleRequest,
};

const REGIONS: u64 = 240;
const STORES_MAX: usize = 12;
/// The zone that only some fleets have.
const REMOTE: u64 = ZONES;
const GIB: u64 = 1 << 30;
/// PD may copy this many times the minimum, plus this fraction of all data for the regions' unequal sizes.
const SURPLUS_MAX: f64 = 1.3;
const SLACK: f64 = 0.02;

/// The result of a seed's last change.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub change: String,
    pub distances: Distances,
    /// The bytes copied for rules and for the balance of data.
    pub bytes: f64,
    pub minimum_bytes: f64,
}

struct Run {
    fleet: Fleet,
    random: Random,
    has_racks: bool,
    /// The stores whose disks something else has filled.
    filled: BTreeSet<u64>,
    keyspaces: u64,
    history: Vec<String>,
}

/// Runs one seed. The error has the violation and the changes that led to it.
pub fn run(seed: u64) -> Result<Outcome, String> {
    let mut random = Random::new(seed);
    let mut schedule = ScheduleConfig {
        merge_pause: Duration::from_secs(30),
        // Most of a run is spent on passes that find nothing.
        interval: Duration::from_secs(3),
        ..ScheduleConfig::default()
    };
    if random.chance(300) {
        schedule.keep_borders = Duration::ZERO;
    }
    let mut run = Run {
        fleet: Fleet::new(random.between(6, 10), REGIONS, schedule),
        has_racks: random.chance(300),
        random,
        filled: BTreeSet::new(),
        keyspaces: 0,
        history: Vec::new(),
    };
    run.play().map_err(|violation| {
        let stores = run
            .fleet
            .stores
            .iter()
            .map(|(id, store)| (id, store.zone, store.rack));
        format!(
            "{violation}; after {:?}, with the stores, zones and racks {:?}",
            run.history,
            Vec::from_iter(stores)
        )
    })
}

fn zones(zones: &[u64]) -> Vec<Place> {
    let values = zones.iter().map(|zone| format!("z{zone}")).collect();
    vec![Place {
        level: "zone".into(),
        values,
    }]
}

impl Run {
    fn play(&mut self) -> Result<Outcome, String> {
        for id in self.fleet.sharing().into_keys() {
            self.equip(id)?;
        }
        if self.random.chance(600) {
            self.join(REMOTE)?;
        }
        for _ in 0..self.random.between(3, 9) {
            self.fleet.pass(self.random.between(4, 90) * 1000);
            self.change()?;
        }
        settle(&mut self.fleet)?;
        self.fleet.counted = Counted::default();
        let change = self.change()?;
        let minimum_bytes = Optimum::new(&self.fleet).minimum_bytes();
        let distances = settle(&mut self.fleet)?;
        let bytes = (self.fleet.counted.bytes - self.fleet.counted.optional_bytes) as f64;
        let all: u64 = self.fleet.stores.values().map(|store| store.used).sum();
        if bytes > SURPLUS_MAX * minimum_bytes + SLACK * all as f64 {
            return Err(format!(
                "PD has copied {bytes:.0} of {all} bytes, where {minimum_bytes:.0} suffice"
            ));
        }
        Ok(Outcome {
            change,
            distances,
            bytes,
            minimum_bytes,
        })
    }

    /// Makes a random change that is possible now, and describes it.
    fn change(&mut self) -> Result<String, String> {
        loop {
            let zone = self.random.below(ZONES + 1);
            let made = match self.random.below(16) {
                0..=1 => self.join(zone)?,
                2 => self.empty(),
                3 => self.kill(),
                4 => self.fill_up(),
                5 => Some(self.weigh()?),
                6..=10 => Some(self.set_rule()?),
                11 => self.remove_rule()?,
                12..=13 => Some(self.churn_keyspaces()?),
                _ => Some(self.move_load()),
            };
            if let Some(made) = made {
                self.history
                    .push(format!("{} s: {made}", self.fleet.now_ms / 1000));
                return Ok(made);
            }
        }
    }

    fn request(&mut self, request: impl Into<PdRequest>) -> Result<(), String> {
        let answer = self.fleet.pd.call(
            |reply| Input::Request(request.into(), reply),
            self.fleet.now_ms,
        );
        answer
            .map(drop)
            .map_err(|error| format!("PD refuses a change: {error}"))
    }

    fn tune(&mut self, store: u64, change: tune::Change) -> Result<(), String> {
        let tune = Tune {
            store_ids: vec![store],
            now_ms: 0,
            change: Some(change),
        };
        let answer = self
            .fleet
            .pd
            .call(|reply| Input::Tune(tune, reply), self.fleet.now_ms);
        answer.map_err(|error| format!("PD refuses an adjustment: {error}"))
    }

    /// Gives a store its disk and its rack. PD rounds no capacity that is a power of two.
    fn equip(&mut self, id: u64) -> Result<(), String> {
        let rack = self.has_racks.then(|| self.random.below(2));
        if let Some(store) = self.fleet.stores.get_mut(&id) {
            store.capacity = (128 * GIB) << self.random.below(3);
            store.rack = rack;
        }
        let labels = Vec::from_iter(rack.map(|rack| StoreLabel {
            key: "rack".into(),
            value: format!("r{rack}"),
        }));
        self.tune(
            id,
            tune::Change::Relabel(Relabel {
                labels,
                replace: false,
            }),
        )
    }

    fn join(&mut self, zone: u64) -> Result<Option<String>, String> {
        if self.fleet.sharing().len() >= STORES_MAX {
            return Ok(None);
        }
        let id = self.fleet.join(zone, 0);
        self.equip(id)?;
        Ok(Some(format!("store {id} joins zone {zone}")))
    }

    fn roomy_stores(&self, zone: u64) -> Vec<u64> {
        let stores = self.fleet.sharing().into_iter();
        let roomy = stores.filter(|(id, (own, _))| *own == zone && !self.filled.contains(id));
        roomy.map(|(id, _)| id).collect()
    }

    /// Returns a store without which its zone still has enough.
    fn spare_store(&mut self) -> Option<u64> {
        let zone = self.random.below(ZONES + 1);
        let stores = self.roomy_stores(zone);
        let needed = if zone == REMOTE { 1 } else { 2 };
        (stores.len() > needed).then(|| self.random.pick(&stores))
    }

    fn empty(&mut self) -> Option<String> {
        let id = self.spare_store()?;
        let command = self
            .random
            .pick(&[StoreCommand::Drain, StoreCommand::Remove]);
        self.fleet.command(id, command);
        Some(format!("{command:?} store {id}"))
    }

    /// Kills a store, if every region has three voters that are alive.
    fn kill(&mut self) -> Option<String> {
        let id = self.spare_store()?;
        let survives = |row| {
            let voters = Layout::of(row).voters;
            voters.len() >= 3 && voters.iter().all(|store| self.fleet.is_alive(*store))
        };
        self.fleet.regions.values().all(survives).then_some(())?;
        self.fleet.kill(id);
        Some(format!("store {id} dies"))
    }

    fn fill_up(&mut self) -> Option<String> {
        let id = self.spare_store()?;
        let store = self.fleet.stores.get_mut(&id)?;
        // PD rounds capacities to thirds of a doubling.
        let thirds = (store.used.max(4 * GIB) as f64).log2() * 3.0;
        store.capacity = (thirds.ceil() / 3.0).exp2() as u64;
        self.filled.insert(id);
        Some(format!("the disk of store {id} fills up"))
    }

    fn weigh(&mut self) -> Result<String, String> {
        let id = self
            .random
            .pick(&Vec::from_iter(self.fleet.sharing().into_keys()));
        let [leaders, data] = [(); 2].map(|()| 500_000 << self.random.below(3));
        self.tune(id, tune::Change::Weights(Weights { leaders, data }))?;
        Ok(format!("store {id} gets the weights {leaders} and {data}"))
    }

    /// Sets the rule of one third of the keys. The last third includes the keyspaces.
    fn set_rule(&mut self) -> Result<String, String> {
        let third = self.random.below(3);
        // A boundary inside a region makes PD split it.
        let key = |third: u64| match third {
            0 | 3 => Bytes::new(),
            _ => Bytes::from([&boundary(third * REGIONS / 3, REGIONS)[..], b"7"].concat()),
        };
        let mut rule = Rule {
            name: format!("third{third}"),
            start_key: key(third),
            end_key: key(third + 1),
            replicas: self.random.pick(&[0, 0, 0, 1, 5]),
            ..Rule::default()
        };
        let first = self.random.below(ZONES);
        if rule.replicas < 5 && self.random.chance(300) {
            rule.stores = zones(&[first, (first + 1) % ZONES]);
        }
        if self.random.chance(300) {
            rule.leaders = zones(&[first]);
        }
        if self.random.chance(500) {
            rule.learners = 1;
            if !self.roomy_stores(REMOTE).is_empty() && self.random.chance(700) {
                rule.learner_stores = zones(&[REMOTE]);
            } else if !rule.stores.is_empty() {
                rule.learner_stores = zones(&[self.random.below(ZONES)]);
            }
        }
        let values = |selectors: &[Place]| {
            selectors
                .first()
                .map_or("any".into(), |place| place.values.join("|"))
        };
        let made = format!(
            "rule {}: {} voters in {}, leaders in {}, {} learners in {}",
            rule.name,
            rule.replicas,
            values(&rule.stores),
            values(&rule.leaders),
            rule.learners,
            values(&rule.learner_stores)
        );
        let header = header(self.fleet.cluster_id());
        self.request(SetRuleRequest {
            header,
            rule: Some(rule),
            anyway: false,
        })?;
        Ok(made)
    }

    fn remove_rule(&mut self) -> Result<Option<String>, String> {
        let name = format!("third{}", self.random.below(3));
        if !self.fleet.pd.member().cluster().rules().contains_key(&name) {
            return Ok(None);
        }
        let made = format!("rule {name} is removed");
        let header = header(self.fleet.cluster_id());
        self.request(RemoveRuleRequest { header, name })?;
        Ok(Some(made))
    }

    /// Creates a few keyspaces, and deletes most of them.
    fn churn_keyspaces(&mut self) -> Result<String, String> {
        let count = self.random.between(2, 7);
        for _ in 0..count {
            self.keyspaces += 1;
            let name = format!("tenant{}", self.keyspaces);
            let header = header(self.fleet.cluster_id());
            // The response waits for the splits.
            let create = MakeKeyspaceRequest {
                header: header.clone(),
                name: name.clone(),
            };
            self.fleet.pd.request(create, self.fleet.now_ms);
            self.fleet.pass(2000);
            let id = self
                .fleet
                .pd
                .member()
                .cluster()
                .keyspace(&name)
                .ok_or("PD has not created a keyspace")?
                .id;
            if self.random.chance(800) {
                self.request(UpdateKeyspaceStateRequest {
                    header: header.clone(),
                    state: KeyspaceState::Disabled as i32,
                    keyspace: Some(Keyspace::Id(id)),
                })?;
                self.request(DeleteKeyspaceRequest { header, id })?;
            }
        }
        Ok(format!("{count} keyspaces come, and most go"))
    }

    /// Makes one region in 3 to 300 hot, with or without writes. The keyspaces stay idle.
    fn move_load(&mut self) -> String {
        let salt = self.random.draw();
        let rarity = self.random.pick(&[3, 30, 100, 300]);
        let base = self.random.pick(&[0, 200]);
        let puts_percent = self.random.pick(&[0, 30]);
        let rows = self.fleet.regions.values();
        let idle = rows.filter(|row| {
            row.region
                .start_key
                .first()
                .is_some_and(|byte| !byte.is_ascii_digit())
        });
        let idle = BTreeSet::from_iter(idle.map(|row| row.region.id));
        self.fleet.set_load(|id| {
            let is_hot = mix(id ^ salt).is_multiple_of(rarity);
            let gets = if is_hot { 200 * rarity } else { base };
            if idle.contains(&id) {
                [0, 0]
            } else {
                [gets, gets * puts_percent / 100]
            }
        });
        format!("one region in {rarity} is hot, the others get {base}, with {puts_percent} % puts")
    }
}
