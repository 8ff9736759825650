//! Records the choice of a restore in its job, so that every attempt and every successor loads the same data.
//!
//! A job has a list of points, each with a backup, a timestamp and some key spaces. It also has one backup and one
//! timestamp, which alone stand for all selected key spaces that this backup has then. A choice that fits that form works
//! without the list, and therefore with any number of keyspaces. The stored jobs of 0.3 have only that form.

use super::choose::Wanted;
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::repository::inventory::{Inventory, KeySpace};
use prost::Message;
use std::collections::BTreeMap;
use yadkv_proto::backuppb::{Job, RestorePoint, RestoreSpec};
use yadkv_proto::ts::Ts;

/// The size of the list that leaves room for the notes in a job's record.
const POINTS_BYTES_MAX: usize = 32 << 10;

/// Groups the key spaces that have the same timestamp and backup, oldest first.
pub(super) fn group(wanted: &[Wanted]) -> Vec<RestorePoint> {
    let mut points = BTreeMap::new();
    for one in wanted {
        let point = points
            .entry((one.ts, one.backup_id))
            .or_insert_with(|| RestorePoint {
                backup_id: one.backup_id,
                ts: one.ts.0,
                ..RestorePoint::default()
            });
        let selection = point.selection.get_or_insert_default();
        match one.key_space {
            KeySpace::V1 => selection.v1 = true,
            KeySpace::Keyspace(id) => {
                selection.keyspaces.push(one.name.clone());
                point.keyspace_ids.push(id);
            }
        }
    }
    points.into_values().collect()
}

/// Records the key spaces, which must name their backups. `main_backup` is the one whose settings are restored.
pub(super) fn record(
    claim: &Claim,
    spec: &RestoreSpec,
    inventory: &Inventory,
    wanted: &[Wanted],
    main_backup: u64,
) -> Result<()> {
    let mut points = group(wanted);
    let oldest_ts = points.first().map_or(Ts::ZERO, |point| Ts(point.ts));
    let fits = points.iter().map(Message::encoded_len).sum::<usize>() <= POINTS_BYTES_MAX;
    if !fits {
        // Without the list, a successor derives the choice from one backup and one timestamp. That
        // must give the same key spaces.
        let implied = implied(spec, inventory, main_backup, oldest_ts);
        if implied.len() != wanted.len() || !wanted.iter().all(|one| implied.contains(one)) {
            return Err(Error::Refused(
                "the keyspaces come from different times or backups, and there are too many of them for one job: \
                 restore them in groups with --keyspace, or pass --at or --backup"
                    .into(),
            ));
        }
        points.clear();
    }
    claim.update(|job| {
        job.backup_id = main_backup;
        job.read_ts = oldest_ts.0;
        job.points = points;
    });
    Ok(())
}

/// Returns the recorded choice, if there is one.
pub(super) fn recorded(
    job: &Job,
    spec: &RestoreSpec,
    inventory: &Inventory,
) -> Option<Vec<Wanted>> {
    if job.read_ts == 0 {
        return None;
    }
    if job.points.is_empty() {
        return Some(implied(spec, inventory, job.backup_id, Ts(job.read_ts)));
    }
    let mut wanted = Vec::new();
    for point in &job.points {
        let selection = point.selection.clone().unwrap_or_default();
        let ids = point.keyspace_ids.iter().copied().map(KeySpace::Keyspace);
        let v1 = selection.v1.then_some((KeySpace::V1, String::new()));
        for (key_space, name) in ids.zip(selection.keyspaces).chain(v1) {
            wanted.push(Wanted {
                key_space,
                name,
                ts: Ts(point.ts),
                backup_id: point.backup_id,
            });
        }
    }
    Some(wanted)
}

/// Returns what a job without a list restores from a backup at a timestamp.
fn implied(spec: &RestoreSpec, inventory: &Inventory, backup_id: u64, ts: Ts) -> Vec<Wanted> {
    let selection = spec.selection.clone().unwrap_or_default();
    let mut entries = inventory.entries.iter();
    let entry = entries.find(|entry| entry.backup.id == backup_id && entry.metadata.is_ok());
    let Some((entry, Ok(metadata))) = entry.map(|entry| (entry, &entry.metadata)) else {
        return Vec::new();
    };
    let keyspaces = metadata.keyspaces.iter();
    let keyspaces = keyspaces.map(|one| (KeySpace::Keyspace(one.id), one.name.clone()));
    let mut wanted = Vec::new();
    for (key_space, name) in keyspaces.chain([(KeySpace::V1, String::new())]) {
        let is_selected = match key_space {
            _ if selection.is_all() => true,
            KeySpace::V1 => selection.v1,
            KeySpace::Keyspace(_) => selection.keyspaces.contains(&name),
        };
        let times = entry.times.get(&key_space);
        if is_selected && times.is_some_and(|times| times.around(ts).is_some()) {
            wanted.push(Wanted {
                key_space,
                name,
                ts,
                backup_id,
            });
        }
    }
    wanted
}
