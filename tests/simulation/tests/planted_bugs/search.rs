//! Finds the seed that exposes an injected bug.
//!
//! The pinned seed is tried first. Any change to a core can shift what a seed does, so a stale pin
//! is no failure: the search then tries all of the row's seeds in order. The exception is a seed
//! in the tutorial, because a reader runs it.

use crate::tutorial;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use yadkv_client::Isolation::Serializable;
use yadkv_simulation::planted::{Planted, set};
use yadkv_simulation::run::serializable::{self, Workload};
use yadkv_simulation::run::{
    caches, copies, hot_key_races, hot_keys, late_commit, outcomes, overload, races, run_untraced,
    service, slow_scans, transaction_model, watches,
};
use yadkv_simulation::{backup, etcd, fleet, recovery, seed, tenants};

/// The number of seeds tried per bug.
const SEEDS_MAX: u64 = 200;
const TABLE_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted_bugs/table.rs");

pub(crate) const ANY: Seeds = Seeds::of_cluster(0..SEEDS_MAX, |_| true);
/// The durability check needs no power loss, and therefore few seeds.
pub(crate) const FIRST_SEEDS: Seeds = Seeds::of_cluster(0..SEEDS_MAX / 10, |_| true);
pub(crate) const BUSY: Seeds = Seeds::of_cluster(0..SEEDS_MAX, |seed| !seed::is_idle(seed));
pub(crate) const FIRST_IDLE: Seeds = Seeds::of_cluster(0..SEEDS_MAX, seed::is_idle);
pub(crate) const CLIENT_GO: Seeds = Seeds::of_cluster(0..SEEDS_MAX, seed::has_client_go);
pub(crate) const IDLE: Seeds = Seeds::of_cluster(0..seed::WATCHES, seed::is_idle);
pub(crate) const RULES: Seeds = Seeds::of_cluster(0..seed::WATCHES, seed::has_rules);
pub(crate) const REPLICA_READS: Seeds =
    Seeds::of_cluster(0..seed::WATCHES, seed::has_replica_reads);
pub(crate) const WATCHES: Seeds = Seeds::of_cluster(seed::WATCHES..u64::MAX, |_| true);
pub(crate) const CACHES: Seeds = Seeds {
    scenario: Scenario::Caches,
    ..WATCHES
};
pub(crate) const LATE_COMMIT: Seeds = Seeds::of(Scenario::LateCommit);
pub(crate) const RELOCK: Seeds = Seeds::of(Scenario::Relock);
pub(crate) const COPY_BEFORE_APPLY: Seeds = Seeds::of(Scenario::CopyBeforeApply);
pub(crate) const COPY_AFTER_RESTART: Seeds = Seeds::of(Scenario::CopyAfterRestart);
pub(crate) const UNDETERMINED: Seeds = Seeds::of(Scenario::Undetermined);
pub(crate) const MODEL: Seeds = Seeds::of(Scenario::Model);
pub(crate) const SKEWED_WRITES: Seeds = Seeds::of(Scenario::SkewedWrites);
pub(crate) const ROTA: Seeds = Seeds::of(Scenario::Rota);
pub(crate) const PUSHED_AFTER_VALIDATION: Seeds = Seeds::of(Scenario::PushedAfterValidation);
pub(crate) const PUSHED_WRITER_COMMITS: Seeds = Seeds::of(Scenario::PushedWriterCommits);
pub(crate) const HOT_KEYS: Seeds = Seeds::of(Scenario::HotKeys);
pub(crate) const SERVICE: Seeds = Seeds::of(Scenario::Service);
pub(crate) const OVERLOAD: Seeds = Seeds::of(Scenario::Overload);
pub(crate) const SLOW_SCANS: Seeds = Seeds::of(Scenario::SlowScans);
pub(crate) const LOST_PREWRITE: Seeds = Seeds::of(Scenario::LostPrewrite);
pub(crate) const BLIND_ABOVE_PD: Seeds = Seeds::of(Scenario::BlindAbovePd);
pub(crate) const BLIND_CONFLICT: Seeds = Seeds::of(Scenario::BlindConflict);
pub(crate) const BLIND_UNDETERMINED: Seeds = Seeds::of(Scenario::BlindUndetermined);
pub(crate) const CRASH_WITHOUT_PD: Seeds = Seeds::of(Scenario::CrashWithoutPd);
pub(crate) const POWER_LOSS_WITHOUT_PD: Seeds = Seeds::of(Scenario::PowerLossWithoutPd);
pub(crate) const MERGE_ON_ONE_STORE: Seeds = Seeds::of(Scenario::MergeOnOneStore);
pub(crate) const BACKUP: Seeds = Seeds::of(Scenario::Backup);
pub(crate) const POINT_IN_TIME: Seeds = Seeds::of(Scenario::PointInTime);
pub(crate) const OPERATOR: Seeds = Seeds::of(Scenario::Operator);
pub(crate) const RECOVERY: Seeds = Seeds::of(Scenario::Recovery);
pub(crate) const MISTAKES: Seeds = Seeds::of(Scenario::Mistakes);
pub(crate) const TENANTS: Seeds = Seeds::of(Scenario::Tenants);
pub(crate) const ETCD: Seeds = Seeds::of(Scenario::Etcd);
pub(crate) const DEPOSED_LEADER: Seeds = Seeds::of(Scenario::DeposedLeader);
pub(crate) const FLEET: Seeds = Seeds::of(Scenario::Fleet);
pub(crate) const MISSING_VALUE: Seeds = Seeds::of(Scenario::MissingValue);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scenario {
    /// Clients under random faults, as `yadkv-simulation` runs them.
    Cluster,
    Caches,
    LateCommit,
    Relock,
    CopyBeforeApply,
    CopyAfterRestart,
    Undetermined,
    Model,
    SkewedWrites,
    Rota,
    PushedAfterValidation,
    PushedWriterCommits,
    HotKeys,
    Service,
    SlowScans,
    Overload,
    LostPrewrite,
    BlindAbovePd,
    BlindConflict,
    BlindUndetermined,
    CrashWithoutPd,
    PowerLossWithoutPd,
    MergeOnOneStore,
    Backup,
    PointInTime,
    Operator,
    Recovery,
    Mistakes,
    Tenants,
    Etcd,
    DeposedLeader,
    MissingValue,
    Fleet,
}

impl Scenario {
    /// Runs a seed and returns its failure.
    fn run(self, seed: u64, bug: Option<Planted>) -> Option<String> {
        set(bug);
        let failure = match self {
            Self::Cluster => run_untraced(seed).failure,
            Self::Caches => caches::run(seed).err(),
            Self::LateCommit => late_commit::run(seed).err(),
            Self::Relock => races::relock(seed).err(),
            Self::CopyBeforeApply => copies::copy_before_apply(seed).err(),
            Self::CopyAfterRestart => copies::copy_after_restart(seed).err(),
            Self::Undetermined => outcomes::undetermined(seed).err(),
            Self::Model => transaction_model::run(seed).err(),
            Self::SkewedWrites => serializable::run(seed, Workload::Accounts, Serializable).err(),
            Self::Rota => serializable::run(seed, Workload::Rota, Serializable).err(),
            Self::PushedAfterValidation => serializable::pushed_after_validation(seed).err(),
            Self::PushedWriterCommits => serializable::pushed_writer_commits(seed).err(),
            Self::HotKeys => hot_keys::run(seed).err(),
            Self::Service => service::run(seed).err(),
            Self::Overload => overload::run(seed).err(),
            Self::SlowScans => slow_scans::run(seed).err(),
            Self::LostPrewrite => hot_key_races::lost_prewrite(seed).err(),
            Self::BlindAbovePd => hot_key_races::blind_write_above_pd(seed).err(),
            Self::BlindConflict => hot_key_races::blind_write_conflicts(seed).err(),
            Self::BlindUndetermined => hot_key_races::blind_write_is_undetermined(seed).err(),
            Self::CrashWithoutPd => watches::write_without_pd(seed, false).err(),
            Self::PowerLossWithoutPd => watches::write_without_pd(seed, true).err(),
            Self::MergeOnOneStore => watches::merge_on_one_store(seed).err(),
            Self::Backup => backup::run(seed).err(),
            Self::PointInTime => backup::run_point_in_time(seed).err(),
            Self::Operator => backup::run_operator(seed).err(),
            Self::Recovery => recovery::run(seed).err(),
            Self::Mistakes => recovery::mistakes::run(seed).err(),
            Self::Tenants => tenants::run(seed).err(),
            Self::Etcd => etcd::run(seed).err(),
            Self::DeposedLeader => etcd::deposed_leader(seed).err(),
            Self::Fleet => fleet::random::run(seed).err(),
            Self::MissingValue => etcd::missing_value(seed).err(),
        };
        set(None);
        failure
    }

    /// Asserts that a seed passes without a bug. Many bugs share a seed, so the result is cached.
    fn assert_passes(self, seed: u64) {
        static PASSED: Mutex<BTreeSet<(Scenario, u64)>> = Mutex::new(BTreeSet::new());
        if PASSED.lock().unwrap().contains(&(self, seed)) {
            return;
        }
        let failure = self.run(seed, None);
        assert_eq!(failure, None, "seed {seed} fails without the bug as well");
        PASSED.lock().unwrap().insert((self, seed));
    }
}

/// The first [`SEEDS_MAX`] seeds of a range that satisfy a condition.
pub(crate) struct Seeds {
    scenario: Scenario,
    range: Range<u64>,
    condition: fn(u64) -> bool,
}

impl Seeds {
    const fn of(scenario: Scenario) -> Self {
        Self {
            scenario,
            range: 0..SEEDS_MAX,
            condition: |_| true,
        }
    }

    const fn of_cluster(range: Range<u64>, condition: fn(u64) -> bool) -> Self {
        Self {
            scenario: Scenario::Cluster,
            range,
            condition,
        }
    }

    fn iter(&self) -> impl Iterator<Item = u64> {
        let seeds = self.range.clone().filter(|seed| (self.condition)(*seed));
        seeds.take(SEEDS_MAX as usize)
    }
}

/// Locks the table and the tutorial. The tests run in parallel, and would overwrite each other's pins.
pub(crate) fn lock_files() -> MutexGuard<'static, ()> {
    static FILES: Mutex<()> = Mutex::new(());
    // One row's failure must not fail the other rows.
    FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A row of the table.
pub(crate) struct Row {
    /// The bug's name, with underscores.
    pub(crate) name: &'static str,
    pub(crate) pin: u64,
    pub(crate) seeds: Seeds,
    pub(crate) symptoms: &'static [&'static str],
}

impl Row {
    pub(crate) fn bug(&self) -> Planted {
        Planted::named(&self.name.replace('_', "-")).expect("the row names a bug")
    }

    /// Asserts that one of the row's seeds finds the bug, and passes without it.
    pub(crate) fn check(&self) {
        let seed = self.find_seed();
        let should_update = std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1");
        let _files = lock_files();
        if should_update && seed != self.pin {
            self.rewrite_pin(seed);
        }
        let name = self.bug().name();
        for command in tutorial::commands() {
            if command.bug != name {
                continue;
            }
            let is_runnable = self.seeds.scenario == Scenario::Cluster;
            assert!(
                is_runnable,
                "the binary does not run the scenario of {name}"
            );
            if command.seed != seed {
                assert!(
                    should_update,
                    "{}: {name} needs seed {seed}; run `UPDATE_GOLDENFILES=1 make planted-bugs`",
                    command.page
                );
                command.rewrite_seed(seed);
            }
        }
    }

    /// Returns the pin if it still shows a symptom, and otherwise the first seed that does.
    fn find_seed(&self) -> u64 {
        let name = self.bug().name();
        let is_searched = self.seeds.iter().any(|seed| seed == self.pin);
        assert!(is_searched, "the pin of {name} is not among its seeds");
        let pinned = self.seeds.scenario.run(self.pin, Some(self.bug()));
        if let Some(failure) = &pinned
            && self.is_expected(failure)
        {
            println!("{name} found by seed {}: {failure}", self.pin);
            self.seeds.scenario.assert_passes(self.pin);
            return self.pin;
        }
        // A pin that has just passed need not run again.
        let may_fail = |seed: &u64| *seed != self.pin || pinned.is_some();
        let seed = self.search(self.seeds.iter().filter(may_fail));
        println!(
            "the pin of {name} is stale: replace {} with {seed}",
            self.pin
        );
        seed
    }

    /// Returns the first seed that fails with the bug. It must show a symptom, and pass without the bug.
    fn search(&self, seeds: impl Iterator<Item = u64>) -> u64 {
        let name = self.bug().name();
        for seed in seeds {
            let Some(failure) = self.seeds.scenario.run(seed, Some(self.bug())) else {
                continue;
            };
            println!("{name} found by seed {seed}: {failure}");
            assert!(
                self.is_expected(&failure),
                "found in an unexpected way: {failure}"
            );
            self.seeds.scenario.assert_passes(seed);
            return seed;
        }
        panic!("no seed finds {name}");
    }

    fn is_expected(&self, failure: &str) -> bool {
        self.symptoms
            .iter()
            .any(|symptom| failure.contains(symptom))
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "it edits the test's source, outside any run"
    )]
    fn rewrite_pin(&self, seed: u64) {
        let table = std::fs::read_to_string(TABLE_FILE).unwrap();
        let old = format!(" {}: {},", self.name, self.pin);
        let new = format!(" {}: {seed},", self.name);
        assert!(table.contains(&old), "the table has no row with{old}");
        std::fs::write(TABLE_FILE, table.replace(&old, &new)).unwrap();
    }
}
