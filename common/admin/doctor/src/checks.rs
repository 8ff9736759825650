//! Runs the checks. An **error** endangers data or availability now, and a **warning** may later.

use crate::facts::{ClusterFacts, Facts, ServerFacts};
use crate::finding::{Finding, Report};
use crate::{backups, certificates, cluster, fronts, problems, security, servers};

/// Runs every check. One that finds nothing says what it has seen.
pub fn all(facts: &Facts) -> Vec<Finding> {
    let mut report = Report::default();
    report.run("servers", |report| servers::responses(facts, report));
    let skipped = skipped_servers(facts);
    let mut run = |check, inspect: fn(&Facts, &mut Report) -> String| {
        report.run(check, |report| inspect(facts, report) + &skipped);
    };
    run("versions", servers::versions);
    run("clocks", |facts, report| {
        servers::clocks(&facts.servers, report)
    });
    run("network", problems::network);
    run("data", problems::data);
    run("disks", servers::disks);
    run("limits", servers::limits);
    run("clients", problems::clients);
    run("security", security::check);
    let mut shown = facts.servers.iter().flat_map(|server| &server.certificates);
    if shown.any(|shown| !shown.certificates.is_empty()) {
        run("certificates", certificates::check);
    }
    if let Ok(cluster) = &facts.cluster {
        check_cluster(cluster, &mut report);
    }
    report.findings
}

/// Returns the problems that PD's members know of without asking any store.
pub fn known_to_pd(members: &[ServerFacts], facts: &ClusterFacts) -> Vec<Finding> {
    let mut report = Report::default();
    report.run("servers", |report| {
        for member in members {
            problems::readiness(member, report);
        }
        String::new()
    });
    check_cluster(facts, &mut report);
    report.run("disks", |report| {
        servers::disks_by_heartbeat(facts, &[], report);
        String::new()
    });
    report.findings.retain(Finding::is_problem);
    report.findings
}

fn check_cluster(facts: &ClusterFacts, report: &mut Report) {
    report.run("replication", |report| cluster::replication(facts, report));
    report.run("scheduling", |report| cluster::scheduling(facts, report));
    if let Some(status) = &facts.gc {
        report.run("gc", |report| cluster::gc(status, report));
    }
    if let Some(status) = &facts.backup {
        report.run("backups", |report| backups::check(status, report));
    }
    if !facts.fronts.is_empty() {
        report.run("fronts", |report| fronts::check(&facts.fronts, report));
    }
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::backups::BACKUP_AGE_S_MAX;
    use crate::facts::FailedRequest;
    use crate::finding::Level;
    use crate::health::RegionCounts;
    use yadkv_admin_api::backup::BackupStatus;
    use yadkv_admin_api::certificate::{Certificate, Certificates};
    use yadkv_admin_api::gc::{Gc, HeldBy};
    use yadkv_admin_api::server::System;
    use yadkv_admin_api::store::{Store, StoreInfo, StoreState};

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
                regions: RegionCounts {
                    all: 1,
                    ..RegionCounts::default()
                },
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
            (|cluster| cluster.regions.all = 0, "error replication"),
            (|cluster| cluster.regions.no_leader = 1, "error replication"),
            (
                |cluster| cluster.regions.undersized = 1,
                "warning replication",
            ),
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
