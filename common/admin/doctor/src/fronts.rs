//! Checks the etcd fronts of each keyspace.

use crate::finding::Report;
use crate::runbook::Runbook;
use yadkv_admin_api::front::Front;

/// `fronts` are ordered by keyspace.
pub(crate) fn check(fronts: &[Front], report: &mut Report) -> String {
    let keyspaces = fronts.chunk_by(|left, right| left.keyspace == right.keyspace);
    for fronts in keyspaces.clone() {
        check_keyspace(fronts, report);
    }
    format!(
        "{} etcd fronts serve {} keyspaces",
        fronts.len(),
        keyspaces.count()
    )
}

fn check_keyspace(fronts: &[Front], report: &mut Report) {
    let keyspace = &fronts[0].keyspace;
    for front in fronts.iter().filter(|front| !front.serves()) {
        // The front has chosen these texts, and must not control the operator's terminal.
        let name = format!(
            "the front {} of keyspace {keyspace}",
            front.url.escape_debug()
        );
        if front.state == Front::SILENT {
            report.see(Runbook::TargetDown).warn(
                format!("{name} has stopped, or has not reported for {} s", front.report_age_s),
                "Read its log. It must be running, reach PD, and have the role write on the keyspace. PD forgets it after 10 minutes.",
            );
        } else {
            let runbook = if front.state == Front::NO_LEADER {
                Runbook::FrontWithoutLeader
            } else {
                Runbook::FrontErrors
            };
            let reason = front.obstacle.as_ref().unwrap_or(&front.state);
            report.see(runbook).error(
                format!("{name} cannot write: {}", reason.escape_debug()),
                "Check the network from it to the other fronts and the stores, and the keyspace's state and quotas.",
            );
        }
    }
    let serving = Vec::from_iter(fronts.iter().filter(|front| front.serves()));
    let Some(first) = serving.first() else {
        return report.see(Runbook::FrontWithoutLeader).error(
            format!("no front serves keyspace {keyspace}"),
            "Its applications cannot write. Start a front, or remove what the other findings name.",
        );
    };
    let mut obstacles = serving.iter().flat_map(|front| &front.obstacle);
    if obstacles.any(|obstacle| obstacle.ends_with("database space exceeded")) {
        report.see(Runbook::FrontFillsUp).error(
            format!("the fronts of keyspace {keyspace} refuse puts, because it is over its storage quota or a disk is full"),
            "Delete keys and compact, raise the quota with `yadkv ctl keyspace quota`, or free disk space.",
        );
    }
    if fronts.len() == 1 {
        report.warn(
            format!("keyspace {keyspace} has only one front"),
            "Start another with the same `yadkv etcd` command, so that it can take over.",
        );
    }
    if serving.iter().any(|front| front.version != first.version) {
        report.warn(
            format!("the fronts of keyspace {keyspace} run different versions"),
            "Finish their upgrade.",
        );
    }
    let used = serving.iter().map(|front| front.used).fold(0.0, f64::max);
    let message = format!(
        "the fronts of keyspace {keyspace} use {:.0} % of etcd.memory or etcd.storage",
        100.0 * used
    );
    let advice =
        "At 100 %, puts fail. Delete keys and compact, set etcd.retention, or raise the limit.";
    if used >= 1.0 {
        report.see(Runbook::FrontFillsUp).error(message, advice);
    } else if used > Front::USED_MAX {
        report.see(Runbook::FrontFillsUp).warn(message, advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Finding;

    #[test]
    fn each_problem_is_named_once() {
        let front = |state: &str, version: &str, used| Front {
            keyspace: "shop".into(),
            url: "http://\x1b[2J".into(),
            state: state.into(),
            version: version.into(),
            used,
            ..Front::default()
        };
        let leader = front(Front::LEADER, "1", 0.1);
        let cases: [(Vec<Front>, &[&str]); 7] = [
            (vec![leader.clone(), front(Front::FOLLOWER, "1", 0.1)], &[]),
            (vec![leader.clone()], &["only one front"]),
            (
                vec![leader.clone(), front(Front::FOLLOWER, "2", 0.1)],
                &["different versions"],
            ),
            (
                vec![leader.clone(), front(Front::FOLLOWER, "1", 0.9)],
                &["use 90 %"],
            ),
            (
                vec![leader.clone(), front(Front::SILENT, "2", 0.9)],
                &["has not reported"],
            ),
            (
                vec![leader, front(Front::CUT_OFF, "1", 0.1)],
                &["cannot write"],
            ),
            (
                vec![front(Front::NO_LEADER, "1", 0.1)],
                &["cannot write", "no front serves"],
            ),
        ];
        for (fronts, expected) in cases {
            let mut report = Report::default();
            check(&fronts, &mut report);
            assert_eq!(
                report.findings.len(),
                expected.len(),
                "{:?}",
                report.findings
            );
            for (Finding { message, .. }, text) in report.findings.iter().zip(expected) {
                assert!(
                    message.contains(text) && !message.contains('\x1b'),
                    "{message}"
                );
            }
        }
    }
}
