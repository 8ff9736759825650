//! Builds the state from its stored records.

use super::Cluster;
use super::jobs::Jobs;
use super::record::{self, FORMAT, LoadError, Records};
use super::region_map::RegionMap;
use super::stores::min_entry_level;
use super::tuning::Tuning;
use std::sync::OnceLock;
use yadkv_engine::Engine;
use yadkv_proto::id::{Index, RegionId, StoreId, Term};
use yadkv_proto::placementpb::ClusterRecord;

impl Cluster {
    /// Loads the state from an engine opened with [`record::FAMILIES`]. An empty engine counts as
    /// applied up to (`first_index`, `first_term`), where a new log starts.
    pub fn load(
        engine: &dyn Engine,
        first_index: Index,
        first_term: Term,
    ) -> Result<Self, LoadError> {
        let mut records = Records::load(engine)?;
        records.cluster.get_or_insert_with(|| ClusterRecord {
            format: FORMAT,
            applied_index: first_index.0,
            applied_term: first_term.0,
            ..ClusterRecord::default()
        });
        Self::from_records(records)
    }

    pub(crate) fn from_records(records: Records) -> Result<Self, LoadError> {
        let Records {
            cluster,
            access,
            tuning,
            stores,
            regions,
            leaders,
            keyspaces,
            rules,
            jobs,
            schedules,
        } = records;
        let missing = || LoadError::corrupt(record::META, record::CLUSTER_KEY, "no such record");
        let kept = regions.iter().filter(|record| record.kept_until_ms > 0);
        let kept = kept.filter_map(|record| {
            Some((RegionId(record.region.as_ref()?.id), record.kept_until_ms))
        });
        let kept = kept.collect();
        let regions = regions.into_iter().filter_map(|record| record.region);
        let regions = RegionMap::load(regions.collect())
            .map_err(|error| LoadError::corrupt(record::REGION, b"", error))?;
        let sequences = stores.iter().filter_map(|record| record.sequence);
        let sequences = sequences.map(|one| (StoreId(one.store_id), one)).collect();
        let stores = stores.into_iter().filter_map(|record| record.store);
        let stores = stores.map(|store| (StoreId(store.id), store)).collect();
        let leaders = leaders.into_iter().filter_map(|record| record.leader);
        let deleted = keyspaces.iter().filter(|keyspace| keyspace.deleted);
        Ok(Self {
            deleted_keyspaces: deleted.map(|keyspace| keyspace.id).collect(),
            meta: cluster.ok_or_else(missing)?,
            entry_level: min_entry_level(&stores),
            stores,
            sequences,
            regions,
            protected_until: kept,
            leaders: leaders
                .map(|hint| (RegionId(hint.region_id), hint))
                .collect(),
            keyspaces: keyspaces
                .into_iter()
                .map(|keyspace| (keyspace.name.clone(), keyspace))
                .collect(),
            rules: rules
                .into_iter()
                .filter_map(|record| record.rule)
                .map(|rule| (rule.name.clone(), rule))
                .collect(),
            jobs: Jobs::new(jobs, schedules),
            access,
            table: OnceLock::new(),
            tuning: Tuning(tuning),
        })
    }
}
