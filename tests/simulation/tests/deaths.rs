//! Crashes a client at each await point of a commit in turn. The transaction must be atomic, and
//! readers must not wait for long.
#![allow(clippy::unwrap_used)]

use std::time::Duration;
use yadkv_simulation::run::start;
use yadkv_simulation::world::World;

/// The lock TTL after a client's last heartbeat, plus one second.
const PATIENCE: Duration = Duration::from_secs(4);

/// Starts a cluster in which only abandoned locks can delay a reader.
fn steady() -> World {
    let mut world = World::new(7, 3);
    start(&mut world).unwrap();
    world.scheduler.lock().steady = true;
    assert!(world.run_until(Duration::from_secs(20), World::is_serving));
    world
}

/// Returns, for each crash point of a commit with `count` keys, whether the transaction committed.
fn deaths(count: usize) -> Vec<bool> {
    let mut world = steady();
    let (mut happened, mut ends, mut life) = (Vec::new(), 0, 1);
    for round in 1..1000 {
        // Use fresh keys in both regions, so that earlier rounds do not interfere.
        let letters = ["b", "q"].into_iter().cycle().zip(0..count);
        let keys = letters.map(|(letter, number)| format!("{letter}{round}/{number}"));
        let keys: Vec<String> = keys.collect();
        let dying = world.work(1).commit_and_die(keys.clone(), life);
        let ended = world.finish(PATIENCE, dying).expect("a quiet cluster");
        let reading = world.work(3).read_together(keys);
        let found = world.finish(PATIENCE, reading);
        let found = found.unwrap_or_else(|| panic!("crash point {life}: the reader is blocked"));
        let is_there = found[0].is_some();
        assert!(
            found.iter().all(|value| value.is_some() == is_there),
            "crash point {life}: {found:?}"
        );
        if ended {
            assert!(is_there, "the commit was acknowledged");
            ends += 1;
            if ends == 10 {
                return happened;
            }
            // Responses sometimes arrive together, so the number of await points varies. Repeat the
            // last ones.
            life -= 2;
            continue;
        }
        happened.push(is_there);
        life += 1;
    }
    panic!("the commit never finished");
}

#[test]
fn whoever_dies_at_any_await_of_a_commit_leaves_all_of_it_or_nothing() {
    // A small transaction prewrites all keys at once, and a large one its primary first.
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
    // The locks have a TTL of 20 s.
    let found = world.finish(Duration::from_secs(1), reading);
    let found = found.expect("the reader is not blocked");
    assert!(found.iter().all(Option::is_some), "{found:?}");
}
