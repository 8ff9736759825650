//! Applies a merge source's log on behalf of its target.
//!
//! This is the only operation that spans apply shards, so it runs while the driver holds all of
//! them. The source's log may itself commit a merge with a region of any shard.

use super::replica::Replica;
use super::{Applier, ApplyError, Step, Work, merge};
use crate::planted::{self, Planted};
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::metapb::RegionEpoch;
use yadkv_proto::yadkvpb::{CommitMerge, LogEntry};

impl Applier {
    /// Applies `CommitMerge` if the target's epoch is unchanged.
    pub(super) fn commit_merge(
        &mut self,
        replica: &mut Replica,
        version: u64,
        merge: &CommitMerge,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        let epoch = RegionEpoch {
            version,
            conf_ver: merge.conf_ver,
        };
        // Every replica of the target decides alike, and the source rolls back when it sees the changed
        // epoch.
        if replica.region.region_epoch != Some(epoch) || replica.merging.is_some() {
            return Ok(Step::Done);
        }
        if replica.applied.fence.is_raised() {
            merge::abandon(&mut work.staged, replica);
            return Ok(Step::Done);
        }
        if work.others.len() as u64 + 1 < self.shard.of {
            self.needs_all_shards = true;
            return Ok(Step::NextBatch);
        }
        let source = RegionId(merge.source.as_ref().map_or(0, |source| source.id));
        let before = work.staged.savepoint();
        let step = self.catch_up_source(source, merge.prepared.as_ref(), work)?;
        if planted::is(Planted::MergeDropsChanges)
            && let Some(changes) = work.staged.changes()
        {
            changes.truncate(before.changes);
        }
        if let Step::Done = step {
            let mut caught_up = self.owner(source, work).take(source)?;
            if merge::commit(&mut work.staged, replica, &mut caught_up).is_ok() {
                // The source's own tasks are now obsolete.
                self.owner(source, work).parked.forget(source);
            }
            self.owner(source, work)
                .replicas
                .insert(source, Some(caught_up));
        }
        Ok(step)
    }

    /// Applies a merge source's log up to its `PrepareMerge`. This may take several batches.
    fn catch_up_source(
        &mut self,
        source: RegionId,
        prepared: Option<&LogEntry>,
        work: &mut Work,
    ) -> Result<Step, ApplyError> {
        if self.owner(source, work).suspended.contains(&source) {
            return Ok(Step::WaitsFor(source));
        }
        let missing = ApplyError::SourceMissing { region: source };
        let Some(prepared) = prepared else {
            return Err(missing);
        };
        let mut replica = match self.owner(source, work).take(source) {
            Err(ApplyError::Unknown(_)) => return Err(missing),
            taken => taken?,
        };
        work.touched.push(source);
        // On an error the caller undoes the staged rows, and the state in memory must go back with them.
        let before = replica.clone();
        // A region that is being merged away needs no consistency check.
        replica.check = None;
        let mut stops = Step::Done;
        'caught_up: while replica.applied.index.0 < prepared.index {
            let next = replica.applied.index.next();
            // The local log is sure to have only the entries before `PrepareMerge`, so that one comes with
            // the command.
            let entries = if next.0 == prepared.index {
                vec![prepared.clone()]
            } else {
                self.log
                    .entries(source, next, Index(prepared.index - 1))
                    .map_err(|error| ApplyError::Log(error.to_string()))?
            };
            for entry in entries {
                if work.bytes >= self.bytes_max {
                    stops = Step::NextBatch;
                    break 'caught_up;
                }
                let step = self.step(&mut replica, &entry, Vec::new(), work);
                replica.check = None;
                match step {
                    Ok(step @ (Step::WaitsFor(_) | Step::NextBatch)) => {
                        stops = step;
                        break 'caught_up;
                    }
                    Ok(_) => {}
                    Err(error) => {
                        self.owner(source, work)
                            .replicas
                            .insert(source, Some(before));
                        return Err(error);
                    }
                }
            }
        }
        // The source's worker submits these entries too; they must be skipped then.
        self.owner(source, work)
            .caught_up
            .insert(source, replica.applied.index);
        self.owner(source, work)
            .replicas
            .insert(source, Some(replica));
        Ok(stops)
    }
}
