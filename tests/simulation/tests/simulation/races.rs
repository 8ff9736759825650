//! Runs the scripted races between transactions.

use crate::seeds;
use yadkv_simulation::run::races;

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
