//! Runs the scripted races between transactions.

use crate::seeds;
use yadkv_simulation::run::{races, serializable};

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
