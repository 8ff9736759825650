//! Deadlock detection: clients that lock two counters in either order must keep making progress.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Duration;
use yadkv_simulation::run::start;
use yadkv_simulation::world::World;

#[test]
fn those_that_wait_for_each_other_go_on_soon() {
    let mut world = World::new(7, 3);
    start(&mut world).unwrap();
    world.scheduler.lock().steady = true;
    for client in [1, 1, 1, 3, 3, 3] {
        let work = world.work(client);
        world.spawn(client, work.counts());
    }
    world.run_for(Duration::from_secs(20));
    world.history.lock().stop = true;
    let ended = world.run_until(Duration::from_secs(5), |world| {
        world.history.lock().working == 0
    });
    assert!(ended, "a client is still waiting");
    let looks = world.work(1).counted();
    world.finish(Duration::from_secs(5), looks).unwrap();
    assert_eq!(world.scheduler.lock().violation, None);
    let counts = world.history.lock().counts;
    println!("{counts:?}");
    // Without deadlock detection there would be about a tenth as many commits.
    assert!(counts.committed > 150, "{counts:?}");
}
