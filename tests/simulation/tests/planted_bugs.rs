//! Random seeds must find every injected bug within [`SEEDS_MAX`] seeds, and the failing seed must
//! pass without the bug.
//!
//! `cargo test -p yadkv-simulation --features planted-bugs --test planted_bugs`
#![cfg(feature = "planted-bugs")]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use yadkv_simulation::failure_report;
use yadkv_simulation::fault::plan::Plan;
use yadkv_simulation::planted::{Planted, set};
use yadkv_simulation::run::{run, run_plan};
use yadkv_simulation::seed::has_rules;
use yadkv_simulation::seed::{DOUBTS, PERIOD, has_client_go, is_idle};
use yadkv_simulation::shrink::{law, shrink};

/// The number of seeds tried per bug.
const SEEDS_MAX: u64 = 200;

/// Injects a bug and runs seeds until one fails. Its message must contain one of `signs`.
fn found(bug: Planted, signs: &[&str]) {
    found_by(0..SEEDS_MAX, bug, signs);
}

/// Uses only the seeds with the replica-read and self-conflict workloads.
fn found_by_doubts(bug: Planted, signs: &[&str]) {
    let seeds = (DOUBTS..).step_by(PERIOD).take(SEEDS_MAX as usize);
    found_by(seeds, bug, signs);
}

fn found_by(seeds: impl Iterator<Item = u64>, bug: Planted, signs: &[&str]) {
    set(Some(bug));
    let failed = seeds.map(run).find(|report| report.failure.is_some());
    set(None);
    let report = failed.unwrap_or_else(|| panic!("no seed finds {}", bug.name()));
    let failure = report.failure.unwrap();
    println!("{} found by seed {}: {failure}", bug.name(), report.seed);
    assert!(
        signs.iter().any(|sign| failure.contains(sign)),
        "found in an unexpected way: {failure}"
    );
    assert_eq!(
        run(report.seed).failure,
        None,
        "the seed fails without the bug as well"
    );
}

#[test]
fn a_skipped_fsync() {
    found(Planted::FsyncSkipped, &FORGETFUL);
}

/// The symptoms of a store that loses acknowledged writes.
const FORGETFUL: [&str; 7] = [
    "not linearizable",
    "applies a different entry",
    "panic",
    "two leaders",
    "cannot open",
    "do not converge",
    "finds a difference",
];

/// Expects the durability check to fail, which needs no power loss and therefore few seeds.
fn found_as_it_leaves(bug: Planted) {
    found_by(0..SEEDS_MAX / 10, bug, &["before it is durable"]);
}

#[test]
fn a_sync_that_counts_for_what_was_written_later() {
    found_as_it_leaves(Planted::SyncCountsForLater);
}

#[test]
fn a_sync_that_counts_for_those_that_began_after_it() {
    found_as_it_leaves(Planted::SyncCountsForYounger);
}

#[test]
fn an_answer_that_overtakes_what_was_written_before() {
    found_as_it_leaves(Planted::RoundOvertakes);
}

/// The symptoms of a stale raw or transactional read.
const STALE_READ: [&str; 2] = ["not linearizable", "wrote it at"];

#[test]
fn a_clock_read_before_the_engine() {
    found(Planted::ClockBeforeEngine, &STALE_READ);
}

#[test]
fn an_engine_read_before_the_delegate() {
    found(Planted::EngineBeforeDelegate, &STALE_READ);
}

#[test]
fn a_restarted_voter_that_votes() {
    found(
        Planted::RestartedVoterVotes,
        &["two lease holders", "not linearizable", "timestamp"],
    );
}

#[test]
fn a_lease_kept_after_a_transfer() {
    found(
        Planted::LeaseKeptAfterTransfer,
        &["two lease holders", "not linearizable"],
    );
}

#[test]
fn a_vote_sent_before_the_hard_state() {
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
fn a_size_that_is_told_before_it_is_known() {
    found(Planted::UnknownSizeTold, &["it has"]);
}

#[test]
fn a_region_that_rests_although_its_clock_has_to_move_on() {
    found(Planted::RestsWhileValuesExpire, &["had a TTL"]);
}

#[test]
fn a_lease_that_beats_between_stores_renew() {
    // In an idle phase the bug shows differently, as an isolated leader that does not step down.
    let busy = (0..SEEDS_MAX).filter(|seed| !is_idle(*seed));
    found_by(
        busy,
        Planted::BeatsRenewLeases,
        &["two lease holders", "not linearizable"],
    );
}

/// Uses only the seeds that end with an idle phase.
fn found_by_quiet(bug: Planted, sign: &str) {
    let quiet = (0..).filter(|seed| is_idle(*seed));
    found_by(quiet.take(SEEDS_MAX as usize), bug, &[sign]);
}

#[test]
fn a_silent_store_that_wakes_what_others_lead() {
    found_by_quiet(Planted::SilenceWakesAll, "and that wakes");
}

#[test]
fn regions_that_rest_only_if_all_stores_are_alive() {
    found_by_quiet(Planted::RestsWithAllOnly, "never hibernate");
}

#[test]
fn a_leader_that_rests_on_although_it_is_cut_off() {
    found_by_quiet(Planted::RestsCutOff, "leads region");
}

#[test]
fn a_store_that_starts_anew_and_is_taken_for_the_one_that_led() {
    found_by_quiet(Planted::RestartUnnoticed, "followers wait for it");
}

#[test]
fn moves_that_are_not_counted() {
    found(Planted::MovesUncounted, &["wrong scheduler counts"]);
}

#[test]
fn replicas_that_keep_others_out_of_their_zone_although_they_have_to_go() {
    found(
        Planted::LostReplicasIsolate,
        &["is drained", "do not converge"],
    );
}

#[test]
fn replicas_that_stay_where_no_rule_wants_them() {
    let seeds = (0..).filter(|seed| has_rules(*seed));
    let seeds = seeds.take(SEEDS_MAX as usize);
    found_by(seeds, Planted::RulesForgetVoters, &["violates its rule on"]);
}

#[test]
fn a_timestamp_bound_read_too_early() {
    found(Planted::TsoBoundReadTooEarly, &["timestamp"]);
}

#[test]
fn a_lease_renewed_during_a_split() {
    found(
        Planted::LeaseRenewedDuringSplit,
        &["two lease holders", "not linearizable"],
    );
}

#[test]
fn an_epoch_that_is_not_checked_when_applied() {
    let signs = [
        "not linearizable",
        "do not converge",
        "finds a difference",
        "panic",
        "although it was committed at",
    ];
    found(Planted::EpochUncheckedAtApply, &signs);
}

#[test]
fn a_split_that_is_not_synced() {
    let signs = [
        "not linearizable",
        "two leaders",
        "applies a different entry",
        "do not converge",
        "finds a difference",
        "panic",
        "cannot open",
        "two lease holders",
    ];
    found(Planted::SplitNotSynced, &signs);
}

#[test]
fn a_log_truncated_before_the_data_is_flushed() {
    found(Planted::LogTruncatedBeforeFlush, &["cannot open"]);
}

#[test]
fn a_log_that_is_kept_when_an_installation_goes_on() {
    found(Planted::LogKeptOnResume, &["cannot open"]);
}

#[test]
fn a_reset_of_a_log_that_is_not_synced() {
    found_as_it_leaves(Planted::ResetNotSynced);
}

#[test]
fn a_snapshot_ahead_of_its_data() {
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
fn a_snapshot_over_old_data() {
    found(
        Planted::OldDataKept,
        &["do not converge", "finds a difference", "not linearizable"],
    );
}

#[test]
fn members_that_change_under_the_old_epoch() {
    let signs = [
        "do not converge",
        "finds a difference",
        "not linearizable",
        "panic",
        "map",
        // A replica that was destroyed because of stale membership receives entries to apply.
        "not open for apply",
    ];
    found(Planted::MembersUnderOldEpoch, &signs);
}

#[test]
fn a_lease_kept_by_a_merge() {
    let signs = ["two lease holders", "not linearizable"];
    found(Planted::LeaseKeptByMerge, &signs);
}

#[test]
fn a_merge_that_is_not_synced() {
    let signs = [
        "cannot open",
        "do not converge",
        "finds a difference",
        "not linearizable",
    ];
    found(Planted::MergeNotSynced, &signs);
}

#[test]
fn a_rollback_without_proof() {
    let signs = [
        "two lease holders",
        "do not converge",
        "finds a difference",
        "not linearizable",
        "apply fails",
    ];
    found(Planted::RollbackWithoutProof, &signs);
}

#[test]
fn a_check_that_does_not_pause() {
    found(Planted::CheckNotPaused, &["finds a difference"]);
}

#[test]
fn a_damaged_file_that_is_taken_away_early() {
    let signs = ["not linearizable", "do not converge", "finds a difference"];
    found(Planted::DamagedFileDiscardedEarly, &signs);
}

#[test]
fn damage_that_is_read_as_nothing() {
    found(Planted::DamageReadAsMissing, &["not linearizable"]);
}

#[test]
fn a_write_past_the_row_cache() {
    found(Planted::WritePastRows, &["not linearizable"]);
}

#[test]
fn a_placement_drivers_log_truncated_before_its_state_is_synced() {
    found(Planted::PdLogTruncatedBeforeSync, &["cannot open"]);
}

#[test]
fn a_snapshot_over_the_old_state_of_a_placement_driver() {
    let signs = ["has a different state", "cannot open", "do not converge"];
    found(Planted::PdOldStateKept, &signs);
}

#[test]
fn a_placement_drivers_log_that_is_kept_when_an_installation_goes_on() {
    found(Planted::PdLogKeptOnResume, &["cannot open"]);
}

#[test]
fn a_placement_driver_that_lost_its_directory_and_counts() {
    let signs = [
        "has a different state",
        "timestamp",
        "two leaders",
        "cannot open",
        "do not converge",
        "not linearizable",
        "panic",
        "map",
    ];
    found(Planted::PdLostMemberCounts, &signs);
}

#[test]
fn a_failing_seed_shrinks_to_a_story() {
    set(Some(Planted::FsyncSkipped));
    let whole = run(0).failure.expect("seed 0 finds the bug");
    let shrunk = shrink(0).expect("it fails again");
    let ended = run_plan(&shrunk.plan);
    let story = failure_report::tell(&ended, &shrunk.failure);
    set(None);
    println!("{story}");
    assert_eq!(ended.failure.as_ref(), Some(&shrunk.failure), "it repeats");
    assert_eq!(
        law(&shrunk.failure),
        law(&whole),
        "the violation is the same"
    );
    assert!(shrunk.actions.1 <= 2, "{:?} actions", shrunk.actions);
    assert!(story.lines().count() <= 60);
    let ends = ["loses power", "crashes"];
    assert!(ends.iter().any(|end| story.contains(end)) && story.contains("VIOLATION: "));
    assert!(story.ends_with(&format!("{} --planted fsync-skipped", shrunk.plan)));
    assert_ne!(shrunk.plan, Plan::of(0));
    assert_eq!(run_plan(&shrunk.plan).failure, None, "without the bug");
}

#[test]
fn latches_that_are_free_before_the_outcome_is_known() {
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
fn a_prewrite_that_comes_again_and_locks() {
    found(Planted::RepeatedPrewriteLocks, &HALF);
}

#[test]
fn a_rollback_that_leaves_no_trace() {
    found(Planted::MarkForgotten, &HALF);
}

#[test]
fn a_commit_below_what_readers_have_pushed_it_to() {
    found(Planted::CommitBelowMinimum, &HALF);
}

/// The symptoms of a read that does not match its snapshot.
const TORN: [&str; 5] = [
    "although",
    "finds",
    "no order",
    "lost update",
    "was written",
];

#[test]
fn a_read_that_tells_late_how_far_it_looks() {
    found(Planted::MarkRaisedLate, &TORN);
}

#[test]
fn a_read_past_what_is_being_committed() {
    found(Planted::ComingUnseen, &TORN);
}

#[test]
fn what_is_being_committed_and_hidden_early() {
    found(Planted::ComingDroppedEarly, &TORN);
}

#[test]
fn a_new_leader_that_does_not_know_how_far_was_read() {
    found(Planted::MarkNotSynced, &TORN);
}

#[test]
fn a_transaction_that_its_locks_have_committed_and_somebody_rolls_back() {
    found(Planted::AsyncPrimaryRolledBack, &HALF);
}

/// The symptoms of a transaction that committed partly, or was rolled back after its
/// acknowledgement.
const HALF: [&str; 8] = [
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
fn a_verdict_that_outlives_its_term() {
    found_by_doubts(Planted::VerdictKeptOverTerms, &HALF);
}

#[test]
fn a_read_that_looks_for_a_lock_last() {
    found(Planted::StateBeforeLock, &TORN);
}

#[test]
fn a_key_that_is_locked_after_all() {
    found(Planted::SecondaryUnmarked, &HALF);
}

#[test]
fn a_lock_for_a_transaction_that_has_ended() {
    found_by_client_go(Planted::StaleLockDecides, &HALF);
}

#[test]
fn a_commit_after_a_merge_by_what_was_read_of_one_part() {
    found_by_doubts(Planted::MarkKeptOverMerge, &["although it was read"]);
}

#[test]
fn a_waiter_that_nobody_wakes() {
    found(Planted::WaiterNotWoken, &["which is unlocked there"]);
}

#[test]
fn a_transaction_that_begins_before_the_safe_point() {
    found(Planted::OldStartAccepted, &HALF);
}

#[test]
fn a_read_before_the_safe_point() {
    found(Planted::ReadBelowSafePoint, &TORN);
}

#[test]
fn a_refusal_by_who_leads_no_more() {
    let signs = ["although it was deleted", "learns that a key exists"];
    found_by_doubts(Planted::VerdictUnconfirmed, &signs);
}

#[test]
fn locks_that_are_ended_in_part() {
    found_by_doubts(Planted::ResolvedOnePage, &["although all its locks"]);
}

#[test]
fn a_sweep_that_keeps_nobody_away() {
    found(Planted::SweepWithoutLatch, &HALF);
}

#[test]
fn a_cleanup_of_what_its_locks_have_committed() {
    found(Planted::CleanupOfAsyncPrimary, &HALF);
}

#[test]
fn a_store_that_trusts_every_resolver() {
    found(Planted::ResolverTrusted, &HALF);
}

fn found_by_client_go(bug: Planted, signs: &[&str]) {
    found_by(
        (0..SEEDS_MAX).filter(|seed| has_client_go(*seed)),
        bug,
        signs,
    );
}

#[test]
fn a_resolver_that_trusts_a_pessimistic_lock() {
    found_by_client_go(Planted::PessimisticLockDecides, &["although"]);
}

#[test]
fn an_async_commit_that_is_decided_before_its_ttl() {
    found_by_client_go(Planted::AsyncCommitDecidedEarly, &["although"]);
}

#[test]
fn a_status_check_that_does_not_raise_max_ts() {
    found_by_client_go(Planted::StatusKeepsMaxTs, &["had passed its lock"]);
}

#[test]
fn a_lock_wait_that_hibernation_makes_endless() {
    let seeds = (0..SEEDS_MAX).filter(|seed| is_idle(*seed));
    found_by(seeds, Planted::WaitOutlivesHibernation, &["unanswered"]);
}
