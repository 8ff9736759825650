//! `SplitRegions` and `SplitAndScatterRegions`, with which clients pre-split a range.
//!
//! PD repeatedly asks the region leaders to split until every key is a boundary or [`PATIENCE`] has
//! passed. The response gives the finished percentage, and the client can retry for the rest.
//! Scattering also waits for the new regions to report their leaders.

use super::call::{Refusal, Reply};
use super::leadership::Office;
use super::{Leadership, Member};
use crate::cluster::Cluster;
use crate::service::query::header;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::api::{CUTS_MAX, PdResponse};
use yadkv_proto::codec;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{
    CheckPolicy, RegionHeartbeatResponse, SplitAndScatterRegionsResponse, SplitRegion,
    SplitRegionsResponse,
};
use yadkv_proto::time::{Moment, Now};

const KEYS_MAX: usize = 4096;
/// The limit on waiting requests, each of which is examined after every map change.
const CALLS_MAX: usize = 64;
/// Shorter than the timeout of a follower that forwards the request.
const PATIENCE: Duration = Duration::from_millis(1200);
/// About the duration of an election or another region change.
const AGAIN: Duration = Duration::from_millis(300);

/// A request that waits for its splits.
pub(super) struct Cut {
    keys: Vec<Bytes>,
    deadline: Moment,
    /// The time at which the region leaders are asked again.
    next: Moment,
    scatters: bool,
    reply: Reply,
}

impl std::fmt::Debug for Cut {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "SplitRequest({} keys)", self.keys.len())
    }
}

impl Cut {
    pub(super) fn refuse(self, refusal: Refusal) {
        (self.reply)(Err(refusal));
    }
}

impl Office {
    /// Asks a region's leader to split at `keys`, or by load if there are none.
    pub(super) fn order_cut(&mut self, region: &Region, keys: Vec<Bytes>, cluster: &Cluster) {
        let Some(lead) = self.reports.lead(RegionId(region.id)) else {
            return;
        };
        let policy = match keys.is_empty() {
            true => CheckPolicy::Approximate,
            false => CheckPolicy::Usekey,
        };
        let order = RegionHeartbeatResponse {
            header: header(cluster.id().unwrap_or_default().0),
            region_id: region.id,
            region_epoch: region.region_epoch,
            target_peer: Some(lead.peer),
            split_region: Some(SplitRegion {
                policy: policy as i32,
                keys,
            }),
            ..Default::default()
        };
        self.pushes.push((StoreId(lead.peer.store_id), order));
    }
}

impl Member {
    /// Starts a split request.
    pub(super) fn cut(&mut self, mut keys: Vec<Bytes>, scatters: bool, reply: Reply, now: Now) {
        keys.sort();
        keys.dedup();
        let is_border = |key: &Bytes| !key.is_empty() && codec::is_legal_border(key);
        if !(1..=KEYS_MAX).contains(&keys.len()) || !keys.iter().all(is_border) {
            let reason = format!("specify 1 to {KEYS_MAX} valid split keys");
            return reply(Err(Refusal::Invalid(reason)));
        }
        if !self.cluster.is_bootstrapped() {
            let reason = "there are no regions yet: retry once the stores have joined";
            return reply(Err(Refusal::Unavailable(reason)));
        }
        let Some(office) = self.office() else { return };
        if office.cuts.len() >= CALLS_MAX {
            let reason = "too many split requests are in progress: retry later";
            return reply(Err(Refusal::Unavailable(reason)));
        }
        office.cuts.push(Cut {
            keys,
            deadline: now.moment.after(PATIENCE),
            next: now.moment,
            scatters,
            reply,
        });
        self.cut_on(now);
    }

    /// Responds to finished and expired requests, and repeats the split instructions of the others.
    pub(super) fn cut_on(&mut self, now: Now) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        if office.cuts.is_empty() {
            return;
        }
        let mut ended = Vec::new();
        for mut cut in std::mem::take(&mut office.cuts) {
            let map = self.cluster.regions();
            let holder = |key: &Bytes| map.by_key(key).filter(|region| region.start_key != key);
            let mut missing: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
            for key in &cut.keys {
                if let Some(region) = holder(key) {
                    missing
                        .entry(RegionId(region.id))
                        .or_default()
                        .push(key.clone());
                }
            }
            let is_led = |key: &Bytes| {
                let part = map.by_key(key);
                part.is_some_and(|part| {
                    let reports = &office.reports;
                    reports.lead(RegionId(part.id)).is_some() && reports.unfit(part).is_empty()
                })
            };
            let is_done = missing.is_empty() && (!cut.scatters || cut.keys.iter().all(is_led));
            if is_done || now.moment >= cut.deadline {
                let left = missing.values().map(Vec::len).sum::<usize>();
                ended.push((cut, left));
                continue;
            }
            if now.moment >= cut.next {
                cut.next = now.moment.after(AGAIN);
                for (id, mut keys) in missing {
                    keys.truncate(CUTS_MAX);
                    if let Some(region) = map.by_id(id) {
                        office.order_cut(region, keys, &self.cluster);
                    }
                }
            }
            office.cuts.push(cut);
        }
        for (cut, left) in ended {
            self.answer_cut(cut, left, now);
        }
    }

    fn answer_cut(&mut self, cut: Cut, left: usize, now: Now) {
        let map = self.cluster.regions();
        let parts = cut.keys.iter().filter_map(|key| map.by_key(key));
        let mut regions_id: Vec<u64> = parts.map(|region| region.id).collect();
        regions_id.dedup();
        let all = cut.keys.len();
        let finished = ((all - left) * 100 / all) as u64;
        let header = header(self.cluster_id_on_wire());
        let answer = match cut.scatters {
            false => PdResponse::SplitRegions(SplitRegionsResponse {
                header,
                finished_percentage: finished,
                regions_id,
            }),
            true => {
                let later = self.scatter_regions(&regions_id, now);
                let scattered = (all - left).saturating_sub(later) * 100 / all;
                PdResponse::SplitAndScatterRegions(SplitAndScatterRegionsResponse {
                    header,
                    split_finished_percentage: finished,
                    scatter_finished_percentage: scattered as u64,
                    regions_id,
                })
            }
        };
        (cut.reply)(Ok(answer));
    }
}
