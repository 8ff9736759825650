//! Clients that die at every await of a commit, one after the other: all of it has happened or nothing, and others go on soon.
//!
//! *Next stop*: `scenarios.rs`.
#![allow(clippy::unwrap_used)]

use std::time::Duration;
use yadkv_simulation::run::start;
use yadkv_simulation::world::World;

/// How long locks stand after a client's last sign of life, and a second.
const PATIENCE: Duration = Duration::from_secs(4);

/// A cluster in which nobody else than the dead keeps a reader waiting.
fn steady() -> World {
    let mut world = World::new(7, 3);
    start(&mut world).unwrap();
    world.scheduler.lock().steady = true;
    assert!(world.run_until(Duration::from_secs(20), World::is_serving));
    world
}

/// What each death in a commit of so many keys left of it: all or nothing.
fn deaths(count: usize) -> Vec<bool> {
    let mut world = steady();
    let (mut happened, mut ends, mut life) = (Vec::new(), 0, 1);
    for round in 1..1000 {
        // In both regions of the keyspace, and untouched: nothing of the one before stands in the way.
        let letters = ["b", "q"].into_iter().cycle().zip(0..count);
        let keys = letters.map(|(letter, number)| format!("{letter}{round}/{number}"));
        let keys: Vec<String> = keys.collect();
        let dying = world.work(1).commit_and_die(keys.clone(), life);
        let ended = world.finish(PATIENCE, dying).expect("a quiet cluster");
        let reading = world.work(3).read_together(keys);
        let found = world.finish(PATIENCE, reading);
        let found = found.unwrap_or_else(|| panic!("death {life}: readers wait for the dead"));
        let is_there = found[0].is_some();
        assert!(
            found.iter().all(|value| value.is_some() == is_there),
            "death {life}: {found:?}"
        );
        if ended {
            assert!(is_there, "it was told that it had happened");
            ends += 1;
            if ends == 10 {
                return happened;
            }
            // Answers come together at times: not every commit waits as often as the one before. So the last awaits come again.
            life -= 2;
            continue;
        }
        happened.push(is_there);
        life += 1;
    }
    panic!("a commit has an end");
}

#[test]
fn whoever_dies_at_any_await_of_a_commit_leaves_all_of_it_or_nothing() {
    // Few keys are locked at once, of many the primary first.
    for count in [3, 300] {
        let happened = deaths(count);
        assert!(
            happened.contains(&false) && happened.contains(&true),
            "{count} keys: {happened:?}"
        );
    }
}

#[test]
fn what_was_committed_at_one_key_is_soon_so_at_all() {
    let mut world = steady();
    let keys = ["b/part", "q/part"];
    let dying = world.work(1).commit_in_part(keys);
    let died = world.finish(PATIENCE, dying).expect("a quiet cluster");
    died.expect("both keys are locked, one is committed");
    let reading = world.work(3).read_together(keys.map(String::from).to_vec());
    // Its locks would stand for 20 s.
    let found = world.finish(Duration::from_secs(1), reading);
    let found = found.expect("readers go on");
    assert!(found.iter().all(Option::is_some), "{found:?}");
}
