//! Checks that a healed cluster converges.
//!
//! All replicas of a region must be identical and correctly placed. All PD members must have the
//! same state and short logs, and their region map must match the leaders' descriptors. A seed
//! fails unless [`differences`] becomes empty.

use crate::check::replicas::{Pair, content, placement_state};
use crate::check::rules::{ExpectedPlacement, VOTERS, expected_placement};
use crate::event_log::range;
use crate::pd::{KEEP_ENTRIES, PdHost};
use crate::store::StoreHost;
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_engine::Engine;
use yadkv_placement_core::Leadership;
use yadkv_placement_core::cluster::{Cluster, is_drained};
use yadkv_placement_core::schedule::operator::Operator;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::ts::Ts;
use yadkv_storage_core::region::records::ApplyState;

/// A replica's apply state and data.
type Content = (ApplyState, Vec<Pair>);

/// Describes every way in which the cluster has not converged. The list is empty once it has.
pub fn differences(world: &World) -> Vec<String> {
    let mut found: BTreeMap<u64, Vec<(usize, Content)>> = BTreeMap::new();
    let mut leaders: BTreeMap<u64, usize> = BTreeMap::new();
    let mut descriptors = BTreeMap::new();
    let mut problems = Vec::new();
    for host in &world.stores {
        let Some(running) = host.runs() else {
            problems.push(format!("store{} is not running", host.number));
            continue;
        };
        for peer in running
            .workers
            .iter()
            .flat_map(|worker| worker.worker.peers())
        {
            if peer.prepared_merge().is_some() {
                let region = peer.id();
                problems.push(format!(
                    "region {region} waits for a merge on store{}",
                    host.number
                ));
            }
            let Some(content) = content(&host.kv, peer.view().range()) else {
                let region = peer.id();
                problems.push(format!(
                    "region {region} is corrupt on store{}",
                    host.number
                ));
                continue;
            };
            let mut applied = peer.applied();
            // A Raft snapshot shortens the history of one replica.
            applied.history.from = Ts::ZERO;
            let content = (applied, content);
            found
                .entry(peer.id().0)
                .or_default()
                .push((host.number, content));
            if peer.is_leader() {
                *leaders.entry(peer.id().0).or_default() += 1;
                descriptors.insert(peer.id().0, peer.view().region().clone());
            }
        }
    }
    let leader = world.pd_leader().map(|pd| &world.pds[pd]);
    let cluster = leader.and_then(|pd| Some(pd.process.as_ref()?.member.cluster()));
    let placements: BTreeMap<u64, ExpectedPlacement> = match cluster {
        Some(cluster) => {
            let regions = descriptors.iter();
            regions
                .map(|(id, region)| (*id, expected_placement(cluster, region)))
                .collect()
        }
        None => {
            problems.push("PD has no leader".to_owned());
            BTreeMap::new()
        }
    };
    for (region, replicas) in found {
        let learners = placements.get(&region).map_or(0, |asked| asked.learners);
        let peers = descriptors.get(&region).map(|known| &known.peers[..]);
        problems.extend(membership_problems(
            world,
            region,
            &replicas,
            (peers, learners),
        ));
        if leaders.get(&region) != Some(&1) {
            problems.push(format!("region {region} has no single leader"));
        }
        let (first, rest) = replicas
            .split_first()
            .expect("a region was found on a store");
        for other in rest.iter().filter(|other| other.1 != first.1) {
            let (left, right) = (first.1.0, other.1.0);
            problems.push(format!(
                "region {region}: store{} and store{} differ ({left:?}, {right:?})",
                first.0, other.0
            ));
        }
    }
    problems.extend(disk_problems(world));
    problems.extend(map_differences(world, &descriptors));
    if let Some(cluster) = cluster {
        problems.extend(placement_problems(
            world,
            cluster,
            (&descriptors, &placements),
        ));
    }
    problems.extend(running_operators(world));
    problems.extend(placement_differences(world));
    problems
}

/// Checks a region's number of replicas and their roles.
fn membership_problems(
    world: &World,
    region: u64,
    replicas: &[(usize, Content)],
    (peers, learners): (Option<&[Peer]>, usize),
) -> Vec<String> {
    let mut problems = Vec::new();
    if replicas.len() != VOTERS + learners {
        let shown: Vec<_> = replicas
            .iter()
            .map(|one| shown(world, region, one.0))
            .collect();
        problems.push(format!(
            "region {region} has {} replicas: {}",
            replicas.len(),
            shown.join(", ")
        ));
    }
    let count = |peers: &[Peer], role| peers.iter().filter(|peer| peer.role() == role).count();
    let fits = |peers: &&[Peer]| {
        let others = peers.len() - count(peers, PeerRole::Voter);
        others == learners && others == count(peers, PeerRole::Learner)
    };
    if let Some(peers) = peers.filter(|peers| !fits(peers)) {
        let show = |peer: &Peer| format!("{}@{} {:?}", peer.id, peer.store_id, peer.role());
        let peers: Vec<_> = peers.iter().map(show).collect();
        problems.push(format!(
            "region {region} should have {learners} learners: {peers:?}"
        ));
    }
    problems
}

/// Describes a store's view of a region.
fn shown(world: &World, region: u64, store: usize) -> String {
    let running = world.stores[store].runs();
    let view = running.and_then(|running| running.store_state.regions.get(RegionId(region)));
    view.map_or(format!("store{store}"), |view| {
        let epoch = view.region().region_epoch.unwrap_or_default();
        let halted = if view.lifecycle().is_halted() {
            ", halted"
        } else {
            ""
        };
        let (range, version) = (range(view.region()), epoch.version);
        format!(
            "store{store} knows {range} v{version} c{}{halted}",
            epoch.conf_ver
        )
    })
}

/// Lists corrupt files that still exist, and stores that lost their disks but are not tombstones.
fn disk_problems(world: &World) -> Vec<String> {
    let damaged = |host: &StoreHost| {
        let files = host.kv.corrupt_files().unwrap_or_default();
        let names = files.into_iter().map(|file| file.name);
        let description = |name| format!("{name} of store{} is corrupt", host.number);
        names.map(description).collect::<Vec<_>>()
    };
    let mut problems: Vec<String> = world.stores.iter().flat_map(damaged).collect();
    let lost: Vec<u64> = world.scheduler.lock().lost_stores.iter().copied().collect();
    let stay = lost.into_iter().filter(|store| !world.is_tombstone(*store));
    problems.extend(
        stay.map(|store| format!("store {store} has lost its disks but is not a tombstone")),
    );
    problems
}

/// Lists replicas on drained stores, regions in too few zones, and placement rule violations.
fn placement_problems(
    world: &World,
    cluster: &Cluster,
    (regions, placements): (&BTreeMap<u64, Region>, &BTreeMap<u64, ExpectedPlacement>),
) -> Vec<String> {
    let drained = cluster.stores().values().filter(|store| is_drained(store));
    let drained: BTreeSet<u64> = drained.map(|store| store.id).collect();
    let mut problems = Vec::new();
    for ((id, region), asked) in regions.iter().zip(placements.values()) {
        let mut stores = region.peers.iter().map(|peer| peer.store_id);
        if let Some(store) =
            stores.find(|store| drained.contains(store) && !asked.kept.contains(store))
        {
            problems.push(format!(
                "region {id} is still on store {store}, which is drained"
            ));
        }
        let voters = region.peers.iter();
        let voters = voters.filter(|peer| peer.role() == PeerRole::Voter);
        let voters: BTreeSet<u64> = voters.map(|peer| peer.store_id).collect();
        if let Some(store) = voters
            .iter()
            .find(|store| !asked.stores.contains_key(store))
        {
            problems.push(format!("region {id} violates its rule on store {store}"));
        }
        let zones = asked.stores.values().collect::<BTreeSet<_>>();
        let zones = zones.len().min(VOTERS);
        let apart = voters.iter().filter_map(|store| asked.stores.get(store));
        if apart.collect::<BTreeSet<_>>().len() < zones {
            problems.push(format!("region {id} is in fewer than {zones} zones"));
        }
        let leader = world.leader(*id);
        let leader = leader.and_then(|store| Some(world.stores[store].runs()?.store.0));
        let leads_elsewhere = leader.is_some_and(|leader| !asked.leaders.contains(&leader));
        if leads_elsewhere && !asked.leaders.is_disjoint(&voters) {
            problems.push(format!(
                "region {id} should have its leader on {:?}",
                asked.leaders
            ));
        }
    }
    problems
}

/// Lists the regions whose descriptor on the first PD member differs from the leader's. PD's map
/// covers the key space, so without differences the leaders' regions do too.
fn map_differences(world: &World, leaders: &BTreeMap<u64, Region>) -> Vec<String> {
    let process = world.pds.first().and_then(|host| host.process.as_ref());
    let Some(process) = process else {
        return vec!["pd0 is not running".to_owned()];
    };
    let map = process.member.cluster().regions();
    let map: BTreeMap<u64, &Region> = map.iter().map(|region| (region.id, &**region)).collect();
    let ids = map.keys().chain(leaders.keys()).copied();
    let differ = |id: &u64| map.get(id).copied() != leaders.get(id);
    let ids: BTreeSet<u64> = ids.filter(differ).collect();
    let describe = |id| format!("region {id}: PD has a different descriptor");
    ids.into_iter().map(describe).collect()
}

/// Lists the operators that are still running.
fn running_operators(world: &World) -> Vec<String> {
    let processes = world.pds.iter().filter_map(|host| host.process.as_ref());
    let leaderships = processes.filter_map(|process| match process.member.leadership() {
        Leadership::Leader(leadership) => Some(leadership),
        _ => None,
    });
    let running = leaderships.flat_map(|leadership| leadership.operators().running());
    let show = |one: &Operator| {
        let step = one.step().map(ToString::to_string).unwrap_or_default();
        format!(
            "region {} has a running operator, {step} ({})",
            one.region.0, one.reason
        )
    };
    running.map(show).collect()
}

/// Lists PD members whose state, including the applied index, differs from the first member's, or
/// whose log or membership has not settled.
fn placement_differences(world: &World) -> Vec<String> {
    let Some((first, rest)) = world.pds.split_first() else {
        return Vec::new();
    };
    let held = placement_state(&first.kv);
    let other = |host: &&PdHost| placement_state(&host.kv) != held;
    let differ = rest.iter().filter(other);
    let differ = differ.map(|host| format!("pd{} and pd{} differ", first.number, host.number));
    let running = world.pds.iter().filter_map(|host| {
        let process = host.process.as_ref()?;
        let entries = process.member.log_entries();
        (entries > 2 * KEEP_ENTRIES)
            .then(|| format!("the log of pd{} has {entries} entries", host.number))
    });
    let learning = world.pds.iter().filter_map(|host| {
        let roster = host.process.as_ref()?.member.membership();
        (roster.voters().len() != world.pds.len())
            .then(|| format!("pd{} knows {roster:?}", host.number))
    });
    differ.chain(running).chain(learning).collect()
}
