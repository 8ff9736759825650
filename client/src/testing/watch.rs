//! Tests of transactional watches that start in a region whose last change is ahead of PD's time.

use super::{Fake, ok};
use crate::{Client, Options};
use std::time::Duration;
use yadkv_proto::time::ts_delta;

/// Returns the timestamp at which watches start from now on.
fn start_watches_ahead(fake: &Fake, client: &Client, lead: Duration) -> u64 {
    let start_ts = ok(fake.run(client.timestamp())).version() + ts_delta(lead);
    fake.with(|cluster| cluster.watch_start_ts = start_ts);
    start_ts
}

#[test]
fn a_watch_starts_once_pd_has_passed_its_first_checkpoint() {
    let fake = Fake::new(&[], 1);
    let client = fake.client(Options::default());
    let start_ts = start_watches_ahead(&fake, &client, Duration::from_secs(3));
    let watch = client.transactions().watch_prefix("k");
    let (started, waited) = fake.elapsed(watch.into_future());
    assert_eq!(started.err(), None);
    assert!(ok(fake.run(client.timestamp())).version() > start_ts);
    assert!(waited < Duration::from_secs(4), "{waited:?}");
}

#[test]
fn a_first_checkpoint_far_ahead_of_pd_fails_within_the_timeout() {
    let fake = Fake::new(&[], 1);
    let client = fake.client(Options::default());
    start_watches_ahead(&fake, &client, Duration::from_secs(3600));
    let watch = client.transactions().watch_prefix("k");
    let (started, waited) = fake.elapsed(watch.into_future());
    assert!(waited <= Options::default().timeout, "{waited:?}");
    let error = started.err().unwrap();
    assert!(error.is_transient());
    assert!(error.to_string().contains("ahead of PD's time"), "{error}");
}
