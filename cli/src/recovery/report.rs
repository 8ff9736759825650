//! Prints a recovery plan: its ranges, and then a summary. With `--json` it is one object.

use super::keys::UserKeys;
use crate::error::CliResult;
use crate::table::{Output, date_time};
use anyhow::anyhow;
use serde_json::{Value, json};
use std::time::SystemTime;
use yadkv_proto::recoverypb::{NewRegion, Outcome};
use yadkv_recovery::{Error, Report};

/// The error between the clocks of the stores and of this machine that is still plausible.
const SKEW_MS_MAX: u64 = 60_000;
const WARNING: &str = "Transactions that touch these ranges may be partial, and writes that were reported as failed may appear.";

/// Unwraps a recovery's result. A plan that lacks its confirmation is printed first.
pub(crate) fn checked<T>(result: yadkv_recovery::Result<T>, json: bool) -> CliResult<T> {
    if let Err(Error::Unconfirmed(report, _)) = &result {
        output(report, false).print(json)?;
    }
    result.map_err(|error| anyhow!("{error}"))
}

pub(crate) fn output(report: &Report, is_applied: bool) -> Output {
    let (plan, metadata) = (&report.plan, report.metadata.for_backup());
    let cluster = report.metadata.cluster.clone().unwrap_or_default();
    let (mut ranges, mut lines) = (Vec::new(), Vec::new());
    let rebuilt = plan.regions.iter().map(|new| (new, true));
    for (new, is_rebuilt) in rebuilt.chain(report.corrupt.iter().map(|kept| (kept, false))) {
        let (keys, key_lines) = UserKeys::describe(&metadata, &new.range());
        let applied_ms = safe_until_ms(new);
        let backup_is_newer =
            new.outcome() != Outcome::Complete && cluster.last_backup_ms > applied_ms;
        if !keys.is_empty() {
            lines.push(headline(new));
            lines.extend(key_lines);
            if backup_is_newer {
                lines.push(backup_advice(new, cluster.last_backup_ms));
            }
        }
        ranges.push(json!({
            "outcome": new.outcome().as_str_name().to_lowercase(),
            "store_id": new.store_id(),
            "applied_ms": applied_ms,
            "corrupt": new.corrupt,
            "rebuilt": is_rebuilt,
            "newer_corrupt_store_id": (new.newer_corrupt_store != 0).then_some(new.newer_corrupt_store),
            "diverged_store_id": (new.diverged_store != 0).then_some(new.diverged_store),
            "backup_is_newer": backup_is_newer,
            "keys": keys,
        }));
    }
    let keyspaces: Vec<_> = metadata.keyspaces.iter().map(|one| &one.name).collect();
    let mut pd = Value::Null;
    if plan.generation != 0 {
        let (rules, settings) = (metadata.rules.len(), metadata.settings.len());
        lines.push(format!("PD of cluster {}, generation {}: keyspaces {keyspaces:?}, {rules} rules and {settings} settings.", cluster.cluster_id, plan.generation));
        lines.push(format!(
            "They come from the stores' copy, which may lack PD's last changes. Timestamps start at {} or later, and ids at {}.",
            time(cluster.tso_bound_ms),
            cluster.id_bound
        ));
        pd = json!({
            "cluster_id": cluster.cluster_id,
            "generation": plan.generation,
            "keyspaces": keyspaces,
            "first_timestamp_ms": cluster.tso_bound_ms,
            "first_id": cluster.id_bound,
        });
    }
    lines.extend(summary(report, is_applied));
    let row = json!({
        "plan_id": report.id(),
        "applied": is_applied,
        "resumed": report.is_resumed,
        "lost_stores": plan.lost_stores,
        "ranges": ranges,
        "pd": pd,
    });
    Output::both(vec![row], lines)
}

/// Formats Unix milliseconds, rounded down to the second.
pub(crate) fn time(ms: u64) -> String {
    date_time(ms / 1000)
}

/// Returns the time before which no write is lost, or 0 if there is none.
fn safe_until_ms(new: &NewRegion) -> u64 {
    let now_ms = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |time| time.as_millis() as u64);
    // A region's clock never goes back. One that a wrong clock has moved ahead says nothing about its last write.
    if new.applied_ms > now_ms + SKEW_MS_MAX {
        return 0;
    }
    new.applied_ms
}

fn headline(new: &NewRegion) -> String {
    let mut survives = format!("Survives on store {}", new.store_id());
    if new.is_distrusted {
        survives += ", which is frozen";
    }
    let mut text = match (new.outcome(), safe_until_ms(new)) {
        (Outcome::Empty, _) => {
            "No replica survives on a running store; the range would start empty".into()
        }
        _ if new.corrupt => {
            format!("{survives}, but the replica has a corrupt file; any write may be lost")
        }
        (Outcome::Complete, _) => format!("{survives} with all its writes"),
        (Outcome::MayLoseWrites, 0) => {
            format!("{survives}, but its age is unknown; any write may be lost")
        }
        (Outcome::MayLoseWrites, ms) => {
            format!(
                "{survives}; writes since {} may be lost, by the stores' clocks",
                time(ms)
            )
        }
    };
    if new.newer_corrupt_store != 0 && new.outcome() != Outcome::Complete {
        text += &format!(
            "; the recovery deletes a newer replica with a corrupt file, so first run `yadkv store dump` on store {}",
            new.newer_corrupt_store
        );
    }
    if new.diverged_store != 0 {
        text += &format!(
            "; the recovery deletes an old copy that has served clients and may have other writes, so first run `yadkv store dump` on store {}",
            new.diverged_store
        );
    }
    text + ":"
}

/// Mentions the newest backup. It may be of other keyspaces, and the survivor may have any number of later writes.
fn backup_advice(new: &NewRegion, backup_ms: u64) -> String {
    let backup = format!("  If the backup of {} covers these keys,", time(backup_ms));
    if new.outcome() == Outcome::Empty {
        format!("{backup} restore them from it afterwards.")
    } else {
        format!(
            "{backup} either copy may have writes that the other lacks: restore it into another keyspace, and compare."
        )
    }
}

fn summary(report: &Report, is_applied: bool) -> Vec<String> {
    let (id, plan, losses) = (report.id(), &report.plan, report.losses().count());
    let mut lines = match losses {
        0 => vec![
            "No range depends on a lost store or a salvaged log, so no acknowledged write is lost.".into(),
            "A corrupt file counts only once it has been read, so keep all directories until the replicas are replaced.".into(),
        ],
        _ => vec![
            format!("Regions that may have lost writes: {losses}. Other keys are affected only through transactions."),
            WARNING.into(),
        ],
    };
    if !report.corrupt.is_empty() {
        lines.push("A lost store may have the only intact replica of a range with corrupt files. Do not erase it: start it again, or save its data with `yadkv store dump`.".into());
    }
    let accept = if report.has_empty_ranges() {
        " --accept-empty"
    } else {
        ""
    };
    let changes_stores = !plan.regions.is_empty() || !plan.retirements.is_empty();
    lines.push(if is_applied {
        "The recovery is complete. PD adds the missing replicas once there are enough stores.".into()
    } else if report.is_resumed {
        format!("This recovery is unfinished. Finish it with --apply {id}{accept}")
    } else if plan.generation != 0 && losses == 0 {
        "Nothing was changed.".into()
    } else if changes_stores && plan.lost_stores.is_empty() {
        format!("Nothing was changed. To replace the replicas of the frozen stores, recover with --apply {id}{accept}")
    } else if plan.generation != 0 || changes_stores {
        format!("Nothing was changed. Make sure that the lost stores are switched off, and recover with --apply {id}{accept}")
    } else if losses > 0 {
        "Nothing was changed. A recovery cannot repair corrupt files.".into()
    } else {
        "Nothing was changed, and no recovery is needed. `yadkv ctl store remove ID` replaces a lost store's replicas.".into()
    });
    lines
}
