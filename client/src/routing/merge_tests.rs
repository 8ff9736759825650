//! Reverse scans while regions merge. The fake PD answers `GetPrevRegion` as TiKV's PD does: it skips the region that contains the key.

use crate::testing::{Cluster, Fake, ok};
use crate::{Api, Options, ScanOptions};
use std::time::Duration;

/// Merges the region that ends at `p` into the one that starts there.
fn merge(cluster: &mut Cluster) {
    cluster.regions.retain(|one| one.region.end_key != "p");
    let merged = &mut cluster.region_at(b"p").region;
    merged.start_key = "h".into();
    merged.region_epoch.get_or_insert_default().version += 10;
}

/// The scan takes about 10 ms of virtual time, so one of these merges falls between each two of its requests.
#[test]
fn a_reverse_scan_returns_every_key_whenever_a_merge_completes() {
    let options = || Options {
        api: Api::V1,
        ..Options::default()
    };
    let reverse = ScanOptions {
        reverse: true,
        ..ScanOptions::default()
    };
    let keys: Vec<_> = (b'a'..=b'y').rev().map(|key| vec![key]).collect();
    for step in 0..60 {
        let fake = Fake::new(&[b"h", b"p"], 1);
        let pairs = keys.iter().map(|key| (key.clone(), key.clone()));
        ok(fake.run(fake.client(options()).raw().batch_put(pairs)));
        // A new client has an empty region cache.
        let raw = fake.client(options()).raw();
        fake.later(Duration::from_micros(500 * step), merge);
        let found = ok(fake.run(raw.scan_all("a", "z", reverse)));
        let found: Vec<_> = found.into_iter().map(|pair| pair.key).collect();
        assert_eq!(found, keys, "merge at step {step}");
    }
}
