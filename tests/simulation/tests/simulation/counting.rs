//! Deadlock detection: clients that lock two counters in either order must keep making progress.

use std::time::Duration;
use yadkv_simulation::run::start;
use yadkv_simulation::world::World;

#[test]
fn deadlocks_are_resolved_quickly() {
    let mut world = World::new(7, 3);
    start(&mut world).unwrap();
    world.scheduler.lock().steady = true;
    for client in [1, 1, 1, 3, 3, 3] {
        let work = world.client_task(client);
        world.spawn(client, work.increment_counters());
    }
    world.run_for(Duration::from_secs(20));
    world.history.lock().stop = true;
    let ended = world.run_until(Duration::from_secs(5), |world| {
        world.history.lock().working == 0
    });
    assert!(ended, "a client is still waiting");
    let lookups = world.client_task(1).verify_counters();
    world.finish(Duration::from_secs(5), lookups).unwrap();
    assert_eq!(world.scheduler.lock().violation, None);
    let counts = world.history.lock().counts;
    println!("{counts:?}");
    // Without deadlock detection there would be about a tenth as many commits.
    assert!(counts.committed > 150, "{counts:?}");
}
