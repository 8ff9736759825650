//! The table and the JSON of a run's results.

use crate::table::{Output, columns, duration};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use yadkv_verify::tally::{Tally, Verdict, Workload};

pub(super) fn report(tallies: &BTreeMap<Workload, Tally>) -> Output {
    let names = [
        "WORKLOAD",
        "CHECKS",
        "SUCCEEDED",
        "CONFLICTS",
        "FAILED",
        "UNKNOWN",
        "LONGEST STALL",
        "RESULT",
    ];
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    let mut notes = Vec::new();
    for (workload, tally) in tallies {
        rows.push(cells(*workload, tally));
        objects.push(to_json(*workload, tally));
        for (what, note) in [
            ("last error", &tally.last_error),
            ("not checked", &tally.unchecked),
            ("violation", &tally.violation),
        ] {
            if let Some(note) = note {
                notes.push(format!("{}, {what}: {note}", workload.name()));
            }
        }
    }
    let mut lines = columns(&names, &rows);
    lines.extend(notes);
    Output::both(objects, lines)
}

fn result(tally: &Tally) -> &'static str {
    match tally.verdict() {
        Verdict::Kept => "kept",
        Verdict::Inconclusive => "inconclusive",
        Verdict::Violated => "violated",
    }
}

fn cells(workload: Workload, tally: &Tally) -> Vec<String> {
    vec![
        workload.name().into(),
        workload.guarantees().into(),
        tally.succeeded.to_string(),
        tally.conflicts.to_string(),
        tally.failed.to_string(),
        tally.unknown.to_string(),
        duration(tally.stall.as_secs_f64()),
        result(tally).into(),
    ]
}

fn to_json(workload: Workload, tally: &Tally) -> Value {
    json!({
        "workload": workload.name(),
        "result": result(tally),
        "succeeded": tally.succeeded,
        "conflicts": tally.conflicts,
        "failed": tally.failed,
        "unknown": tally.unknown,
        "longest_stall_s": tally.stall.as_secs_f64(),
        "last_error": tally.last_error,
        "unchecked": tally.unchecked,
        "violation": tally.violation,
    })
}
