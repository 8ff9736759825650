//! Crashes a client at each await point of a commit in turn. The transaction must be atomic, and
//! readers must not wait for long.

use std::time::Duration;
use yadkv_simulation::run::start;
use yadkv_simulation::world::World;

/// The lock TTL after a client's last heartbeat, plus one second.
const LOCK_EXPIRY: Duration = Duration::from_secs(4);

/// Starts a cluster in which only abandoned locks can delay a reader.
fn steady() -> World {
    let mut world = World::new(7, 3);
    start(&mut world).unwrap();
    world.scheduler.lock().steady = true;
    assert!(world.run_until(Duration::from_secs(20), World::is_serving));
    // Some steps of these tests do not retry, so PD must know the leaders first.
    world.run_for(Duration::from_secs(1));
    world
}

/// Returns, for each crash point of a commit with `count` keys, whether the transaction committed.
fn deaths(count: usize) -> Vec<bool> {
    let mut world = steady();
    let (mut happened, mut ends, mut boot_id) = (Vec::new(), 0, 1);
    for round in 1..1000 {
        // Use fresh keys in both regions, so that earlier rounds do not interfere.
        let letters = ["b", "q"].into_iter().cycle().zip(0..count);
        let keys = letters.map(|(letter, number)| format!("{letter}{round}/{number}"));
        let keys: Vec<String> = keys.collect();
        let dying = world.client_task(1).commit_and_die(keys.clone(), boot_id);
        let ended = world.finish(LOCK_EXPIRY, dying).expect("a quiet cluster");
        let reading = world.client_task(3).read_together(keys);
        let found = world.finish(LOCK_EXPIRY, reading);
        let found = found.unwrap_or_else(|| panic!("crash point {boot_id}: the reader is blocked"));
        let is_there = found[0].is_some();
        assert!(
            found.iter().all(|value| value.is_some() == is_there),
            "crash point {boot_id}: {found:?}"
        );
        if ended {
            assert!(is_there, "the commit was acknowledged");
            ends += 1;
            if ends == 10 {
                return happened;
            }
            // Responses sometimes arrive together, so the number of await points varies. Repeat the
            // last ones.
            boot_id -= 2;
            continue;
        }
        happened.push(is_there);
        boot_id += 1;
    }
    panic!("the commit never finished");
}

#[test]
fn commit_is_atomic_if_the_client_crashes_at_any_await() {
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
fn partial_commit_is_soon_completed() {
    let mut world = steady();
    let keys = ["b/part", "q/part"];
    let dying = world.client_task(1).commit_in_part(keys);
    let died = world.finish(LOCK_EXPIRY, dying).expect("a quiet cluster");
    died.expect("both keys are locked, one is committed");
    let reading = world
        .client_task(3)
        .read_together(keys.map(String::from).to_vec());
    // The locks have a TTL of 20 s.
    let found = world.finish(Duration::from_secs(1), reading);
    let found = found.expect("the reader is not blocked");
    assert!(found.iter().all(Option::is_some), "{found:?}");
}
