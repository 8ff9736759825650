//! Checks that pruning has removed only what no rule keeps.

use super::destination::{Destination, Listed};
use super::model::{Life, slack};
use std::collections::BTreeMap;
use yadkv_proto::backuppb::Backup;
use yadkv_proto::job::{first_ts, physical_ms};

/// The state before a step, and the retention times that were in force during it.
pub(super) struct Retention {
    backups: Vec<Backup>,
    listed: BTreeMap<u32, Vec<Listed>>,
    /// The shortest retention time that each schedule has had. A schedule that did not exist throughout has none.
    pub(super) schedules: BTreeMap<String, u64>,
    /// The shortest retention time of a schedule that existed at any time.
    pub(super) own_pruning: BTreeMap<String, u64>,
    /// The retention time of the operator's own pruning.
    pub(super) manual_keep_ms: Option<u64>,
    /// True if the step itself has damaged an object.
    pub(super) has_new_damage: bool,
}

impl Retention {
    pub(super) fn new(destination: &Destination, schedules: &BTreeMap<String, u64>) -> Self {
        Self {
            backups: destination.backups(),
            listed: destination.listed(),
            schedules: schedules.clone(),
            own_pruning: schedules.clone(),
            manual_keep_ms: None,
            has_new_damage: false,
        }
    }

    /// Returns the time for which the rules keep a backup.
    fn keep_ms(&self, backup: &Backup) -> u64 {
        let promised = self.schedules.get(&backup.schedule).copied().unwrap_or(0);
        let manual = self
            .manual_keep_ms
            .map_or(u64::MAX, |keep_ms| keep_ms.max(promised));
        manual.min(
            self.own_pruning
                .get(&backup.schedule)
                .copied()
                .unwrap_or(u64::MAX),
        )
    }

    /// Returns the number of backups that have been removed.
    pub(super) fn check(
        &self,
        destination: &Destination,
        lives: &BTreeMap<u32, Life>,
        now: u64,
    ) -> Result<u32, String> {
        let remaining = destination.backups();
        let listed = destination.listed();
        let is_removed = |backup: &&Backup| remaining.iter().all(|one| one.id != backup.id);
        let removed = Vec::from_iter(self.backups.iter().filter(is_removed));
        for backup in &removed {
            let keep_ms = self.keep_ms(backup);
            let is_kept = |since: u64| physical_ms((now + slack()).saturating_sub(since)) < keep_ms;
            let violation =
                |rule| format!("backup {} was pruned although {rule} keeps it", backup.id);
            if is_kept(backup.end_ts().max(first_ts(backup.undeleted_ms))) {
                return Err(violation(format!("a retention time of {keep_ms} ms")));
            }
            for (id, times) in &self.listed {
                let own = times
                    .iter()
                    .filter(|one| one.backup_id == backup.id && one.is_intact);
                let Some(own) = own.map(|one| one.to).max() else {
                    continue;
                };
                if !lives[id].deleted_ts.is_none_or(is_kept) {
                    continue;
                }
                let others = listed.get(id).into_iter().flatten();
                let later = Vec::from_iter(others.filter(|one| one.to >= own));
                if later.is_empty() {
                    return Err(violation(format!("the newest time of keyspace {id}")));
                }
                if !self.has_new_damage && later.iter().all(|one| !one.is_intact) {
                    return Err(violation(format!(
                        "the newest intact time of keyspace {id}"
                    )));
                }
            }
        }
        Ok(removed.len() as u32)
    }
}
