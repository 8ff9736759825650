//! The injected bugs of closed timestamps, stale reads and watches.

use crate::{SEEDS_MAX, found_by, found_by_scenario};
use yadkv_simulation::planted::Planted;
use yadkv_simulation::run::watches;
use yadkv_simulation::seed::WATCHES;

fn found_by_watches(bug: Planted, symptoms: &[&str]) {
    found_by(WATCHES..WATCHES + SEEDS_MAX, bug, symptoms);
}

/// The symptoms of a timestamp that is closed or resolved too early, or of a change that is dropped.
const SKIPPED_CHANGE: [&str; 4] = [
    "closed timestamp",
    "below a checkpoint",
    "misses the change",
    "a stale read",
];

#[test]
fn finds_closed_without_quorum() {
    found_by_watches(Planted::ClosedWithoutQuorum, &SKIPPED_CHANGE);
}

#[test]
fn finds_vote_without_floor() {
    found_by_scenario(
        |seed| watches::write_without_pd(seed, false),
        Planted::VoteWithoutFloor,
        "closed timestamp",
    );
}

#[test]
fn finds_floor_not_synced() {
    found_by_scenario(
        |seed| watches::write_without_pd(seed, true),
        Planted::FloorNotSynced,
        "closed timestamp",
    );
}

#[test]
fn finds_closing_ignores_memory_locks() {
    found_by_watches(Planted::ClosingIgnoresMemoryLocks, &SKIPPED_CHANGE);
}

#[test]
fn finds_closes_during_merge() {
    found_by_scenario(
        watches::merge_on_one_store,
        Planted::ClosesDuringMerge,
        "closed timestamp",
    );
}

#[test]
fn finds_closed_before_applied() {
    found_by_watches(Planted::ClosedBeforeApplied, &SKIPPED_CHANGE);
}

#[test]
fn finds_stale_read_unchecked() {
    found_by_watches(Planted::StaleReadUnchecked, &["a stale read"]);
}

#[test]
fn finds_checkpoint_overtakes() {
    found_by_watches(Planted::CheckpointOvertakes, &SKIPPED_CHANGE);
}

#[test]
fn finds_scan_misses_live_changes() {
    found_by_watches(Planted::ScanMissesLiveChanges, &SKIPPED_CHANGE);
}

#[test]
fn finds_moved_version_is_change() {
    found_by_watches(
        Planted::MovedVersionIsChange,
        &["out of order", "previous value"],
    );
}

#[test]
fn finds_failed_swap_is_change() {
    found_by_watches(
        Planted::FailedSwapIsChange,
        &["apply publishes", "same timestamp"],
    );
}

#[test]
fn finds_merge_drops_changes() {
    found_by_watches(
        Planted::MergeDropsChanges,
        &["apply publishes", "misses the change"],
    );
}

#[test]
fn finds_history_loss_unchecked() {
    found_by_watches(Planted::HistoryLossUnchecked, &SKIPPED_CHANGE);
}

#[test]
fn finds_history_not_sent() {
    found_by_watches(Planted::HistoryNotSent, &SKIPPED_CHANGE);
}

#[test]
fn finds_snapshot_keeps_spans() {
    found_by_watches(Planted::SnapshotKeepsSpans, &SKIPPED_CHANGE);
}

#[test]
fn finds_new_leader_stops_recording() {
    found_by_watches(Planted::NewLeaderStopsRecording, &["history must exist"]);
}

#[test]
fn finds_stamp_per_entry() {
    found_by_watches(Planted::StampPerEntry, &["same timestamp"]);
}

#[test]
fn finds_locks_ignored_by_resolved() {
    found_by_watches(Planted::LocksIgnoredByResolved, &SKIPPED_CHANGE);
}

#[test]
fn finds_overflow_drops_silently() {
    found_by_watches(Planted::OverflowDropsSilently, &SKIPPED_CHANGE);
}

#[test]
fn finds_resume_skips_first_timestamp() {
    found_by_watches(Planted::ResumeSkipsFirstTimestamp, &SKIPPED_CHANGE);
}
