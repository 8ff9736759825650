//! Converts the overview into the facts that [`yadkv_doctor`] judges, as `yadkv ctl doctor` does with this API's responses.

use super::pd_ctl::paused_schedulers;
use super::stores::show_store;
use super::{KeyFormat, backup, balance, fronts, gc};
use yadkv_doctor::facts::ClusterFacts;
use yadkv_doctor::health::{HealthChecker, RegionReport};
use yadkv_placement_core::Overview;
use yadkv_placement_core::service::query::overview::RegionOverview;
use yadkv_proto::metapb::PeerRole;

pub(super) struct Reported<'a>(pub(super) &'a RegionOverview);

impl RegionReport for Reported<'_> {
    fn leader_store(&self) -> Option<u64> {
        Some(self.0.leader?.store_id)
    }

    fn voter_stores(&self) -> impl Iterator<Item = u64> {
        let peers = self.0.region.peers.iter();
        let voters =
            peers.filter(|peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter));
        voters.map(|peer| peer.store_id)
    }

    fn replicas(&self) -> Option<u32> {
        self.0.replicas
    }

    fn report_age_s(&self) -> Option<f64> {
        self.0.reported.map(|(_, age)| age.as_secs_f64())
    }

    fn has_down_peer(&self) -> bool {
        !self.0.down.is_empty()
    }

    fn has_pending_peer(&self) -> bool {
        !self.0.pending.is_empty()
    }
}

pub(super) fn of(overview: &Overview) -> ClusterFacts {
    let stores = Vec::from_iter(
        overview
            .stores
            .iter()
            .map(|store| show_store(overview, store)),
    );
    let replicas = overview.replicas.into();
    ClusterFacts {
        regions: HealthChecker::new(&stores, replicas).count(overview.regions.iter().map(Reported)),
        stores,
        replicas,
        balance: Some(balance::to_json(overview)),
        // Every caller shares these facts, and no check needs a key.
        gc: Some(gc::to_json(overview, KeyFormat { redact: true })),
        backup: Some(backup::to_json(overview)),
        fronts: fronts::to_json(overview).fronts,
        paused: paused_schedulers(overview),
        failed: Vec::new(),
    }
}
