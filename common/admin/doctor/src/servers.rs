//! Checks that the servers respond, and checks their versions, clocks, disks and limits.

use crate::facts::{ClusterFacts, Facts, FailedRequest, ServerFacts};
use crate::finding::Report;
use crate::problems;
use crate::runbook::Runbook;
use bytesize::ByteSize;
use std::collections::BTreeMap;
use yadkv_admin_api::server::System;
use yadkv_admin_api::store::StoreState;
use yadkv_admin_api::units::duration;

/// The clock error from which raw TTLs visibly expire early or late.
const SKEW_MS_MAX: i64 = 500;
/// The limit on open files below which a store runs out with a few hundred clients.
const OPEN_FILES_MIN: u64 = 4096;
const STALLED: &str =
    "Check the device and the kernel log, and replace the store if it has failed.";

/// Returns the servers that have described their system.
fn systems(facts: &Facts) -> impl Iterator<Item = (&ServerFacts, &System)> {
    let servers = facts.servers.iter();
    servers.filter_map(|one| Some((one, one.system.as_ref().ok()?)))
}

pub(crate) fn responses(facts: &Facts, report: &mut Report) -> String {
    if let Err(reason) = &facts.cluster {
        report.see(Runbook::PdLeader).error(
            format!("the cluster's state is unavailable: {reason}"),
            "Unless another finding names the cause, start a majority of PD's members, and check the network between them.",
        );
    }
    if let Ok(cluster) = &facts.cluster {
        failed_requests("PD's leader", &cluster.failed, report);
    }
    for one in &facts.servers {
        problems::readiness(one, report);
        failed_requests(&one.name, &one.failed, report);
    }
    let members = facts.servers.iter().filter(|one| !one.is_store).count();
    if members < 3 {
        report.warn(
            format!("PD needs 3 members to survive a failure, but has {members}"),
            "Add members with `yadkv pd --join`.",
        );
    }
    format!(
        "{members} PD members and {} stores respond",
        facts.servers.len() - members
    )
}

fn failed_requests(server: &str, failed: &[FailedRequest], report: &mut Report) {
    for FailedRequest { path, reason } in failed {
        report.about(server).see(Runbook::TargetDown).error(
            format!("{server} has not answered {path}: {reason}"),
            "The other checks may have missed a fault. Repeat the command, and read that server's log.",
        );
    }
}

pub(crate) fn versions(facts: &Facts, report: &mut Report) -> String {
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for (one, system) in systems(facts) {
        versions
            .entry(system.version.as_str())
            .or_default()
            .push(one.name.as_str());
    }
    if versions.len() > 1 {
        let each = Vec::from_iter(
            versions
                .iter()
                .map(|(version, names)| format!("{version} on {}", names.join(", "))),
        );
        report.warn(
            each.join("; "),
            "Finish the rolling upgrade. New features wait for it.",
        );
    }
    format!(
        "all servers run {}",
        versions.into_keys().next().unwrap_or("an unknown version")
    )
}

pub(crate) fn clocks(servers: &[ServerFacts], report: &mut Report) -> String {
    let mut known = Vec::from_iter(
        servers
            .iter()
            .filter_map(|one| Some((one.clock?, one.name.as_str()))),
    );
    known.sort();
    let Some(((median_least, median_most), _)) = known.get(known.len() / 2).cloned() else {
        return "no server reports its clock".into();
    };
    // Only an error that the round trips cannot explain counts.
    for ((least, most), name) in &known {
        for (error_ms, direction) in [
            (least.saturating_sub(median_most), "ahead of"),
            (median_least.saturating_sub(*most), "behind"),
        ] {
            if error_ms > SKEW_MS_MAX {
                let error = duration(error_ms as f64 / 1000.0);
                report.about(name).see(Runbook::PdClock).warn(format!("the clock of {name} is {error} {direction} the others"), "Synchronize it, for example with chrony. Raw TTLs expire by the leader's clock.");
            }
        }
    }
    format!("no clock is more than {SKEW_MS_MAX} ms from the others")
}

pub(crate) fn disks(facts: &Facts, report: &mut Report) -> String {
    let mut fullest = 0;
    for (one, system) in systems(facts) {
        let name = &one.name;
        let available = system.available.unwrap_or(0);
        let capacity = system.capacity.unwrap_or(0);
        let used = 100_u64.saturating_sub(
            available
                .saturating_mul(100)
                .checked_div(capacity)
                .unwrap_or(100),
        );
        let message = format!(
            "the disk of {name} is {used} % full, with {} free",
            ByteSize(available)
        );
        if one.problems.is_disk_stalled {
            report
                .about(name)
                .see(Runbook::DiskHangs)
                .error(format!("the disk of {name} is stalled"), STALLED);
        }
        if one.problems.is_disk_full {
            report.about(name).see(Runbook::WritesRefused).error(
                format!("{name} refuses writes, because its disk or its Raft log is full"),
                "If its disk is full, free space there. Its Raft logs shrink by themselves.",
            );
        }
        match used {
            95.. => report.about(name).see(Runbook::DiskFillsUp).error(
                message,
                "Free space or add a store now. A full disk rejects writes.",
            ),
            80.. => report.about(name).see(Runbook::DiskFillsUp).warn(
                message,
                "Free space or add a store. Compactions need temporary space.",
            ),
            _ => fullest = fullest.max(used),
        }
        let kind = system.file_system.as_deref().unwrap_or_default();
        let message = format!("the data of {name} is on {kind}");
        match kind {
            "tmpfs" => report.about(name).error(
                message,
                "Move it to a disk. A restart of the machine erases it.",
            ),
            "overlay" => report.warn(
                message,
                "Mount a volume there. The data disappears with the container.",
            ),
            "nfs" | "smb" | "fuse" | "btrfs" | "zfs" => report.warn(
                message,
                "Use ext4 or XFS on a local disk. Every write waits for an fsync.",
            ),
            _ => {}
        }
    }
    if let Ok(cluster) = &facts.cluster {
        disks_by_heartbeat(cluster, &facts.servers, report);
    }
    format!("the fullest disk is {fullest} % full")
}

/// Reports the disks that PD's leader knows to be faulty, unless one of `servers` has said so itself.
pub(crate) fn disks_by_heartbeat(
    cluster: &ClusterFacts,
    servers: &[ServerFacts],
    report: &mut Report,
) {
    for store in &cluster.stores {
        let id = store.store.id;
        let status = &store.status;
        let name = format!("store {id}");
        let has_reported = servers.iter().any(|one| {
            let problems = &one.problems;
            one.name == name
                && (problems.is_disk_stalled
                    || problems.is_disk_full
                    || !problems.corrupt_files.is_empty())
        });
        // The store's own report is newer than its heartbeat, and names the cause.
        if has_reported {
            continue;
        }
        if status.is_hung {
            report
                .about(&name)
                .see(Runbook::DiskHangs)
                .error(format!("the disk of store {id} is stalled"), STALLED);
        } else if status.is_slow {
            report.about(&name).see(Runbook::SlowDisk).warn(
                format!("the disk of store {id} is much slower than the others"),
                "Check the device, and what else uses it.",
            );
        } else if status.is_busy == Some(true) && store.store.state_name == StoreState::Up {
            report.about(&name).see(Runbook::WritesRefused).warn(
                format!("store {id} is rejecting writes"),
                "Read its log, which names the cause.",
            );
        }
    }
}

pub(crate) fn limits(facts: &Facts, report: &mut Report) -> String {
    for (one, system) in systems(facts) {
        let name = &one.name;
        let open = system.open_files.unwrap_or(0);
        // No number means no limit.
        let most = system.open_files_max.unwrap_or(u64::MAX);
        let (message, advice) = (
            format!("{name} has {open} of at most {most} files open"),
            "Raise LimitNOFILE or `ulimit -n` to 1048576, and restart it.",
        );
        if open > most / 10 * 9 {
            report.about(name).error(message, advice);
        } else if open > most / 2 || (one.is_store && most < OPEN_FILES_MIN) {
            report.warn(message, advice);
        }
        let setting = system.memory_setting;
        let memory = system.memory_bytes;
        if setting > memory / 4 * 3 {
            report.warn(format!("{name} is set to use {} of its {} of memory", ByteSize(setting), ByteSize(memory)), "Lower store.memory or pd.memory to half, because requests and compactions come on top.");
        }
    }
    "the limits on open files and memory are sufficient".into()
}
