//! `hot read`, `hot write` and `hot store`, from the average traffic in the regions' heartbeats.
//!
//! Stores count keys for reads and commands for writes, so reads have no query rate and writes no key rate.

use super::regions::is_leader;
use super::reply::{Reply, not_found};
use crate::http::Http;
use crate::http::parameters::Parameters;
use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use yadkv_placement_core::service::query::overview::RegionOverview;
use yadkv_proto::metapb::{Peer, PeerRole};

/// The number of regions that are listed for a store, hottest first.
const REGIONS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Read,
    Write,
}

/// Bytes, and keys or commands, per second.
type Traffic = [f32; 2];
type Replica<'a> = (&'a RegionOverview, &'a Peer);

impl Kind {
    fn traffic(self, entry: &RegionOverview) -> Traffic {
        match self {
            Self::Read => [entry.flow.read_bytes, entry.flow.read_keys],
            Self::Write => [entry.flow.written_bytes, entry.flow.writes],
        }
    }

    /// Applies the thresholds of TiKV's PD.
    fn is_hot(self, entry: &RegionOverview) -> bool {
        let [bytes, count] = self.traffic(entry);
        match self {
            Self::Read => bytes >= 8192.0 || count >= 128.0,
            Self::Write => bytes >= 1024.0 || count >= 32.0,
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::Read => "keys",
            Self::Write => "query",
        }
    }

    fn total(self, replicas: &[Replica<'_>]) -> Traffic {
        [0, 1].map(|part| {
            replicas
                .iter()
                .fold(0.0, |sum, (entry, _)| sum + self.traffic(entry)[part])
        })
    }

    /// Groups the replicas by store. Followers write too, but the reads of a region count on its leader.
    fn by_store(
        self,
        regions: &[RegionOverview],
        only_leaders: bool,
    ) -> BTreeMap<u64, Vec<Replica<'_>>> {
        let mut stores = BTreeMap::<_, Vec<_>>::new();
        for replica in regions
            .iter()
            .flat_map(|entry| entry.region.peers.iter().map(move |peer| (entry, peer)))
        {
            if is_leader(replica.0, replica.1) || (self == Self::Write && !only_leaders) {
                stores.entry(replica.1.store_id).or_default().push(replica);
            }
        }
        stores
    }
}

pub(super) async fn regions(http: Http, Path(kind): Path<String>, uri: Uri) -> Reply {
    let kind = match kind.as_str() {
        "read" => Kind::Read,
        "write" => Kind::Write,
        _ => {
            return Err(not_found(
                "only the current hot regions are known: ask for read or write",
            ));
        }
    };
    let wanted: Vec<u64> = Parameters::of(&uri).all("store_id")?;
    let overview = http.dispatcher.handle.overview().await?;
    if let Some(id) = wanted
        .iter()
        .find(|id| overview.stores.iter().all(|entry| entry.store.id != **id))
    {
        return Err(not_found(format!(
            "store {id} was not found: list the stores"
        )));
    }
    let [as_leader, as_peer] = [true, false].map(|only_leaders| {
        let stores = kind.by_store(&overview.regions, only_leaders).into_iter();
        let stores = stores.filter(|(id, _)| wanted.is_empty() || wanted.contains(id));
        Map::from_iter(stores.map(|(id, replicas)| (id.to_string(), show_store(kind, replicas))))
    });
    Ok(Json(json!({ "as_leader": as_leader, "as_peer": as_peer })))
}

fn show_store(kind: Kind, mut replicas: Vec<Replica<'_>>) -> Value {
    let all = kind.total(&replicas);
    let unit = kind.unit();
    replicas.retain(|(entry, _)| kind.is_hot(entry));
    replicas.sort_by(|one, other| kind.traffic(other.0)[0].total_cmp(&kind.traffic(one.0)[0]));
    let show = |replica: &Replica<'_>| {
        let (entry, peer) = replica;
        let [bytes, count] = kind.traffic(replica.0);
        json!({
            "store_id": peer.store_id,
            "stores": Vec::from_iter(entry.region.peers.iter().map(|peer| peer.store_id)),
            "is_leader": is_leader(entry, peer),
            "is_learner": peer.role() == PeerRole::Learner,
            "region_id": entry.region.id,
            "flow_bytes": bytes,
            format!("flow_{unit}"): count,
        })
    };
    let hot = kind.total(&replicas);
    json!({
        "store_bytes": all[0],
        format!("store_{unit}"): all[1],
        "total_flow_bytes": hot[0],
        format!("total_flow_{unit}"): hot[1],
        "regions_count": replicas.len(),
        "statistics": Vec::from_iter(replicas.iter().take(REGIONS_MAX).map(show)),
    })
}

pub(super) async fn stores(http: Http) -> Reply {
    let overview = http.dispatcher.handle.overview().await?;
    let mut rates = Map::new();
    for (kind, name) in [(Kind::Read, "read"), (Kind::Write, "write")] {
        let stores = kind.by_store(&overview.regions, false);
        for (part, unit) in ["bytes", kind.unit()].into_iter().enumerate() {
            let rate = |(id, replicas): (&u64, &Vec<_>)| {
                (id.to_string(), json!(kind.total(replicas)[part]))
            };
            rates.insert(
                format!("{unit}-{name}-rate"),
                Map::from_iter(stores.iter().map(rate)).into(),
            );
        }
    }
    Ok(Json(rates.into()))
}
