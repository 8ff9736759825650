//! Runs the scripted races between transactions.

use crate::seeds;
use yadkv_simulation::run::{hot_key_races, races, serializable};

fn passes(race: fn(u64) -> Result<(), String>) {
    for seed in seeds::limited(0..4) {
        assert_eq!(race(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_pessimistic_lock_that_was_taken_again_fails_the_commit() {
    passes(races::relock);
}

#[test]
fn reads_resolve_a_lock_in_the_error_of_the_response() {
    passes(races::lock_in_response_error);
}

#[test]
fn a_pushed_transaction_validates_its_reads_again() {
    passes(serializable::pushed_after_validation);
}

#[test]
fn a_validation_resolves_the_lock_that_the_read_has_passed() {
    passes(serializable::pushed_writer_commits);
}

#[test]
fn readers_do_not_starve_a_small_serializable_transaction() {
    passes(serializable::readers_before_every_commit);
}

#[test]
fn a_key_whose_prewrite_was_lost_is_rolled_back() {
    passes(hot_key_races::lost_prewrite);
}

#[test]
fn a_refused_one_phase_commit_sends_no_rollback() {
    passes(hot_key_races::refused_prewrite);
}

#[test]
fn a_blind_write_does_not_commit_after_its_conflict() {
    passes(hot_key_races::blind_write_conflicts);
}

#[test]
fn an_undetermined_blind_write_overwrites_no_later_write() {
    passes(hot_key_races::blind_write_is_undetermined);
}

#[test]
fn a_second_attempt_locks_unless_opted_out_and_commits_only_its_writes() {
    passes(hot_key_races::second_attempt);
}

#[test]
fn a_client_with_short_attempts_resolves_a_dead_lock_holder() {
    passes(hot_key_races::dead_lock_holder);
}

#[test]
fn a_blind_write_is_not_acknowledged_above_the_next_timestamp() {
    passes(hot_key_races::blind_write_above_pd);
}

#[test]
fn an_escalated_insert_does_not_rely_on_the_prewrite_to_find_the_key() {
    passes(hot_key_races::escalated_insert);
}

#[test]
fn a_third_attempt_locks_all_keys_of_a_large_transaction() {
    passes(hot_key_races::many_contended_keys);
}

#[test]
fn retry_reports_success_if_the_work_has_committed_by_itself() {
    passes(hot_key_races::work_commits);
}
