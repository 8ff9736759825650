//! Renders a failed run as a timeline of faults, elections, region changes and client operations
//! that ends with the violation.
//!
//! The report omits individual messages, all but the last [`LEADERS_MAX`] leader changes, and
//! operations that are unrelated to the violation.

use crate::check::linearizable::{self, Verdict, Violation};
use crate::event_log::LoggedEvent;
use crate::fault::Action;
use crate::fault::plan::Plan;
use crate::history::{Kind, Operation, Outcome};
use crate::machine::Machine;
use crate::planted;
use crate::run::{FinishedRun, command};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The number of most recent leader changes shown.
const LEADERS_MAX: usize = 16;
/// The number of most recent region changes shown.
const CHANGES_MAX: usize = 12;
/// The number of operations shown before the first that cannot be linearized.
const BEFORE: usize = 6;
const AFTER: usize = 8;
/// Elections that one machine wins within this many nanoseconds share a line.
const TOGETHER: u64 = 300_000_000;

/// Renders the report of a failed run.
pub fn render(ended: &FinishedRun, failure: &str) -> String {
    let mut text = head(ended);
    let broken = broken(ended);
    let mut lines = faults(ended);
    lines.extend(keep_last(leaders(ended), LEADERS_MAX, "leader changes"));
    lines.extend(keep_last(changes(ended), CHANGES_MAX, "region changes"));
    lines.extend(broken.as_ref().map(operations).unwrap_or_default());
    lines.sort();
    for (at, line) in lines {
        let _ = writeln!(text, "{:>8.3} s  {line}", at as f64 / 1e9);
    }
    let violation = match broken {
        Some(_) => failure.lines().next().unwrap_or_default(),
        None => failure,
    };
    let _ = writeln!(
        text,
        "{:>8.3} s  VIOLATION: {violation}",
        ended.world.now() as f64 / 1e9
    );
    if broken.is_some() {
        let _ = writeln!(text, "The operations marked with ? cannot be linearized.");
    }
    let _ = write!(
        text,
        "Reproduce: {}",
        command(&ended.world.plan.to_string())
    );
    text
}

fn head(ended: &FinishedRun) -> String {
    let world = &ended.world;
    let plan = &world.plan;
    let bug = planted::active().map_or(String::new(), |bug| {
        format!(", injected bug: {}", bug.name())
    });
    let mut text = format!("Seed {}{bug}\n", plan.seed);
    let clients: Vec<String> = plan.clients.iter().map(ToString::to_string).collect();
    let clients = if clients.is_empty() {
        "no clients".to_owned()
    } else {
        format!("clients {}", clients.join(", "))
    };
    let _ = writeln!(
        text,
        "{} PD members, {} stores, {clients}; faults for {:.1} s, from {:.3} s on{}",
        world.pds.len(),
        world.stores.len(),
        plan.safety.as_secs_f64(),
        world.faults_from as f64 / 1e9,
        if plan == &Plan::of(plan.seed) {
            ""
        } else {
            "; part of the seed"
        },
    );
    text
}

type Line = (u64, String);

fn faults(ended: &FinishedRun) -> Vec<Line> {
    let scheduler = ended.world.scheduler.lock();
    let line = |(at, what): &(u64, LoggedEvent)| match what {
        LoggedEvent::Action(cause, action) => Some((*at, format!("{cause:<6} {action}"))),
        LoggedEvent::FollowUp(action @ (Action::PowerLoss(..) | Action::Isolate(..))) => {
            Some((*at, format!("trap   {action}")))
        }
        LoggedEvent::Healed => Some((*at, "all faults end".to_owned())),
        LoggedEvent::Started(machine) if *at > ended.world.faults_from => {
            Some((*at, format!("       {machine} starts")))
        }
        _ => None,
    };
    scheduler.event_log.iter().filter_map(line).collect()
}

/// Lists the elections since the start of the fault phase, grouped by machine.
fn leaders(ended: &FinishedRun) -> Vec<Line> {
    let mut joined: Vec<(u64, Machine, Vec<String>)> = Vec::new();
    for (at, what) in &ended.world.scheduler.lock().event_log {
        let LoggedEvent::Elected {
            region,
            term,
            machine: leader,
        } = what
        else {
            continue;
        };
        if *at < ended.world.faults_from {
            continue;
        }
        let led = match region {
            0 => format!("PD (term {term})"),
            region => format!("region {region} (term {term})"),
        };
        let fits = |(since, machine, _): &&mut (u64, Machine, Vec<String>)| {
            machine == leader && *at - *since < TOGETHER
        };
        match joined.iter_mut().rev().find(fits) {
            Some((.., regions)) => regions.push(led),
            None => joined.push((*at, *leader, vec![led])),
        }
    }
    let line = |(at, machine, led): (u64, Machine, Vec<String>)| {
        (at, format!("       {machine} leads {}", led.join(", ")))
    };
    joined.into_iter().map(line).collect()
}

/// Lists each region change once.
fn changes(ended: &FinishedRun) -> Vec<Line> {
    let mut known = BTreeSet::new();
    let mut lines = Vec::new();
    for (at, what) in &ended.world.scheduler.lock().event_log {
        match what {
            LoggedEvent::Ready(led) => {
                let line = |(store, regions): (&usize, &Vec<String>)| {
                    (
                        *at,
                        format!("       store{store} leads {}", regions.join(", ")),
                    )
                };
                lines.extend(led.iter().map(line));
            }
            LoggedEvent::Changed { epoch, description }
                if known.insert((*epoch, description.clone())) =>
            {
                lines.push((*at, format!("       {description}")));
            }
            _ => {}
        }
    }
    lines
}

/// Keeps the last `most` lines and adds a count of the omitted ones.
fn keep_last(mut lines: Vec<Line>, most: usize, what: &str) -> Vec<Line> {
    let over = lines.len().saturating_sub(most);
    let dropped = lines.drain(..over).next_back();
    if let Some((at, _)) = dropped {
        lines.insert(0, (at, format!("       ({over} {what} omitted)")));
    }
    lines
}

/// Returns the non-linearizable key, if that is the failure.
fn broken(ended: &FinishedRun) -> Option<Violation> {
    ended
        .failure
        .as_ref()
        .filter(|failure| failure.contains("not linearizable"))?;
    match linearizable::check(&ended.world.history.lock().operations) {
        Verdict::Violated(broken) => Some(broken),
        _ => None,
    }
}

/// Lists the operations around the first that cannot be linearized, and the write whose value it
/// read.
fn operations(broken: &Violation) -> Vec<Line> {
    let first = broken.first();
    let near = first.saturating_sub(BEFORE)..first + AFTER;
    let found = broken.operations.get(first).and_then(|(_, one)| found(one));
    let mut lines = Vec::new();
    for (number, (placed, operation)) in broken.operations.iter().enumerate() {
        let wrote = found.is_some_and(|found| writes(operation, found));
        if near.contains(&number) || wrote {
            let fits = *placed || operation.outcome == Outcome::Unknown;
            let mark = if fits { ' ' } else { '?' };
            lines.push((operation.started, format!("     {mark} {operation}")));
        }
    }
    lines
}

fn found(operation: &Operation) -> Option<&[u8]> {
    match &operation.outcome {
        Outcome::Value(found) | Outcome::Swapped(_, found) => found.as_deref(),
        _ => None,
    }
}

fn writes(operation: &Operation, value: &[u8]) -> bool {
    match &operation.kind {
        Kind::Put(new, _) | Kind::Swap(_, Some(new)) => new == value,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_last_lines_and_counts_the_rest() {
        let lines = |count: u64| (0..count).map(|at| (at, format!("line {at}"))).collect();
        assert_eq!(keep_last(lines(3), 3, "lines"), lines(3));
        let thin = keep_last(lines(5), 2, "lines");
        assert_eq!(thin.len(), 3);
        assert_eq!(thin[0], (2, "       (3 lines omitted)".to_owned()));
        assert_eq!(
            thin[1..],
            [(3, "line 3".to_owned()), (4, "line 4".to_owned())]
        );
    }
}
