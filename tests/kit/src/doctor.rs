//! Checks that `yadkv ctl doctor` and the console name a fault while it lasts.
//!
//! [`Symptom`] lists every lasting kind of fault that the tests inject. A test that injects one calls [`assert_names`]
//! before it heals the fault, and [`assert_cured`] afterwards.

use crate::certificates::NODE;
use crate::{Cluster, access, http};
use serde_json::Value;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub enum Symptom {
    /// The server is dead or paused.
    Silent,
    CutOffFromPd,
    CutOffFromStore,
    /// A PD member does not reach the others.
    IsolatedMember,
    WrongClock,
    FullDisk,
    StalledDisk,
    SlowDisk,
    CorruptFile,
    DifferingReplicas,
    FrozenStore,
    SalvagedLog,
    OutdatedStore,
    LostMemberDirectory,
    OutdatedMember,
    RolledBackPd,
    SupersededPd,
    UnconfirmedPd,
}

impl Symptom {
    /// Returns the texts of which the finding must have one.
    fn texts(self) -> &'static [&'static str] {
        match self {
            Self::Silent => &["cannot be asked"],
            Self::CutOffFromPd => &["does not reach PD"],
            Self::CutOffFromStore => &["does not hear from store"],
            Self::IsolatedMember => &["no leader"],
            Self::WrongClock => &["the clock of"],
            Self::FullDisk => &["its disk or its Raft log is full", "free disk space"],
            Self::StalledDisk => &["is stalled"],
            Self::SlowDisk => &["much slower than the others"],
            Self::CorruptFile => &["has corrupt files"],
            Self::DifferingReplicas => &["replicas that differ"],
            Self::FrozenStore => &["is frozen until"],
            Self::SalvagedLog => &["the Raft log was salvaged"],
            Self::OutdatedStore => &["older than one that this store has already used"],
            Self::LostMemberDirectory => &["lost its data directory"],
            Self::OutdatedMember => &["is an old copy"],
            Self::RolledBackPd => &["older than what the stores have seen"],
            Self::SupersededPd => &["has replaced: stop it"],
            Self::UnconfirmedPd => &["no store has confirmed"],
        }
    }

    /// Returns whether the fault must make the command fail. The others leave all data available.
    fn is_error(self) -> bool {
        !matches!(
            self,
            Self::CutOffFromStore | Self::WrongClock | Self::SlowDisk
        )
    }
}

/// The result of one run of `doctor`.
#[derive(Debug)]
pub struct Diagnosis {
    pub findings: Vec<Value>,
    pub has_succeeded: bool,
}

impl Diagnosis {
    pub fn of(cluster: &Cluster) -> Self {
        let output = cluster.yadkv(&["ctl", "--pd", &cluster.pd(), "--json", "doctor"]);
        let findings = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        Self {
            findings: Vec::from_iter(findings.map(|finding| finding.expect("JSON"))),
            has_succeeded: output.status.success(),
        }
    }

    /// Returns the problems that the console of a member lists, or `None` if that member does not serve them.
    fn of_console(cluster: &Cluster, address: &str) -> Option<Self> {
        const PATH: &str = "/pd/api/v1/findings";
        let (_, body) = match &cluster.certificates {
            None => http::page(address, PATH).ok()?,
            Some(certificates) => {
                access::blocking_get(&certificates.tls(Some(NODE)), address, PATH).ok()?
            }
        };
        let page: Value = serde_json::from_str(&body).ok()?;
        let mut findings = page["findings"].as_array()?.clone();
        findings.retain(|finding| finding["is_problem"] == true);
        let has_succeeded = findings.iter().all(|finding| finding["level"] != "error");
        Some(Self {
            findings,
            has_succeeded,
        })
    }

    /// Returns the warnings and errors of one check as text.
    #[track_caller]
    pub fn problems(&self, check: &str) -> String {
        let mut findings = Vec::from_iter(self.findings.iter().filter(|one| one["check"] == check));
        assert!(!findings.is_empty(), "{check} has not run: {self:?}");
        findings.retain(|one| one["level"] != "ok");
        findings.into_iter().map(Value::to_string).collect()
    }

    fn find(&self, symptom: Symptom, server: &str) -> Option<&Value> {
        self.findings.iter().find(|finding| {
            let message = finding["message"].as_str().unwrap_or_default();
            finding["level"] != "ok"
                && format!("{message} ").contains(&format!("{server} "))
                && symptom.texts().iter().any(|text| message.contains(text))
        })
    }
}

/// Returns what `doctor` calls the store at an index of [`Cluster::stores`].
pub fn store(cluster: &Cluster, place: usize) -> String {
    format!("store {}", cluster.store_id(place))
}

/// Returns what `doctor` calls the founding member at an index of [`Cluster::endpoints`].
pub fn member(cluster: &Cluster, place: usize) -> String {
    // PD numbers its members in the order of their addresses, whose ports the operating system has chosen.
    let own = &cluster.endpoints[place];
    let up_to_own = cluster.endpoints.iter().filter(|address| *address <= own);
    format!("pd {}", up_to_own.count())
}

/// Waits until `doctor` and the console report the symptom with a remedy. `server` is `pd ID` or `store ID`, or only the kind.
#[track_caller]
pub fn assert_names(cluster: &Cluster, symptom: Symptom, server: &str) {
    wait_until(
        cluster,
        &format!("names {symptom:?} of {server}"),
        |diagnosis| {
            diagnosis.find(symptom, server).is_some_and(|finding| {
                finding["advice"].is_string() && !(symptom.is_error() && diagnosis.has_succeeded)
            })
        },
    );
    // PD sees a server from which it is cut off as a silent one.
    let is_cut_off = matches!(symptom, Symptom::CutOffFromPd | Symptom::IsolatedMember);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut consoles = Vec::new();
        for console in cluster
            .endpoints
            .iter()
            .filter_map(|address| Diagnosis::of_console(cluster, address))
        {
            let silent = console.find(Symptom::Silent, server).filter(|_| is_cut_off);
            let finding = console.find(symptom, server).or(silent);
            if finding.is_some_and(|finding| finding["runbook"].is_string()) {
                return;
            }
            consoles.push(console);
        }
        assert!(
            Instant::now() < deadline,
            "no console names {symptom:?} of {server}: {consoles:#?}"
        );
        std::thread::sleep(RETRY);
    }
}

/// Waits until `doctor` reports neither an error nor the symptom of any server.
#[track_caller]
pub fn assert_cured(cluster: &Cluster, symptom: Symptom) {
    wait_until(cluster, &format!("drops {symptom:?}"), |diagnosis| {
        // A test may keep its files in memory, which is an error too.
        let is_error = |finding: &Value| {
            let message = finding["message"].as_str().unwrap_or_default();
            finding["level"] == "error" && !message.ends_with("is on tmpfs")
        };
        let findings = &diagnosis.findings;
        !findings.is_empty()
            && !findings.iter().any(is_error)
            && diagnosis.find(symptom, "").is_none()
    });
}

#[track_caller]
fn wait_until(cluster: &Cluster, what: &str, holds: impl Fn(&Diagnosis) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut diagnosis = Diagnosis::of(cluster);
        if holds(&diagnosis) {
            return;
        }
        diagnosis
            .findings
            .retain(|finding| finding["level"] != "ok");
        assert!(
            Instant::now() < deadline,
            "doctor never {what}: {diagnosis:#?}"
        );
        std::thread::sleep(RETRY);
    }
}
