//! Random seeds must find every injected bug within [`SEEDS_MAX`] seeds, and the failing seed must
//! pass without the bug.
//!
//! `cargo test -p yadkv-simulation --features planted-bugs --test planted_bugs`
#![cfg(feature = "planted-bugs")]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod point_in_time;
mod watches;

use yadkv_simulation::fault::plan::Plan;
use yadkv_simulation::planted::{Planted, set};
use yadkv_simulation::run::{late_commit, run, run_plan, run_untraced};
use yadkv_simulation::seed::has_rules;
use yadkv_simulation::seed::{PERIOD, REPLICA_READS, has_client_go, is_idle};
use yadkv_simulation::shrink::{shrink, signature};
use yadkv_simulation::{backup, failure_report, recovery};

/// The number of seeds tried per bug.
const SEEDS_MAX: u64 = 200;

/// Injects a bug and runs seeds until one fails. Its message must contain one of `signs`.
fn found(bug: Planted, symptoms: &[&str]) {
    found_by(0..SEEDS_MAX, bug, symptoms);
}

/// Uses only the seeds with the replica-read and self-conflict workloads.
fn found_by_replica_reads(bug: Planted, symptoms: &[&str]) {
    let seeds = (REPLICA_READS..).step_by(PERIOD).take(SEEDS_MAX as usize);
    found_by(seeds, bug, symptoms);
}

fn found_by(seeds: impl Iterator<Item = u64>, bug: Planted, symptoms: &[&str]) {
    set(Some(bug));
    let failed = seeds
        .map(run_untraced)
        .find(|report| report.failure.is_some());
    set(None);
    let report = failed.unwrap_or_else(|| panic!("no seed finds {}", bug.name()));
    let failure = report.failure.unwrap();
    println!("{} found by seed {}: {failure}", bug.name(), report.seed);
    assert!(
        symptoms.iter().any(|sign| failure.contains(sign)),
        "found in an unexpected way: {failure}"
    );
    assert_eq!(
        run_untraced(report.seed).failure,
        None,
        "the seed fails without the bug as well"
    );
}

#[test]
fn finds_fsync_skipped() {
    found(Planted::FsyncSkipped, &LOST_WRITE);
}

/// The symptoms of a store that loses acknowledged writes.
const LOST_WRITE: [&str; 7] = [
    "not linearizable",
    "applies a different entry",
    "panic",
    "two leaders",
    "cannot open",
    "do not converge",
    "finds a difference",
];

/// Expects the durability check to fail, which needs no power loss and therefore few seeds.
fn found_by_durability_check(bug: Planted) {
    found_by(0..SEEDS_MAX / 10, bug, &["before it is durable"]);
}

#[test]
fn finds_sync_counts_for_later() {
    found_by_durability_check(Planted::SyncCountsForLater);
}

#[test]
fn finds_sync_counts_for_younger() {
    found_by_durability_check(Planted::SyncCountsForYounger);
}

#[test]
fn finds_round_overtakes() {
    found_by_durability_check(Planted::RoundOvertakes);
}

/// The symptoms of a stale raw or transactional read. If a transfer writes back what it has read,
/// the lost update is reported first.
const STALE_READ: [&str; 3] = ["not linearizable", "wrote it at", "was written"];

#[test]
fn finds_clock_before_engine() {
    found(Planted::ClockBeforeEngine, &STALE_READ);
}

#[test]
fn finds_engine_before_delegate() {
    found(Planted::EngineBeforeDelegate, &STALE_READ);
}

#[test]
fn finds_restarted_voter_votes() {
    found(
        Planted::RestartedVoterVotes,
        &["two lease holders", "not linearizable", "timestamp"],
    );
}

#[test]
fn finds_lease_kept_after_transfer() {
    found(
        Planted::LeaseKeptAfterTransfer,
        &["two lease holders", "not linearizable"],
    );
}

#[test]
fn finds_vote_before_hard_state() {
    found(
        Planted::VoteBeforeHardState,
        &[
            "two leaders",
            "applies a different entry",
            "two lease holders",
        ],
    );
}

#[test]
fn finds_unknown_size_told() {
    found(Planted::UnknownSizeTold, &["it has"]);
}

#[test]
fn finds_rests_while_values_expire() {
    found(Planted::RestsWhileValuesExpire, &["had a TTL"]);
}

#[test]
fn finds_beats_renew_leases() {
    // In an idle phase the bug shows differently, as an isolated leader that does not step down.
    let busy = (0..SEEDS_MAX).filter(|seed| !is_idle(*seed));
    found_by(
        busy,
        Planted::BeatsRenewLeases,
        &["two lease holders", "not linearizable"],
    );
}

/// Uses only the seeds that end with an idle phase.
fn found_when_idle(bug: Planted, sign: &str) {
    let quiet = (0..).filter(|seed| is_idle(*seed));
    found_by(quiet.take(SEEDS_MAX as usize), bug, &[sign]);
}

#[test]
fn finds_silence_wakes_all() {
    found_when_idle(Planted::SilenceWakesAll, "and that wakes");
}

#[test]
fn finds_rests_with_all_only() {
    found_when_idle(Planted::RestsWithAllOnly, "never hibernate");
}

#[test]
fn finds_rests_cut_off() {
    found_when_idle(Planted::RestsCutOff, "leads region");
}

#[test]
fn finds_restart_unnoticed() {
    found_when_idle(Planted::RestartUnnoticed, "followers wait for it");
}

#[test]
fn finds_moves_uncounted() {
    found(Planted::MovesUncounted, &["wrong scheduler counts"]);
}

#[test]
fn finds_lost_replicas_isolate() {
    found(
        Planted::LostReplicasIsolate,
        &["is drained", "do not converge"],
    );
}

#[test]
fn finds_rules_forget_voters() {
    let seeds = (0..).filter(|seed| has_rules(*seed));
    let seeds = seeds.take(SEEDS_MAX as usize);
    found_by(seeds, Planted::RulesForgetVoters, &["violates its rule on"]);
}

#[test]
fn finds_tso_bound_read_too_early() {
    found(Planted::TsoBoundReadTooEarly, &["timestamp"]);
}

#[test]
fn finds_lease_renewed_during_split() {
    found(
        Planted::LeaseRenewedDuringSplit,
        &["two lease holders", "not linearizable"],
    );
}

#[test]
fn finds_epoch_unchecked_at_apply() {
    let symptoms = [
        "not linearizable",
        "do not converge",
        "finds a difference",
        "panic",
        "although it was committed at",
    ];
    found(Planted::EpochUncheckedAtApply, &symptoms);
}

#[test]
fn finds_split_not_synced() {
    let symptoms = [
        "not linearizable",
        "two leaders",
        "applies a different entry",
        "do not converge",
        "finds a difference",
        "panic",
        "cannot open",
        "two lease holders",
    ];
    found(Planted::SplitNotSynced, &symptoms);
}

#[test]
fn finds_log_truncated_before_flush() {
    found(Planted::LogTruncatedBeforeFlush, &["cannot open"]);
}

#[test]
fn finds_log_kept_on_resume() {
    found(Planted::LogKeptOnResume, &["cannot open"]);
}

#[test]
fn finds_reset_not_synced() {
    found_by_durability_check(Planted::ResetNotSynced);
}

#[test]
fn finds_snapshot_ahead_of_data() {
    found(
        Planted::SnapshotAheadOfData,
        &[
            "wrote it at",
            "do not converge",
            "finds a difference",
            "not linearizable",
            "panic",
            "two lease holders",
        ],
    );
}

#[test]
fn finds_old_data_kept() {
    found(
        Planted::OldDataKept,
        &["do not converge", "finds a difference", "not linearizable"],
    );
}

#[test]
fn finds_members_under_old_epoch() {
    let symptoms = [
        "do not converge",
        "finds a difference",
        "not linearizable",
        "panic",
        "map",
        // A replica that was destroyed because of stale membership receives entries to apply.
        "not open for apply",
    ];
    found(Planted::MembersUnderOldEpoch, &symptoms);
}

#[test]
fn finds_lease_kept_by_merge() {
    let symptoms = ["two lease holders", "not linearizable"];
    found(Planted::LeaseKeptByMerge, &symptoms);
}

#[test]
fn finds_merge_not_synced() {
    let symptoms = [
        "cannot open",
        "do not converge",
        "finds a difference",
        "not linearizable",
    ];
    found(Planted::MergeNotSynced, &symptoms);
}

#[test]
fn finds_rollback_without_proof() {
    let symptoms = [
        "two lease holders",
        "do not converge",
        "finds a difference",
        "not linearizable",
        "apply fails",
    ];
    found(Planted::RollbackWithoutProof, &symptoms);
}

#[test]
fn finds_check_not_paused() {
    found(Planted::CheckNotPaused, &["finds a difference"]);
}

#[test]
fn finds_damaged_file_discarded_early() {
    let symptoms = ["not linearizable", "do not converge", "finds a difference"];
    found(Planted::DamagedFileDiscardedEarly, &symptoms);
}

#[test]
fn finds_damage_read_as_missing() {
    found(Planted::DamageReadAsMissing, &["not linearizable"]);
}

#[test]
fn finds_write_past_rows() {
    found(Planted::WritePastRows, &["not linearizable"]);
}

#[test]
fn finds_pd_log_truncated_before_sync() {
    found(Planted::PdLogTruncatedBeforeSync, &["cannot open"]);
}

#[test]
fn finds_pd_old_state_kept() {
    let symptoms = ["has a different state", "cannot open", "do not converge"];
    found(Planted::PdOldStateKept, &symptoms);
}

#[test]
fn finds_pd_log_kept_on_resume() {
    found(Planted::PdLogKeptOnResume, &["cannot open"]);
}

#[test]
fn finds_pd_lost_member_counts() {
    let symptoms = [
        "has a different state",
        "timestamp",
        "two leaders",
        "cannot open",
        "do not converge",
        "not linearizable",
        "panic",
        "map",
    ];
    found(Planted::PdLostMemberCounts, &symptoms);
}

#[test]
fn failing_seed_shrinks_to_a_short_report() {
    set(Some(Planted::FsyncSkipped));
    let whole = run(0).failure.expect("seed 0 finds the bug");
    let shrunk = shrink(0).expect("it fails again");
    let ended = run_plan(&shrunk.plan);
    let text = failure_report::render(&ended, &shrunk.failure);
    set(None);
    println!("{text}");
    assert_eq!(ended.failure.as_ref(), Some(&shrunk.failure), "it repeats");
    assert_eq!(
        signature(&shrunk.failure),
        signature(&whole),
        "the violation is the same"
    );
    assert!(shrunk.actions.1 <= 2, "{:?} actions", shrunk.actions);
    assert!(text.lines().count() <= 60);
    let ends = ["loses power", "crashes"];
    assert!(ends.iter().any(|end| text.contains(end)) && text.contains("VIOLATION: "));
    assert!(text.ends_with(&format!("{} --planted fsync-skipped", shrunk.plan)));
    assert_ne!(shrunk.plan, Plan::of(0));
    assert_eq!(run_plan(&shrunk.plan).failure, None, "without the bug");
}

#[test]
fn finds_latch_freed_early() {
    found(
        Planted::LatchFreedEarly,
        &[
            "lost update",
            "finds",
            "although",
            "was written",
            "latches are held",
        ],
    );
}

#[test]
fn finds_repeated_prewrite_locks() {
    found(Planted::RepeatedPrewriteLocks, &PARTIAL_COMMIT);
}

#[test]
fn finds_mark_forgotten() {
    found(Planted::MarkForgotten, &PARTIAL_COMMIT);
}

#[test]
fn finds_commit_below_minimum() {
    found(Planted::CommitBelowMinimum, &PARTIAL_COMMIT);
}

/// The symptoms of a read that does not match its snapshot.
const TORN_READ: [&str; 5] = [
    "although",
    "finds",
    "no order",
    "lost update",
    "was written",
];

#[test]
fn finds_mark_raised_late() {
    found(Planted::MarkRaisedLate, &TORN_READ);
}

#[test]
fn finds_coming_unseen() {
    found(Planted::ComingUnseen, &TORN_READ);
}

#[test]
fn finds_coming_dropped_early() {
    found(Planted::ComingDroppedEarly, &TORN_READ);
}

#[test]
fn finds_mark_not_synced() {
    found(Planted::MarkNotSynced, &TORN_READ);
}

#[test]
fn finds_async_primary_rolled_back() {
    found(Planted::AsyncPrimaryRolledBack, &PARTIAL_COMMIT);
}

/// The symptoms of a transaction that committed partly, or was rolled back after its
/// acknowledgement.
const PARTIAL_COMMIT: [&str; 8] = [
    "although",
    "finds",
    "no order",
    "lost update",
    "was written",
    "counted",
    "whose outcome is",
    "cannot be",
];

#[test]
fn finds_verdict_kept_over_terms() {
    found_by_replica_reads(Planted::VerdictKeptOverTerms, &PARTIAL_COMMIT);
}

#[test]
fn finds_state_before_lock() {
    found(Planted::StateBeforeLock, &TORN_READ);
}

#[test]
fn finds_secondary_unmarked() {
    found(Planted::SecondaryUnmarked, &PARTIAL_COMMIT);
}

#[test]
fn finds_stale_lock_decides() {
    found_by_client_go(Planted::StaleLockDecides, &PARTIAL_COMMIT);
}

#[test]
fn finds_mark_kept_over_merge() {
    found_by_replica_reads(Planted::MarkKeptOverMerge, &["although it was read"]);
}

#[test]
fn finds_waiter_not_woken() {
    found(Planted::WaiterNotWoken, &["which is unlocked there"]);
}

#[test]
fn finds_old_start_accepted() {
    found_by_scenario(late_commit::run, Planted::OldStartAccepted, "lost update");
}

#[test]
fn finds_read_below_safe_point() {
    found(Planted::ReadBelowSafePoint, &TORN_READ);
}

#[test]
fn finds_verdict_unconfirmed() {
    let symptoms = ["although it was deleted", "learns that a key exists"];
    found_by_replica_reads(Planted::VerdictUnconfirmed, &symptoms);
}

#[test]
fn finds_resolved_one_page() {
    found_by_replica_reads(Planted::ResolvedOnePage, &["although all its locks"]);
}

#[test]
fn finds_sweep_without_latch() {
    found(Planted::SweepWithoutLatch, &PARTIAL_COMMIT);
}

#[test]
fn finds_cleanup_of_async_primary() {
    found(Planted::CleanupOfAsyncPrimary, &PARTIAL_COMMIT);
}

#[test]
fn finds_resolver_trusted() {
    found(Planted::ResolverTrusted, &PARTIAL_COMMIT);
}

fn found_by_client_go(bug: Planted, symptoms: &[&str]) {
    found_by(
        (0..SEEDS_MAX).filter(|seed| has_client_go(*seed)),
        bug,
        symptoms,
    );
}

#[test]
fn finds_pessimistic_lock_decides() {
    found_by_client_go(Planted::PessimisticLockDecides, &["although"]);
}

#[test]
fn finds_async_commit_decided_early() {
    found_by_client_go(Planted::AsyncCommitDecidedEarly, &["although"]);
}

#[test]
fn finds_status_keeps_max_ts() {
    found_by_client_go(Planted::StatusKeepsMaxTs, &["had passed its lock"]);
}

#[test]
fn finds_wait_outlives_hibernation() {
    let seeds = (0..SEEDS_MAX).filter(|seed| is_idle(*seed));
    found_by(seeds, Planted::WaitOutlivesHibernation, &["unanswered"]);
}

fn found_by_backups(bug: Planted, symptom: &str) {
    found_by_scenario(backup::run, bug, symptom);
}

/// As [`found`], but with the seeds of the backup or the recovery simulation.
fn found_by_scenario<R>(run: fn(u64) -> Result<R, String>, bug: Planted, symptom: &str) {
    set(Some(bug));
    let failed = (0..SEEDS_MAX).find_map(|seed| Some((seed, run(seed).err()?)));
    set(None);
    let (seed, failure) = failed.unwrap_or_else(|| panic!("no seed finds {}", bug.name()));
    println!("{} found by seed {seed}: {failure}", bug.name());
    assert!(
        failure.contains(symptom),
        "found in an unexpected way: {failure}"
    );
    assert_eq!(
        run(seed).err(),
        None,
        "the seed fails without the bug as well"
    );
}

#[test]
fn backups_find_upload_unconfirmed() {
    found_by_backups(Planted::UploadUnconfirmed, "is missing");
}

#[test]
fn backups_find_manifest_overwritten() {
    found_by_backups(Planted::ManifestOverwritten, "is not in the catalog");
}

#[test]
fn backups_find_pins_ignored() {
    found_by_backups(Planted::PinsIgnored, "the restore fails");
}

#[test]
fn backups_find_ingest_ignores_fence() {
    found_by_backups(Planted::IngestIgnoresFence, "overwrites a later write");
}

#[test]
fn backups_find_ttl_extended() {
    found_by_backups(Planted::TtlExtended, "expiry");
}

#[test]
fn backups_find_ingest_stops_clock() {
    found_by_backups(Planted::IngestStopsClock, "has not expired");
}

#[test]
fn backups_find_timestamp_before_fence() {
    found_by_backups(Planted::TimestampBeforeFence, "snapshot has changed");
}

#[test]
fn backups_find_cluster_unchecked() {
    found_by_backups(Planted::ClusterUnchecked, "another cluster");
}

#[test]
fn backups_find_barrier_omitted() {
    found_by_backups(Planted::BarrierOmitted, "too old");
}

#[test]
fn backups_find_reads_ignore_fence() {
    found_by_backups(Planted::ReadsIgnoreFence, "during the restore");
}

#[test]
fn backups_find_export_rereads_engine() {
    found_by_backups(Planted::ExportRereadsEngine, "at the backup's timestamp");
}

#[test]
fn recoveries_find_recovery_drops_log_tail() {
    found_by_scenario(
        recovery::run,
        Planted::RecoveryDropsLogTail,
        "which a survivor held",
    );
}

#[test]
fn recoveries_find_survivor_not_clipped() {
    found_by_scenario(recovery::run, Planted::SurvivorNotClipped, "overlap");
}

#[test]
fn recoveries_find_lost_store_accepted() {
    found_by_scenario(
        recovery::run,
        Planted::LostStoreAccepted,
        "lost stores have returned",
    );
}

#[test]
fn recoveries_find_old_generation_serves() {
    found_by_scenario(recovery::run, Planted::OldGenerationServes, "old PD");
}

#[test]
fn recoveries_find_ceiling_ignored() {
    found_by_scenario(recovery::run, Planted::CeilingIgnored, "does not follow");
}
