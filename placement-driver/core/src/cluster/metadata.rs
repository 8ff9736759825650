//! The metadata that every store copies, and the state that is rebuilt from such a copy.

use super::{Cluster, CommandError, record};
use yadkv_engine::WriteBatch;
use yadkv_proto::metapb::Region;
use yadkv_proto::placementpb::ScheduleRecord;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::recoverypb::Metadata;

/// Returns whether the stores need a new copy after a command. The frequent commands change only what a
/// recovery derives from the stores themselves. A higher id bound counts, so that the stores can prove its loss.
pub(crate) fn is_changed_by(operation: &Operation) -> bool {
    match operation {
        Operation::RaiseTsoBound(_)
        | Operation::RaiseSafePoint(_)
        | Operation::ReplaceRegions(_)
        | Operation::NoteLeaders(_) => false,
        Operation::SaveJob(save) => save.job.as_ref().is_some_and(|job| !job.is_active()),
        _ => true,
    }
}

impl Cluster {
    /// Returns the number of times that PD has been rebuilt from the stores.
    pub fn generation(&self) -> u64 {
        self.meta.generation
    }

    /// Returns the state without its regions and jobs.
    pub fn metadata(&self) -> Metadata {
        Metadata {
            cluster: Some(self.meta.clone()),
            stores: self.stores.values().cloned().collect(),
            keyspaces: self.keyspaces.values().cloned().collect(),
            rules: self.rules.values().cloned().collect(),
            schedules: self.jobs.schedules().cloned().collect(),
            policy: self.access.policy.clone(),
            tuning: self.tuning.is_in_use().then(|| self.tuning.0.clone()),
        }
    }

    /// Returns the batch that replaces all stored state. The regions do not merge until `kept_until_ms`.
    pub(crate) fn rebuild(
        metadata: Metadata,
        regions: Vec<Region>,
        kept_until_ms: u64,
    ) -> Result<WriteBatch, CommandError> {
        let mut cluster = Self::default();
        let mut batch = WriteBatch::new();
        for family in record::ALL {
            batch.delete_range(family, "", "");
        }
        cluster.regions.bootstrap(regions.clone())?;
        for region in regions {
            cluster.save_region(region, kept_until_ms, &mut batch);
        }
        for store in metadata.stores {
            cluster.save_store(store, &mut batch);
        }
        for keyspace in metadata.keyspaces {
            cluster.save_keyspace(keyspace, &mut batch);
        }
        if let Some(policy) = metadata.policy {
            cluster.save_policy(policy, &mut batch);
        }
        if let Some(tuning) = metadata.tuning {
            cluster.tuning.0 = tuning;
            cluster.save_tuning(&mut batch);
        }
        for rule in metadata.rules {
            cluster.set_rule(rule, &mut batch)?;
        }
        for mut schedule in metadata.schedules {
            if schedule.is_continuous() {
                // Its job is lost with the old state, so the next one is due.
                schedule.next_ms = schedule.last_backup_ms.max(schedule.created_ms);
            }
            let key = record::schedule_key(&schedule.name);
            let value = ScheduleRecord {
                format: record::FORMAT,
                schedule: Some(schedule),
            };
            batch.put(record::META, key, record::encode(&value));
        }
        batch.put(
            record::META,
            record::CLUSTER_KEY,
            record::encode(&metadata.cluster.unwrap_or_default()),
        );
        Ok(batch)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_engine::memory::Memory;
    use yadkv_engine::{Durability, LogEngine};
    use yadkv_proto::backuppb::{BackupSpec, Schedule};
    use yadkv_proto::id::{Index, Term};
    use yadkv_proto::metapb::{Peer, RegionEpoch};
    use yadkv_proto::placementpb::ClusterRecord;

    #[test]
    fn only_a_continuous_schedule_is_due_after_a_rebuild() {
        let schedule = |name: &str, continuous| Schedule {
            name: name.into(),
            backup: Some(BackupSpec {
                continuous,
                ..BackupSpec::default()
            }),
            last_backup_ms: 1000,
            next_ms: 9000,
            ..Schedule::default()
        };
        let metadata = Metadata {
            cluster: Some(ClusterRecord {
                format: record::FORMAT,
                ..ClusterRecord::default()
            }),
            schedules: vec![schedule("always", true), schedule("daily", false)],
            ..Metadata::default()
        };
        let region = Region {
            id: 1,
            region_epoch: Some(RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            peers: vec![Peer {
                id: 2,
                store_id: 3,
                ..Peer::default()
            }],
            ..Region::default()
        };
        let engine = Memory::new(record::FAMILIES.len());
        let batch = Cluster::rebuild(metadata, vec![region], 0).unwrap();
        engine.write(batch, Durability::Buffered).unwrap();
        let cluster = Cluster::load(&engine, Index(5), Term(5)).unwrap();
        let due = cluster.jobs.schedules().map(|one| one.is_due([], 2000));
        assert_eq!(Vec::from_iter(due), [true, false]);
    }
}
