//! Prints a recovery plan: its ranges, and then a summary. With `--json` it is one object.

use super::keys::UserKeys;
use crate::error::{CliError, CliResult};
use crate::table::{Output, date_time};
use serde_json::{Value, json};
use yadkv_proto::recoverypb::{NewRegion, Outcome};
use yadkv_recovery::{Error, Report};

const WARNING: &str = "Transactions that touch these ranges may be partial, and writes that were reported as failed may appear.";

/// Unwraps a recovery's result. A plan that lacks its confirmation is printed first.
pub(crate) fn checked<T>(result: yadkv_recovery::Result<T>, json: bool) -> CliResult<T> {
    if let Err(Error::Unconfirmed(report, _)) = &result {
        output(report, false).print(json)?;
    }
    result.map_err(|error| CliError(error.to_string()))
}

pub(crate) fn output(report: &Report, is_applied: bool) -> Output {
    let (plan, metadata) = (&report.plan, report.metadata.for_backup());
    let cluster = report.metadata.cluster.clone().unwrap_or_default();
    let (mut ranges, mut lines) = (Vec::new(), Vec::new());
    for new in &plan.regions {
        let (keys, key_lines) = UserKeys::describe(&metadata, &new.range());
        let backup_is_newer =
            new.outcome() != Outcome::Complete && cluster.last_backup_ms > new.applied_ms;
        if !keys.is_empty() {
            lines.push(headline(new, backup_is_newer));
            lines.extend(key_lines);
        }
        ranges.push(json!({
            "outcome": new.outcome().as_str_name().to_lowercase(),
            "store_id": new.store_id(),
            "applied_ms": new.applied_ms,
            "corrupt": new.corrupt,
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
            "Timestamps continue from {}, and ids from {}.",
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

fn headline(new: &NewRegion, backup_is_newer: bool) -> String {
    let survives = format!("Survives on store {}", new.store_id());
    let outcome = match (new.outcome(), new.applied_ms) {
        (Outcome::Complete, _) => format!("{survives} with all its writes"),
        (Outcome::MayLoseWrites, 0) => {
            format!("{survives}, which knows of no committed write; any write may be lost")
        }
        (Outcome::MayLoseWrites, ms) => {
            format!("{survives}; writes since {} may be lost", time(ms))
        }
        (Outcome::Empty, _) => "No replica survives; all data is lost".into(),
    };
    let corrupt = if new.corrupt {
        "; the replica has a corrupt file"
    } else {
        ""
    };
    let backup = if backup_is_newer {
        "; the newest backup is more recent"
    } else {
        ""
    };
    format!("{outcome}{corrupt}{backup}:")
}

fn summary(report: &Report, is_applied: bool) -> Vec<String> {
    let (id, plan, losses) = (report.id(), &report.plan, report.losses().count());
    let mut lines = match losses {
        0 => vec![
            "No range depends on a lost store or a salvaged log, so no acknowledged write is lost."
                .into(),
        ],
        _ => vec![
            format!("Regions that may have lost writes: {losses}. All other keys are intact."),
            WARNING.into(),
        ],
    };
    let accept = if report.has_empty_ranges() {
        " --accept-empty"
    } else {
        ""
    };
    lines.push(match is_applied {
        true => "The recovery is complete. PD adds the missing replicas once there are enough stores.".into(),
        false if report.is_resumed => format!("This recovery is unfinished. Finish it with --apply {id}{accept}"),
        false if plan.generation != 0 && losses == 0 => "Nothing was changed.".into(),
        false if plan.regions.is_empty() && plan.retirements.is_empty() => {
            "Nothing was changed, and no recovery is needed. `yadkv ctl store remove ID` replaces a lost store's replicas.".into()
        }
        false => format!("Nothing was changed. Make sure that the lost stores are switched off, and recover with --apply {id}{accept}"),
    });
    lines
}
