//! The faults that a server reports about itself, and that PD knows of late or not at all.

use crate::facts::{Facts, ServerFacts};
use crate::finding::Report;
use crate::runbook::Runbook;

/// The number of files or regions that a finding lists.
const LISTED_MAX: usize = 5;

/// Reports a server that responds, but does not serve.
pub(crate) fn readiness(server: &ServerFacts, report: &mut Report) {
    let name = &server.name;
    let unready_runbook = if server.is_store {
        Runbook::StoreDown
    } else {
        Runbook::PdLeader
    };
    match (&server.system, &server.unready) {
        (Err(reason), None) => report.about(name).see(Runbook::TargetDown).error(
            format!("{name} cannot be asked: {reason}"),
            "Start it or read its log, and check that its status port is reachable.",
        ),
        (Ok(_), Some(reason)) if server.is_store => {
            report.about(name).see(Runbook::StoreDown).warn(
                format!("{name} is not ready: {reason}"),
                "Wait for it, and stop no other store until `yadkv ctl store can-stop ID` agrees.",
            )
        }
        (_, Some(reason)) => report.about(name).see(unready_runbook).error(
            format!("{name} does not serve: {reason}"),
            "Erase no directory before you have read \"Disaster recovery\" in the manual.",
        ),
        (Ok(_), None) => {}
    }
    if server.problems.is_unconfirmed {
        report.about(name).see(Runbook::PdLeader).error(
            format!("no store has confirmed {name}, so it issues no timestamps"),
            "Start the stores. If `yadkv pd --recover` has replaced this PD, stop it and use the new one.",
        );
    }
}

pub(crate) fn network(facts: &Facts, report: &mut Report) -> String {
    let responds = |id: &&u64| {
        let name = format!("store {id}");
        facts
            .servers
            .iter()
            .any(|one| one.name == name && one.system.is_ok())
    };
    for ServerFacts { name, problems, .. } in &facts.servers {
        if problems.lacks_pd {
            report.about(name).see(Runbook::StoreDown).error(
                format!("{name} does not reach PD, so it cannot commit transactions"),
                "Check its --pd, and the network between it and PD.",
            );
        }
        // A store that does not respond here either is already reported.
        for id in problems.silent_stores.iter().filter(responds) {
            report.about(name).see(Runbook::StoreDown).warn(
                format!("{name} does not hear from store {id}"),
                "Check the network between the two, and the disk of the second. With TLS, their logs say if one refuses the other's certificate.",
            );
        }
    }
    "the stores reach PD and each other".into()
}

pub(crate) fn data(facts: &Facts, report: &mut Report) -> String {
    for ServerFacts { name, problems, .. } in &facts.servers {
        if !problems.corrupt_files.is_empty() {
            report.about(name).see(Runbook::Damage).error(
                format!("{name} has corrupt files: {}", list(&problems.corrupt_files)),
                "PD replaces their replicas from intact ones, and may need another store for that. Check the disk, and erase no store. Its log says if it must be removed.",
            );
        }
        if !problems.differing_regions.is_empty() {
            report.about(name).see(Runbook::ReplicasDiffer).error(
                format!("{name} has found replicas that differ, in regions {}", list(&problems.differing_regions)),
                "Run `yadkv ctl region check`, and replace the deviating replica with `yadkv ctl region move-peer`.",
            );
        }
    }
    "no store knows of a corrupt file, or of replicas that differ".into()
}

pub(crate) fn clients(facts: &Facts, report: &mut Report) -> String {
    let servers = facts.servers.iter();
    let servers = servers.map(|server| (server.name.clone(), &server.problems.held_back));
    let fronts = facts.cluster.iter().flat_map(|cluster| &cluster.fronts);
    let fronts = fronts.filter(|front| front.serves());
    let fronts = fronts.map(|front| (format!("the front {}", front.url), &front.held_back));
    for (server, sentences) in servers.chain(fronts) {
        for sentence in sentences {
            // A certificate's name must not control the operator's terminal.
            report.warn(
                format!("{server} holds a client back: {sentence}").escape_debug().to_string(),
                "Other clients are served first. If this one is too slow for you, correct it, or give the server more memory or open files.",
            );
        }
    }
    "no server has held a client back in the last minute".into()
}

fn list(items: &[impl ToString]) -> String {
    let listed = Vec::from_iter(items.iter().take(LISTED_MAX).map(ToString::to_string)).join(", ");
    match items.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
