//! The checks of `yadkv ctl doctor`. An **error** endangers data or availability now, and a **warning** may later.

use crate::facts::{ClusterFacts, Facts, FailedRequest, ServerFacts};
use crate::finding::{Finding, Level, Report};
use crate::health::{HealthChecker, RegionProblem};
use crate::{certificates, fronts, problems, security};
use bytesize::ByteSize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_admin_api::backup::BackupStatus;
use yadkv_admin_api::gc::{Gc, HeldBy};
use yadkv_admin_api::server::System;
use yadkv_admin_api::store::{Store, StoreState};
use yadkv_admin_api::units::duration;

/// The clock error from which raw TTLs visibly expire early or late.
const SKEW_MS_MAX: i64 = 500;
/// The limit on open files below which a store runs out with a few hundred clients.
const OPEN_FILES_MIN: u64 = 4096;
const BACKUP_AGE_S_MAX: u64 = 7 * 24 * 3600;

/// Runs every check. One that finds nothing says what it has seen.
pub fn all(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut run = |check, inspect: &dyn Fn(&mut Report) -> String| {
        let mut report = Report::default();
        let message = inspect(&mut report);
        if report.0.is_empty() {
            findings.push(Finding {
                check,
                level: Level::Ok,
                message,
                advice: None,
            });
        }
        findings.extend(
            report
                .0
                .into_iter()
                .map(|(level, message, advice)| Finding {
                    check,
                    level,
                    message,
                    advice: Some(advice),
                }),
        );
    };
    run("servers", &|report| servers(facts, report));
    let skipped = skipped_servers(facts);
    run("versions", &|report| versions(facts, report) + &skipped);
    run("clocks", &|report| {
        clocks(&facts.servers, report) + &skipped
    });
    run("network", &|report| {
        problems::network(facts, report) + &skipped
    });
    run("data", &|report| problems::data(facts, report) + &skipped);
    run("disks", &|report| disks(facts, report) + &skipped);
    run("limits", &|report| limits(facts, report) + &skipped);
    run("clients", &|report| {
        problems::clients(facts, report) + &skipped
    });
    // A server of 0.4.0 does not say how it is protected.
    if facts
        .servers
        .iter()
        .any(|server| security::protection(server).is_some())
    {
        run("security", &|report| {
            security::check(facts, report) + &skipped
        });
    }
    let has_tls = |server: &ServerFacts| {
        server
            .certificates
            .iter()
            .any(|shown| !shown.certificates.is_empty())
    };
    if facts.servers.iter().any(has_tls) {
        run("certificates", &|report| {
            certificates::check(facts, report) + &skipped
        });
    }
    if let Ok(cluster) = &facts.cluster {
        run("replication", &|report| replication(cluster, report));
        run("scheduling", &|report| scheduling(cluster, report));
        if let Some(status) = &cluster.gc {
            run("gc", &|report| gc(status, report));
        }
        if let Some(status) = &cluster.backup {
            run("backups", &|report| backups(status, report));
        }
        if !cluster.fronts.is_empty() {
            run("fronts", &|report| fronts::check(&cluster.fronts, report));
        }
    }
    findings
}

/// Returns a remark that names the servers which could not be asked. It is empty if there are none.
fn skipped_servers(facts: &Facts) -> String {
    let silent = facts
        .servers
        .iter()
        .filter(|one| one.system.is_err() || !one.failed.is_empty());
    let mut names = Vec::from_iter(silent.map(|one| one.name.as_str()));
    // Only PD's leader lists the stores.
    if facts.cluster.is_err() {
        names.push("all stores");
    }
    if names.is_empty() {
        return String::new();
    }
    format!(" (not checked: {})", names.join(", "))
}

/// Returns the servers that have described their system.
fn systems(facts: &Facts) -> impl Iterator<Item = (&ServerFacts, &System)> {
    let servers = facts.servers.iter();
    servers.filter_map(|one| Some((one, one.system.as_ref().ok()?)))
}

fn servers(facts: &Facts, report: &mut Report) -> String {
    if let Err(reason) = &facts.cluster {
        report.error(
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
        report.error(
            format!("{server} has not answered {path}: {reason}"),
            "The other checks may have missed a fault. Repeat the command, and read that server's log.",
        );
    }
}

fn versions(facts: &Facts, report: &mut Report) -> String {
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

fn clocks(servers: &[ServerFacts], report: &mut Report) -> String {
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
                report.warn(format!("the clock of {name} is {error} {direction} the others"), "Synchronize it, for example with chrony. Raw TTLs expire by the leader's clock.");
            }
        }
    }
    format!("no clock is more than {SKEW_MS_MAX} ms from the others")
}

fn disks(facts: &Facts, report: &mut Report) -> String {
    const STALLED: &str =
        "Check the device and the kernel log, and replace the store if it has failed.";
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
            report.error(format!("the disk of {name} is stalled"), STALLED);
        }
        if one.problems.is_disk_full {
            report.error(
                format!("{name} refuses writes, because its disk or its Raft log is full"),
                "Free space on its disk, or raise store.log_size. Its log says which.",
            );
        }
        match used {
            95.. => report.error(
                message,
                "Free space or add a store now. A full disk rejects writes.",
            ),
            80.. => report.warn(
                message,
                "Free space or add a store. Compactions need temporary space.",
            ),
            _ => fullest = fullest.max(used),
        }
        let kind = system.file_system.as_deref().unwrap_or_default();
        let message = format!("the data of {name} is on {kind}");
        match kind {
            "tmpfs" => report.error(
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
    for store in facts.cluster.iter().flat_map(|cluster| &cluster.stores) {
        let id = store.store.id;
        let status = &store.status;
        let name = format!("store {id}");
        let has_reported = facts.servers.iter().any(|one| {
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
            report.error(format!("the disk of store {id} is stalled"), STALLED);
        } else if status.is_slow {
            report.warn(
                format!("the disk of store {id} is much slower than the others"),
                "Check the device, and what else uses it.",
            );
        } else if status.is_busy == Some(true) && store.store.state_name == StoreState::Up {
            report.warn(
                format!("store {id} is rejecting writes"),
                "Read its log, which names the cause.",
            );
        }
    }
    format!("the fullest disk is {fullest} % full")
}

fn limits(facts: &Facts, report: &mut Report) -> String {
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
            report.error(message, advice);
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

fn replication(cluster: &ClusterFacts, report: &mut Report) -> String {
    // Stores send no heartbeats before the bootstrap, so their states mean nothing yet.
    if cluster.regions.is_empty() {
        report.error(
            format!(
                "the cluster is not bootstrapped: {} stores have registered",
                cluster.stores.len()
            ),
            "Start as many stores as PD's setting bootstrap.stores says. If PD has lost its data, \
             keep the stores' directories and rebuild it with `yadkv pd --recover`.",
        );
        return String::new();
    }
    let checker = HealthChecker::new(&cluster.stores, cluster.replicas);
    let count = |problem| {
        Some(
            cluster
                .regions
                .iter()
                .filter(|region| checker.has(region, problem))
                .count(),
        )
        .filter(|count| *count > 0)
    };
    let stores = cluster.stores.iter().map(|store| &store.store);
    for store in stores.filter(|store| {
        matches!(
            store.state_name,
            StoreState::Disconnected | StoreState::Down
        )
    }) {
        report.error(
            format!("store {} is {}", store.id, store.state_name),
            "Start it, or remove it with `yadkv ctl store remove` if it is lost.",
        );
    }
    if let Some(count) = count(RegionProblem::NoLeader) {
        report.error(format!("{count} regions have no leader"), "Start the stores that `yadkv ctl region --state no-leader` shows, or see `yadkv ctl recover` if they are lost.");
    }
    if let Some(count) = count(RegionProblem::Down) {
        report.warn(
            format!("{count} regions have an unresponsive replica"),
            "See `yadkv ctl region --state down`.",
        );
    }
    if let Some(count) = count(RegionProblem::Undersized) {
        report.warn(
            format!("{count} regions have too few replicas"),
            "See `yadkv ctl operator list` for the repairs.",
        );
    }
    if let Some(balance) = &cluster.balance
        && let Some(first) = balance.stuck.first()
    {
        report.error(
            format!(
                "{} regions cannot be repaired; region {}: {}",
                balance.stuck_count, first.region_id, first.reason
            ),
            "See `yadkv ctl region why ID`.",
        );
    }
    if let Some(balance) = &cluster.balance
        && let Some(rebalance) = balance
            .rebalance
            .as_ref()
            .filter(|rebalance| rebalance.has_stopped)
    {
        report.warn(
            format!(
                "rebalancing has stopped for {} with about {} replicas left; {}",
                duration(rebalance.idle_seconds),
                rebalance.replicas_left,
                rebalance.obstacle.as_deref().unwrap_or_default()
            ),
            "See `yadkv ctl region why ID` and `yadkv ctl operator list`.",
        );
    }
    redundancy(cluster, report);
    format!(
        "all {} regions have a leader and their replicas",
        cluster.regions.len()
    )
}

/// Checks that the cluster can survive the loss of a host.
fn redundancy(cluster: &ClusterFacts, report: &mut Report) {
    let stores = cluster.stores.iter().map(|store| &store.store);
    let hosts = BTreeSet::from_iter(
        stores
            .filter(|store| store.state_name != StoreState::Tombstone)
            .map(host),
    );
    if cluster.replicas < 3 {
        report.warn(
            format!(
                "regions need 3 replicas to survive a failure, but have {}",
                cluster.replicas
            ),
            "Run `yadkv ctl config set schedule.replicas=3`.",
        );
    } else if hosts.len() < 3 {
        report.warn(
            format!(
                "the cluster needs 3 hosts to survive a failure, but the stores are on {}",
                hosts.len()
            ),
            "Add stores on other hosts.",
        );
    }
}

/// Returns a store's `host` label, or else the host of its address.
fn host(store: &Store) -> String {
    let label = store.labels.iter().find(|label| label.key == "host");
    let address = &store.address;
    match (label, address.parse::<std::net::SocketAddr>()) {
        (Some(label), _) => label.value.clone(),
        (None, Ok(address)) if address.ip().is_loopback() => "localhost".into(),
        (None, _) => address.rsplit_once(':').unwrap_or_default().0.into(),
    }
}

fn scheduling(cluster: &ClusterFacts, report: &mut Report) -> String {
    for store in cluster
        .stores
        .iter()
        .filter(|store| store.status.evicts_leaders)
    {
        report.warn(
            format!("leaders are evicted from store {}", store.store.id),
            "After its maintenance, run `pd-ctl scheduler remove evict-leader-scheduler-ID`.",
        );
    }
    for name in &cluster.paused {
        report.warn(
            format!("{name} is paused"),
            "Wait, or run `pd-ctl scheduler resume NAME`.",
        );
    }
    "no scheduler is paused, and no store's leaders are evicted".into()
}

fn gc(gc: &Gc, report: &mut Report) -> String {
    if gc.safe_point == 0 && gc.held_by.is_none() {
        return "GC has no safe point yet".into();
    }
    let age = format!("the GC safe point is {} old", duration(gc.age_s as f64));
    match &gc.held_by {
        None => {}
        Some(HeldBy::Barrier { barrier }) => report.warn(
            format!("{age}, because of barrier {}", json!(barrier)),
            "If its program has gone, run `yadkv ctl gc barrier remove NAME`.",
        ),
        Some(_) => report.warn(
            age.clone(),
            "Look for old transactions with `yadkv ctl locks`, and for regions without a leader.",
        ),
    }
    age
}

fn backups(backup: &BackupStatus, report: &mut Report) -> String {
    const STATUS: &str = "See `yadkv backup status`.";
    let seconds = |seconds: Option<u64>| duration(seconds.unwrap_or(0) as f64);
    let age = format!("the newest backup is {} old", seconds(backup.age_s));
    match backup.age_s {
        _ if backup.overdue => report.error("a scheduled backup is overdue".into(), STATUS),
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
        report.error(schedule.describe(), STATUS);
    }
    if backup.omitted_key_spaces.is_some() {
        report.warn(
            "the newest backup leaves out a fenced keyspace".into(),
            "`yadkv backup list` names it. Take another backup once its restore, import or migration has ended.",
        );
    }
    if backup.lagging {
        report.error(
            format!("a continuous backup is {} behind", seconds(backup.lag_s)),
            STATUS,
        );
    }
    if backup.recent_gaps > 0 {
        report.warn(
            "a continuous backup has a new gap".into(),
            "See `yadkv backup list --windows`.",
        );
    }
    for id in &backup.stalled_jobs {
        report.error(format!("job {id} has left a key range fenced"), STATUS);
    }
    for fence in &backup.fences {
        match fence.job {
            Some(id) if backup.stalled_jobs.contains(&id) => {}
            Some(_) => report.warn(
                fence.describe(),
                "Clients and backups wait for these keys. Wait for the job, or run `yadkv backup cancel ID`.",
            ),
            None => report.error(
                fence.describe(),
                "They may be half restored. Restore them again with --replace, or open them as they are with `yadkv ctl unfence`.",
            ),
        }
    }
    age
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::health::tests::region;
    use yadkv_admin_api::certificate::{Certificate, Certificates};
    use yadkv_admin_api::store::StoreInfo;

    #[test]
    fn an_expired_certificate_is_an_error_unless_it_is_a_ca_with_a_successor() {
        let level = |seconds_left: [u64; 3]| {
            let files = ["own.pem", "ca.pem", "ca.pem"]
                .into_iter()
                .zip(seconds_left);
            let certificates = files.map(|(file, seconds_left)| Certificate {
                file: file.into(),
                seconds_left,
                is_expiring: seconds_left < 100,
                ..Certificate::default()
            });
            let mut facts = healthy();
            facts.servers[0].certificates = Some(Certificates {
                certificates: certificates.collect(),
                ..Certificates::default()
            });
            all(&facts)
                .iter()
                .find(|finding| finding.check == "certificates")
                .unwrap()
                .level
        };
        assert_eq!(level([100, 100, 100]), Level::Ok);
        assert_eq!(level([99, 100, 100]), Level::Warning);
        assert_eq!(level([100, 0, 100]), Level::Warning);
        assert_eq!(level([0, 100, 100]), Level::Error);
        assert_eq!(level([100, 0, 0]), Level::Error);
    }

    fn healthy() -> Facts {
        let server = |number: usize| ServerFacts {
            name: format!("server {number}"),
            is_store: number >= 3,
            system: Ok(System {
                version: "0.4.0".into(),
                memory_bytes: 100,
                memory_setting: 50,
                open_files: Some(950),
                open_files_max: Some(1 << 20),
                file_system: Some("ext4".into()),
                capacity: Some(100),
                available: Some(21),
                ..System::default()
            }),
            unready: None,
            failed: Vec::new(),
            problems: Default::default(),
            certificates: None,
            clock: Some((-5, 5)),
        };
        let store = |id| StoreInfo {
            store: Store {
                id,
                address: format!("h{id}:1"),
                ..Store::default()
            },
            ..StoreInfo::default()
        };
        Facts {
            servers: (0..6).map(server).collect(),
            cluster: Ok(ClusterFacts {
                stores: [1, 2, 3].map(store).into(),
                regions: vec![region(1, &[1, 2, 3])],
                replicas: 3,
                gc: Some(Gc {
                    safe_point: 1,
                    age_s: 600,
                    ..Gc::default()
                }),
                backup: Some(BackupStatus {
                    age_s: Some(60),
                    ..BackupStatus::default()
                }),
                ..ClusterFacts::default()
            }),
        }
    }

    fn problems(change: impl FnOnce(&mut Facts)) -> Vec<String> {
        let mut facts = healthy();
        change(&mut facts);
        let found = all(&facts)
            .into_iter()
            .filter(|finding| finding.level != Level::Ok);
        found
            .map(|one| format!("{} {}", one.level.name(), one.check))
            .collect()
    }

    #[test]
    fn each_fault_of_a_server_is_one_finding() {
        assert_eq!(problems(|_| {}), [""; 0]);
        type Fault = fn(&mut System);
        let faults: [(Fault, &str); 9] = [
            (|system| system.open_files = Some(600_000), "warning limits"),
            (|system| system.version = "0.5.0".into(), "warning versions"),
            (|system| system.available = Some(20), "warning disks"),
            (|system| system.available = Some(5), "error disks"),
            (
                |system| system.file_system = Some("tmpfs".into()),
                "error disks",
            ),
            (
                |system| system.file_system = Some("nfs".into()),
                "warning disks",
            ),
            (
                |system| system.open_files_max = Some(2048),
                "warning limits",
            ),
            (|system| system.open_files_max = Some(1024), "error limits"),
            (|system| system.memory_setting = 80, "warning limits"),
        ];
        for (fault, expected) in faults {
            let found = problems(|facts| {
                let system = facts.servers[3].system.as_mut().unwrap();
                fault(system);
            });
            assert_eq!(found, [expected]);
        }
        assert_eq!(
            problems(|facts| facts.servers[0].system = Err("down".into())),
            ["error servers"]
        );
        assert_eq!(
            problems(|facts| facts.cluster = Err("no leader".into())),
            ["error servers"]
        );
    }

    #[test]
    fn a_passed_check_names_the_servers_that_it_has_skipped() {
        let disks = |facts: &Facts| {
            let finding = all(facts).into_iter().find(|one| one.check == "disks");
            finding.unwrap().message
        };
        let mut facts = healthy();
        assert_eq!(disks(&facts), "the fullest disk is 79 % full");
        facts.servers[0].system = Err("down".into());
        assert_eq!(
            disks(&facts),
            "the fullest disk is 79 % full (not checked: server 0)"
        );
        facts.cluster = Err("no leader".into());
        facts.servers.retain(|server| !server.is_store);
        assert_eq!(
            disks(&facts),
            "the fullest disk is 79 % full (not checked: server 0, all stores)"
        );
    }

    #[test]
    fn a_failed_request_is_not_taken_for_the_absence_of_problems() {
        let failed = |path| {
            vec![FailedRequest {
                path,
                reason: "timed out".into(),
            }]
        };
        let mut facts = healthy();
        facts.servers[3].failed = failed("/problems");
        let findings = all(&facts);
        let of = |check| findings.iter().find(|one| one.check == check).unwrap();
        assert_eq!(of("servers").level, Level::Error);
        assert_eq!(
            of("servers").message,
            "server 3 has not answered /problems: timed out"
        );
        assert!(of("data").message.ends_with("(not checked: server 3)"));

        let without_backups = problems(|facts| {
            let cluster = facts.cluster.as_mut().unwrap();
            cluster.backup = None;
            cluster.failed = failed("/pd/api/v1/backup");
        });
        assert_eq!(without_backups, ["error servers"]);
    }

    #[test]
    fn a_slow_response_is_not_a_wrong_clock() {
        for (clock, count) in [
            ((-900, -800), 1),
            ((800, 900), 1),
            ((-4000, 0), 0),
            ((0, 4000), 0),
        ] {
            assert_eq!(
                problems(|facts| facts.servers[1].clock = Some(clock)),
                vec!["warning clocks"; count]
            );
        }
    }

    #[test]
    fn each_fault_of_the_cluster_is_one_finding() {
        type Fault = fn(&mut ClusterFacts);
        let faults: [(Fault, &str); 13] = [
            (
                |cluster| cluster.stores[1].status.is_hung = true,
                "error disks",
            ),
            (
                |cluster| cluster.stores[1].store.state_name = StoreState::Disconnected,
                "error replication",
            ),
            (
                |cluster| cluster.stores[1].store.address = "h1:2".into(),
                "warning replication",
            ),
            (|cluster| cluster.regions.clear(), "error replication"),
            (
                |cluster| cluster.regions[0].leader = None,
                "error replication",
            ),
            (|cluster| cluster.replicas = 5, "warning replication"),
            (|cluster| cluster.replicas = 1, "warning replication"),
            (
                |cluster| cluster.paused.push("balance-leader-scheduler".into()),
                "warning scheduling",
            ),
            (
                |cluster| {
                    let barrier = "b".into();
                    cluster.gc.as_mut().unwrap().held_by = Some(HeldBy::Barrier { barrier });
                },
                "warning gc",
            ),
            (
                |cluster| cluster.backup.as_mut().unwrap().age_s = None,
                "warning backups",
            ),
            (
                |cluster| cluster.backup.as_mut().unwrap().age_s = Some(BACKUP_AGE_S_MAX),
                "warning backups",
            ),
            (
                |cluster| cluster.backup.as_mut().unwrap().overdue = true,
                "error backups",
            ),
            (
                |cluster| cluster.backup.as_mut().unwrap().stalled_jobs = vec![4],
                "error backups",
            ),
        ];
        for (fault, expected) in faults {
            assert_eq!(
                problems(|facts| fault(facts.cluster.as_mut().unwrap())),
                [expected]
            );
        }
    }
}
