//! Checks the backups, and the key ranges that jobs have fenced.

use crate::finding::Report;
use crate::runbook::Runbook;
use yadkv_admin_api::backup::BackupStatus;
use yadkv_admin_api::units::duration;

pub(crate) const BACKUP_AGE_S_MAX: u64 = 7 * 24 * 3600;

pub(crate) fn check(backup: &BackupStatus, report: &mut Report) -> String {
    const STATUS: &str = "See `yadkv backup status`.";
    let seconds = |seconds: Option<u64>| duration(seconds.unwrap_or(0) as f64);
    let age = format!("the newest backup is {} old", seconds(backup.age_s));
    match backup.age_s {
        _ if backup.overdue => report
            .see(Runbook::BackupOverdue)
            .error("a scheduled backup is overdue".into(), STATUS),
        None => report.warn(
            "there is no backup".into(),
            "Add one with `yadkv backup schedule`. Replication does not undo a wrong write.",
        ),
        Some(BACKUP_AGE_S_MAX..) => report.warn(
            age.clone(),
            "Take them regularly with `yadkv backup schedule`.",
        ),
        Some(_) => {}
    }
    for schedule in &backup.failing_schedules {
        report
            .see(Runbook::BackupFailed)
            .error(schedule.describe(), STATUS);
    }
    if backup.omitted_key_spaces.is_some() {
        report.see(Runbook::BackupPartial).warn(
            "the newest backup leaves out a fenced keyspace".into(),
            "`yadkv backup list` names it. Take another backup once its restore, import or migration has ended.",
        );
    }
    if backup.lagging {
        report.see(Runbook::BackupStalled).error(
            format!("a continuous backup is {} behind", seconds(backup.lag_s)),
            STATUS,
        );
    }
    if backup.recent_gaps > 0 {
        report.see(Runbook::BackupGap).warn(
            "a continuous backup has a new gap".into(),
            "See `yadkv backup list --windows`.",
        );
    }
    for id in &backup.stalled_jobs {
        report
            .see(Runbook::RangeFenced)
            .error(format!("job {id} has left a key range fenced"), STATUS);
    }
    for fence in &backup.fences {
        match fence.job {
            Some(id) if backup.stalled_jobs.contains(&id) => {}
            Some(_) => report.see(Runbook::RangeFenced).warn(
                fence.describe(),
                "Clients and backups wait for these keys. Wait for the job, or run `yadkv backup cancel ID`.",
            ),
            None => report.see(Runbook::RangeFenced).error(
                fence.describe(),
                "They may be half restored. Restore them again with --replace, or open them as they are with `yadkv ctl unfence`.",
            ),
        }
    }
    age
}
