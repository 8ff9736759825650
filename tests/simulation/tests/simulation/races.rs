//! Runs the scripted races between transactions and between raw writes.

use crate::seeds;
use yadkv_simulation::run::{
    copies, hot_key_races, outcomes, races, serializable, transaction_model,
};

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
    passes(|seed| serializable::readers_before_every_commit(seed, false));
    passes(|seed| serializable::readers_before_every_commit(seed, true));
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

#[test]
fn a_write_whose_response_is_lost_changes_each_key_once() {
    passes(copies::lost_response);
}

#[test]
fn a_swap_whose_response_is_lost_gets_its_first_result() {
    passes(copies::lost_swap);
}

#[test]
fn a_first_copy_that_arrives_last_has_no_effect() {
    passes(copies::first_copy_arrives_last);
}

#[test]
fn a_new_leader_applies_its_log_before_it_judges_a_copy() {
    passes(copies::copy_before_apply);
}

#[test]
fn a_copy_has_no_effect_after_all_stores_have_restarted() {
    passes(copies::copy_after_restart);
}

#[test]
fn a_copy_of_a_write_in_flight_is_not_proposed() {
    passes(copies::copies_in_flight);
}

#[test]
fn a_forgotten_id_is_replaced_only_if_no_copy_was_lost() {
    passes(copies::forgotten_id);
}

#[test]
fn the_outcome_of_an_undetermined_commit_is_final() {
    passes(outcomes::undetermined);
}

#[test]
fn a_commit_finds_out_its_own_outcome() {
    passes(outcomes::settles_by_itself);
}

#[test]
fn retry_waits_for_no_lock_after_its_timeout() {
    passes(outcomes::retry_behind_locks);
}

#[test]
fn a_lock_wait_that_times_out_names_the_key_and_its_holder() {
    passes(outcomes::lock_wait_names_the_holder);
}

#[test]
fn random_calls_of_a_transaction_agree_with_a_model() {
    passes(transaction_model::run);
}
