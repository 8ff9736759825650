//! Applies the changes of region descriptors and of their leader hints.

use super::record::{self, FORMAT};
use super::{ApplyResult, Cluster, CommandError, DEFAULT_KEYSPACE};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_proto::placementpb::{self, KeyspaceRecord, LeaderHint, LeaderRecord, RegionRecord};

impl Cluster {
    pub(super) fn bootstrap(
        &mut self,
        first: placementpb::Bootstrap,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        // Stores may already have created the first regions, and a second set would overlap them.
        if self.is_bootstrapped() {
            return Err(CommandError::AlreadyDone);
        }
        self.regions.bootstrap(first.regions.clone())?;
        for region in first.regions {
            self.save_region(region, first.kept_until_ms, batch);
        }
        let keyspace = KeyspaceRecord {
            format: FORMAT,
            id: 0,
            name: DEFAULT_KEYSPACE.to_owned(),
            created_ms: first.now_ms,
            ..KeyspaceRecord::default()
        };
        self.save_keyspace(keyspace, batch);
        Ok(())
    }

    pub(super) fn replace(
        &mut self,
        replace: placementpb::ReplaceRegions,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let removed: Vec<_> = replace.removed.iter().map(|id| RegionId(*id)).collect();
        // Protection from merges belongs to a start key. A split gives that key to a region with a new id.
        let starts = removed.iter().filter_map(|id| {
            let start = self.regions.by_id(*id)?.start_key.clone();
            Some((start, self.protected_until_ms(*id)))
        });
        let starts: BTreeMap<Bytes, u64> = starts.collect();
        // This is the only step that can fail, and nothing has changed before it.
        self.regions.replace(&removed, replace.added.clone())?;
        for id in removed {
            self.protected_until.remove(&id);
            if self.regions.by_id(id).is_none() {
                batch.delete(record::REGION, record::id_key(id.0));
                batch.delete(record::LEADER, record::id_key(id.0));
                self.leaders.remove(&id);
            }
        }
        for region in replace.added {
            let known = starts.get(&region.start_key).copied();
            self.save_region(region, known.unwrap_or(replace.kept_until_ms), batch);
        }
        Ok(())
    }

    pub(super) fn save_region(
        &mut self,
        region: Region,
        kept_until_ms: u64,
        batch: &mut WriteBatch,
    ) {
        let id = RegionId(region.id);
        if kept_until_ms > 0 {
            self.protected_until.insert(id, kept_until_ms);
        }
        let value = RegionRecord {
            format: FORMAT,
            region: Some(region),
            kept_until_ms,
        };
        batch.put(record::REGION, record::id_key(id.0), record::encode(&value));
    }

    /// Stores the leader hints that are not stale and whose regions exist.
    pub(super) fn save_leader_hints(&mut self, leaders: Vec<LeaderHint>, batch: &mut WriteBatch) {
        for hint in leaders {
            let id = RegionId(hint.region_id);
            // A hint of an earlier term names a deposed leader, to which a new PD leader would send the clients.
            let newer = self
                .leaders
                .get(&id)
                .is_none_or(|known| hint.term >= known.term);
            if newer && self.regions.by_id(id).is_some() {
                let value = LeaderRecord {
                    format: FORMAT,
                    leader: Some(hint),
                };
                batch.put(record::LEADER, record::id_key(id.0), record::encode(&value));
                self.leaders.insert(id, hint);
            }
        }
    }
}
