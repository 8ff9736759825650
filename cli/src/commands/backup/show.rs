//! Prints backups, windows, jobs and schedules, as tables or as JSON.

use crate::commands::job::{self, printable};
use crate::error::CliResult;
use crate::output::print_line;
use crate::table::{self, columns, text};
use anyhow::bail;
use serde_json::{Value, json};
use yadkv_backup::repository::clock::Clock;
use yadkv_proto::backuppb::{Backup, Selection, Window};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::GetJobsResponse;

/// A table's column: its header, and the JSON field that it shows in some format.
type Column = (&'static str, &'static str, fn(&Value) -> String);

fn bytes(value: &Value) -> String {
    table::bytes(value.as_u64())
}

fn duration(value: &Value) -> String {
    table::duration(value.as_f64())
}

fn date_time(value: &Value) -> String {
    table::date_time(value.as_u64())
}

fn print(rows: &[Value], table: &[Column], json: bool) -> CliResult {
    if json {
        return rows.iter().try_for_each(print_line);
    }
    let headers: Vec<_> = table.iter().map(|(header, ..)| *header).collect();
    let cells = |row: &Value| {
        table
            .iter()
            .map(|(_, field, show)| printable(&show(&row[field])))
            .collect()
    };
    columns(&headers, &rows.iter().map(cells).collect::<Vec<_>>())
        .iter()
        .try_for_each(print_line)
}

fn yes_or_no(value: &Value) -> String {
    if *value == true { "yes" } else { "no" }.into()
}

fn selection(selection: Option<&Selection>) -> Value {
    let selection = selection.filter(|selection| !selection.is_all());
    selection.map_or(
        Value::Null,
        |only| json!({ "keyspaces": only.keyspaces, "v1": only.v1 }),
    )
}

fn key_spaces(selection: &Value) -> String {
    let Some(keyspaces) = selection["keyspaces"].as_array() else {
        return "all".into();
    };
    let v1 = (selection["v1"] == true).then(|| "API V1".to_owned());
    keyspaces
        .iter()
        .map(text)
        .chain(v1)
        .collect::<Vec<_>>()
        .join(", ")
}

fn state(backup: &Backup, is_removed: bool) -> &'static str {
    if is_removed {
        "removed"
    } else if !backup.complete {
        "incomplete"
    } else if backup.damaged {
        "damaged"
    } else if backup.omitted.is_some() && !backup.continuous {
        "partial"
    } else {
        "complete"
    }
}

pub(super) fn backups(backups: &[Backup], are_removed: bool, json: bool) -> CliResult {
    let clock = Clock::of(backups);
    let rows = backups.iter().map(|backup| {
        json!({
            "id": backup.id,
            "state": state(backup, are_removed),
            "taken_at": clock.wall_ms(Ts(backup.ts)) / 1000,
            "ts": backup.ts,
            "kind": backup.kind_name(),
            "parent": (backup.parent != 0).then_some(backup.parent),
            "selection": selection(backup.selection.as_ref()),
            "omitted": selection(backup.omitted.as_ref()),
            "schedule": (!backup.schedule.is_empty()).then_some(&backup.schedule),
            "rows": backup.rows,
            "bytes": backup.bytes,
            "stored_bytes": backup.stored_bytes,
            "encrypted": backup.encrypted,
        })
    });
    let table: [Column; 10] = [
        ("ID", "id", text),
        ("TAKEN", "taken_at", date_time),
        ("KIND", "kind", text),
        ("STATE", "state", text),
        ("KEY SPACES", "selection", key_spaces),
        ("KEYS", "rows", text),
        ("SIZE", "bytes", bytes),
        ("STORED", "stored_bytes", bytes),
        ("ENCRYPTED", "encrypted", yes_or_no),
        ("SCHEDULE", "schedule", text),
    ];
    let rows = Vec::from_iter(rows);
    print(&rows, &table, json)?;
    for row in rows.iter().filter(|row| !json && !row["omitted"].is_null()) {
        let (id, names) = (&row["id"], printable(&key_spaces(&row["omitted"])));
        print_line(format_args!(
            "backup {id} leaves out these fenced key spaces: {names}"
        ))?;
    }
    Ok(())
}

pub(super) fn windows(windows: &[Window], json: bool) -> CliResult {
    let rows = windows.iter().map(|window| {
        json!({
            "state": if window.gap { "gap" } else { "restorable" },
            "from": window.from_ms / 1000,
            "to": window.to_ms / 1000,
            "seconds": window.to_ms.saturating_sub(window.from_ms) as f64 / 1000.0,
            "from_ts": window.from_ts,
            "to_ts": window.to_ts,
            "selection": selection(window.selection.as_ref()),
        })
    });
    let table: [Column; 5] = [
        ("WINDOW", "state", text),
        ("FROM", "from", date_time),
        ("TO", "to", date_time),
        ("LENGTH", "seconds", duration),
        ("KEY SPACES", "selection", key_spaces),
    ];
    print(&rows.collect::<Vec<_>>(), &table, json)
}

pub(super) fn jobs(mut response: GetJobsResponse, only: Option<u64>, json: bool) -> CliResult {
    if let Some(id) = only {
        response.jobs.retain(|job| job.id == id);
        if response.jobs.is_empty() {
            bail!("there is no job {id}: PD keeps the 100 most recent ones");
        }
    }
    let rows = response.jobs.iter().map(|job| {
        let mut row = job::to_json(job, response.now_ms);
        if !json && row["dry_run"] == true {
            row["kind"] = format!("{} (dry run)", job.kind_name()).into();
        }
        row
    });
    let table: [Column; 9] = [
        ("ID", "id", text),
        ("KIND", "kind", text),
        ("STATE", "state", text),
        ("STARTED", "created_at", date_time),
        ("TIME", "seconds", duration),
        ("DONE", "bytes", bytes),
        ("OF", "total_bytes", bytes),
        ("FENCED", "fenced", yes_or_no),
        ("DESTINATION", "destination", text),
    ];
    print(&rows.collect::<Vec<_>>(), &table, json)?;
    for job in response.jobs.iter().filter(|_| !json) {
        let notes = job.notes.iter().filter(|_| only.is_some());
        for line in notes.chain((!job.error.is_empty()).then_some(&job.error)) {
            print_line(format_args!("job {}: {}", job.id, printable(line)))?;
        }
    }
    Ok(())
}

pub(super) fn schedules(response: &GetJobsResponse, json: bool) -> CliResult {
    let seconds = |ms: u64| (ms != 0).then_some(ms / 1000);
    let rows = response.schedules.iter().map(|schedule| {
        let backup = schedule.backup.clone().unwrap_or_default();
        json!({
            "name": schedule.name,
            "destination": schedule.destination,
            "selection": selection(backup.selection.as_ref()),
            "full_every_s": seconds(if backup.incremental { backup.full_every_ms } else { schedule.every_ms }),
            "incremental_every_s": seconds(schedule.every_ms).filter(|_| backup.incremental),
            "continuous": backup.continuous,
            "restorable_at": seconds(schedule.restorable_ms),
            "keep_s": seconds(backup.keep_ms),
            "last_backup_at": seconds(schedule.last_backup_ms),
            "next_backup_at": seconds(schedule.next_ms),
            "failed_job": (schedule.failed_job != 0).then_some(schedule.failed_job),
            "overdue": schedule.is_overdue(response.now_ms),
        })
    });
    let table: [Column; 10] = [
        ("NAME", "name", text),
        ("DESTINATION", "destination", text),
        ("KEY SPACES", "selection", key_spaces),
        ("FULL EVERY", "full_every_s", duration),
        ("INCREMENTAL EVERY", "incremental_every_s", duration),
        ("CONTINUOUS", "continuous", yes_or_no),
        ("KEEP", "keep_s", duration),
        ("LAST", "last_backup_at", date_time),
        ("NEXT", "next_backup_at", date_time),
        ("OVERDUE", "overdue", yes_or_no),
    ];
    print(&rows.collect::<Vec<_>>(), &table, json)?;
    for schedule in response
        .schedules
        .iter()
        .filter(|one| !json && one.failed_job != 0)
    {
        let (name, id) = (&schedule.name, schedule.failed_job);
        print_line(format_args!(
            "the last backup of {name} has failed: see `yadkv backup status {id}`"
        ))?;
    }
    Ok(())
}
