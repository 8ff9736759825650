//! Safety invariants that are checked after every step of a server. The scheduler records the first
//! violation.
//!
//! - Each region, and PD, has at most one leader per term.
//! - At any real time, at most one store holds a lease for a key according to its own clock.
//! - Every replica applies the same entry at a log index, across restarts too.
//! - Applied indexes and region epochs never decrease while a process runs.
//! - PD members have the same state at the same applied index, across restarts too.
//! - The region map of every PD member covers the key space without gaps or overlaps.

use super::atomicity::AtomicityCheck;
use super::changes::SharedModel;
use super::replicas::placement_state;
use crate::event_log::LoggedEvent;
use crate::machine::Machine;
use crate::scheduler::Shared;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_engine::memory::Memory;
use yadkv_placement_core::Member;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::LogEntry;
use yadkv_storage_core::raftstore::peer::Peer;
use yadkv_storage_core::region::registry::RegionRegistry;
use yadkv_storage_core::region::view::RegionView;

/// The observations that the invariants are checked against.
#[derive(Default)]
pub struct Invariants {
    /// The leader by region and term. Region 0 stands for PD.
    leaders: BTreeMap<(u64, u64), u64>,
    /// The term and hash of each entry, by region and index.
    entries: BTreeMap<(u64, u64), (u64, u64)>,
    /// The leases of each running store, with their expiry on its clock.
    leases: BTreeMap<usize, Vec<(Arc<RegionView>, Moment)>>,
    /// The applied index by store and region, since the store's last start.
    applied: BTreeMap<(usize, u64), u64>,
    /// The region epoch by PD member, boot id and region.
    epochs: BTreeMap<(usize, u64, u64), (u64, u64)>,
    /// The applied index at which each PD member's region map was last checked.
    maps: BTreeMap<usize, u64>,
    /// The hash of PD's state at each applied index.
    states: BTreeMap<u64, u64>,
    pub atomicity: AtomicityCheck,
    /// Present in runs with watches.
    pub changes: Option<SharedModel>,
}

impl Invariants {
    /// Records the applied indexes of a store that has just started.
    pub fn opened<'a>(&mut self, store: usize, peers: impl Iterator<Item = &'a Peer>) {
        self.closed(store);
        for peer in peers {
            self.applied
                .insert((store, peer.id().0), peer.applied().index.0);
        }
    }

    /// Forgets PD's history, which a rollback of all members makes them write a second time.
    pub fn forget_pd(&mut self) {
        self.leaders.retain(|(region, _), _| *region != 0);
        self.maps.clear();
        self.states.clear();
    }

    /// Forgets the state of a store that has stopped.
    pub fn closed(&mut self, store: usize) {
        self.leases.remove(&store);
        self.applied.retain(|(of, _), _| *of != store);
    }

    // ANCHOR: applying
    /// Checks that every replica applies the same entry at each index.
    pub fn applying(
        &mut self,
        scheduler: &Shared,
        store: StoreId,
        region: RegionId,
        entries: &[LogEntry],
    ) {
        for entry in entries {
            let found = (entry.term, hash(&entry.data) ^ hash(&entry.context));
            let first = *self.entries.entry((region.0, entry.index)).or_insert(found);
            if first != found {
                let violation = format!(
                    "store {store} applies a different entry at index {} of region {region} (term {}, first term {})",
                    entry.index, entry.term, first.0
                );
                scheduler.lock().violated(violation);
            }
        }
    }
    // ANCHOR_END: applying

    /// Returns whether some replica has applied this entry.
    pub fn is_committed(&self, region: RegionId, entry: &LogEntry) -> bool {
        self.entries
            .get(&(region.0, entry.index))
            .is_some_and(|(term, _)| *term == entry.term)
    }

    /// Checks a store after one of its steps.
    pub fn after_store<'a>(
        &mut self,
        scheduler: &Shared,
        store: usize,
        peers: impl Iterator<Item = &'a Peer>,
        directory: &RegionRegistry,
    ) {
        for peer in peers {
            let region = peer.id().0;
            if peer.is_leader() {
                let leader = (Machine::Store(store), peer.view().peer().id);
                self.check_leader(scheduler, region, peer.node().term().0, leader);
            }
            let applied = peer.applied().index.0;
            let before = self.applied.insert((store, region), applied).unwrap_or(0);
            if applied < before {
                scheduler.lock().violated(format!(
                    "store{store} region {region}: the applied index decreased"
                ));
            }
        }
        self.check_leases(scheduler, store, directory);
    }

    fn check_leader(
        &mut self,
        scheduler: &Shared,
        region: u64,
        term: u64,
        (machine, peer): (Machine, u64),
    ) {
        let first = *self.leaders.entry((region, term)).or_insert_with(|| {
            let leads = LoggedEvent::Elected {
                region,
                term,
                machine,
            };
            scheduler.lock().log_event(leads);
            peer
        });
        if first != peer {
            scheduler.lock().violated(format!(
                "region {region} has two leaders in term {term}: peers {first} and {peer}"
            ));
        }
    }

    /// Checks that leases do not overlap. An overlap can start only when a store acquires or
    /// extends a lease, so only changed leases are compared.
    fn check_leases(&mut self, scheduler: &Shared, store: usize, directory: &RegionRegistry) {
        let mut scheduler = scheduler.lock();
        let now = scheduler.moment(Machine::Store(store));
        let lease = |view: Arc<RegionView>| {
            let until = view.lease().delegate()?.lease_until();
            (now < until).then_some((view, until))
        };
        let own: Vec<_> = directory.all().into_iter().filter_map(lease).collect();
        let before = self.leases.insert(store, own).unwrap_or_default();
        let own = &self.leases[&store];
        let is_known = |(view, until): &&(Arc<RegionView>, Moment)| {
            let known = |(other, then): &(_, _)| Arc::ptr_eq(view, other) && until == then;
            before.iter().any(known)
        };
        let new: Vec<_> = own.iter().filter(|lease| !is_known(lease)).collect();
        if new.is_empty() {
            return;
        }
        let others = self.leases.iter();
        for (other, theirs) in others.filter(|(other, _)| **other != store) {
            let there = scheduler.moment(Machine::Store(*other));
            for (other_view, _) in theirs.iter().filter(|(_, until)| there < *until) {
                let overlaps = |(view, _): &&&(Arc<RegionView>, Moment)| {
                    view.range().overlaps(other_view.range())
                };
                if let Some((view, _)) = new.iter().find(overlaps) {
                    let violation = format!(
                        "keys of regions {} and {} have two lease holders: store{store} and store{other}",
                        view.id(),
                        other_view.id()
                    );
                    scheduler.violated(violation);
                }
            }
        }
    }

    /// Checks a PD member after one of its steps.
    pub fn after_pd(&mut self, scheduler: &Shared, pd: usize, member: &Member, kv: &Memory) {
        if member.is_leader() {
            let leader = (Machine::Pd(pd), pd as u64);
            self.check_leader(scheduler, 0, generation(member) + member.term().0, leader);
        }
        let cluster = member.cluster();
        let applied = generation(member) + cluster.applied().0.0;
        if self.maps.insert(pd, applied) == Some(applied) {
            return;
        }
        self.check_pd_state(scheduler, pd, kv, applied);
        if !cluster.is_bootstrapped() {
            return;
        }
        let boot_id = scheduler.lock().boot_id(Machine::Pd(pd));
        let mut end = Some(Bytes::new());
        for region in cluster.regions().iter() {
            if end.as_ref() != Some(&region.start_key) {
                scheduler.lock().violated(format!(
                    "the map of pd{pd} has a hole or overlap at region {}",
                    region.id
                ));
            }
            end = (!region.end_key.is_empty()).then(|| region.end_key.clone());
            self.check_epoch(scheduler, pd, boot_id, region);
        }
        if end.is_some() {
            scheduler
                .lock()
                .violated(format!("the map of pd{pd} has no last region"));
        }
    }

    fn check_pd_state(&mut self, scheduler: &Shared, pd: usize, kv: &Memory, applied: u64) {
        let pairs = placement_state(kv);
        let description = pairs.iter().flat_map(|(family, key, value)| {
            let lengths = [u64::from(*family), key.len() as u64, value.len() as u64];
            lengths.into_iter().chain([hash(key), hash(value)])
        });
        let bytes: Vec<u8> = description.flat_map(u64::to_be_bytes).collect();
        let state = hash(&bytes);
        if *self.states.entry(applied).or_insert(state) != state {
            scheduler.lock().violated(format!(
                "pd{pd} has a different state at index {applied} than another member"
            ));
        }
    }

    fn check_epoch(&mut self, scheduler: &Shared, pd: usize, boot_id: u64, region: &Region) {
        let epoch = region
            .region_epoch
            .map_or((0, 0), |epoch| (epoch.version, epoch.conf_ver));
        let before = self
            .epochs
            .insert((pd, boot_id, region.id), epoch)
            .unwrap_or_default();
        if epoch.0 < before.0 || epoch.1 < before.1 {
            scheduler.lock().violated(format!(
                "the epoch of region {} decreased on pd{pd}",
                region.id
            ));
        }
    }
}

/// Returns an offset that keeps the terms and log indexes of a rebuilt PD apart from earlier ones.
fn generation(member: &Member) -> u64 {
    member.cluster().generation() << 32
}

fn hash(data: &[u8]) -> u64 {
    data.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
