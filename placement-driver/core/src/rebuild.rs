//! Derives the state of a new PD from the stores.
//!
//! Each rebuilt PD has the next **generation**, and allocates ids from the generation times 2^40.
//!
//! Its timestamps start [`MARGIN_MS`] after the latest of its own clock, the stores' clocks, and the
//! stores' last ceilings plus the time since. That is above all earlier timestamps, unless the old PD's
//! clock gained more than the margin on all of these after its last contact with a store.

use crate::cluster::Cluster;
use crate::cluster::record::FORMAT;
use crate::config::Config;
use crate::error::OpenError;
use crate::planted::{self, Planted};
use crate::replica::group::GROUP;
use crate::replica::membership::Membership;
use yadkv_consensus::{FIRST_INDEX, FIRST_TERM, LogPosition, LogStore};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{Region, StoreState};
use yadkv_proto::placementpb::ClusterRecord;
use yadkv_proto::recoverypb::{Metadata, Plan};

/// The clock error that a recovery tolerates. Timestamps run this far ahead afterwards, and take ten
/// times as long to return to the wall clock.
pub const MARGIN_MS: u64 = 30_000;
const ID_BITS: u32 = 40;
/// The distance to the old member ids, which covers members that joined after the last copy.
const MEMBER_ID_STEP: u64 = 10;

/// The state of a rebuilt PD.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    metadata: Metadata,
    regions: Vec<Region>,
}

/// Returns the first id of a generation.
pub fn first_id(generation: u64) -> u64 {
    generation << ID_BITS
}

impl State {
    /// Combines the stores' metadata with a plan whose ids start at [`first_id`], and with the regions
    /// that it keeps.
    pub fn new(
        mut metadata: Metadata,
        plan: &Plan,
        mut regions: Vec<Region>,
        wall_ms: u64,
    ) -> Self {
        regions.extend(plan.regions.iter().map(|new| new.descriptor().clone()));
        let lost = metadata
            .stores
            .iter_mut()
            .filter(|store| plan.lost_stores.contains(&store.id));
        lost.for_each(|store| store.set_state(StoreState::Tombstone));
        let old = metadata.cluster.take().unwrap_or_default();
        let ceiling_ms = if planted::is(Planted::CeilingIgnored) {
            0
        } else {
            old.tso_bound_ms
        };
        let last_member = old
            .member_ids
            .iter()
            .copied()
            .fold(old.member_id_bound, u64::max);
        let member = last_member.saturating_add(MEMBER_ID_STEP);
        metadata.cluster = Some(ClusterRecord {
            format: FORMAT,
            generation: plan.generation,
            id_bound: first_id(plan.generation) + 2 * plan.regions.len() as u64,
            tso_bound_ms: ceiling_ms.max(wall_ms).saturating_add(MARGIN_MS),
            // A member whose log is at the first index counts as empty, and would wait for a snapshot.
            applied_index: FIRST_INDEX.next().0,
            applied_term: FIRST_TERM.0,
            member_ids: vec![member],
            member_id_bound: member.saturating_add(1),
            lives: Vec::new(),
            ..old
        });
        Self { metadata, regions }
    }

    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    pub fn regions(&self) -> &[Region] {
        &self.regions
    }

    /// Returns the id of the first member.
    pub fn member(&self) -> PeerId {
        let ids = self
            .metadata
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.member_ids);
        PeerId(ids.copied().next().unwrap_or(0))
    }

    /// Writes and syncs the state for the only member of `config`, which must be [`Self::member`].
    pub fn install(
        mut self,
        config: &Config,
        kv: &dyn Engine,
        log: &LogStore,
    ) -> Result<(), OpenError> {
        let cluster = self.metadata.cluster.get_or_insert_default();
        cluster.members = Membership::of(&[], config).records().to_vec();
        // The stores do not know which boundaries come from manual splits, so all are protected alike.
        let kept_until_ms = cluster
            .tso_bound_ms
            .saturating_add(config.schedule.keep_borders.as_millis() as u64);
        kv.write(
            Cluster::rebuild(self.metadata, self.regions, kept_until_ms)?,
            Durability::Synced,
        )?;
        let mut batch = WriteBatch::new();
        log.reset(
            GROUP,
            config.member,
            LogPosition {
                index: FIRST_INDEX.next(),
                term: FIRST_TERM,
            },
            &mut batch,
        )?;
        Ok(log.engine().write(batch, Durability::Synced)?)
    }
}
