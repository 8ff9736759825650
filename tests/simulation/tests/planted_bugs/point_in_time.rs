//! The bugs of incremental and continuous backups.

use crate::found_by_scenario;
use yadkv_simulation::backup::run_point_in_time;
use yadkv_simulation::planted::Planted;

#[test]
fn finds_hole_ignored() {
    found_by_scenario(
        run_point_in_time,
        Planted::HoleIgnored,
        "differs from the model",
    );
}

#[test]
fn finds_interval_unresolved() {
    found_by_scenario(
        run_point_in_time,
        Planted::IntervalUnresolved,
        "differs from the model",
    );
}

#[test]
fn finds_too_old_ignored() {
    found_by_scenario(
        run_point_in_time,
        Planted::TooOldIgnored,
        "differs from the model",
    );
}

#[test]
fn finds_base_backdated() {
    found_by_scenario(
        run_point_in_time,
        Planted::BaseBackdated,
        "differs from the model",
    );
}

#[test]
fn finds_range_delete_skipped() {
    found_by_scenario(
        run_point_in_time,
        Planted::RangeDeleteSkipped,
        "differs from the model",
    );
}

#[test]
fn finds_merge_drops_versions() {
    found_by_scenario(
        run_point_in_time,
        Planted::MergeDropsVersions,
        "differs from the model",
    );
}

#[test]
fn finds_parent_pruned() {
    found_by_scenario(
        run_point_in_time,
        Planted::ParentPruned,
        "is not in the catalog",
    );
}

#[test]
fn finds_garbage_ignores_pins() {
    found_by_scenario(
        run_point_in_time,
        Planted::GarbageIgnoresPins,
        "the restore fails",
    );
}
