//! Tests of the raw, admin and timestamp calls on the fake cluster, with and without faults.

use super::{CLUSTER, Fake, Fault, ok};
use crate::{Api, Client, Error, Options, Pair, RawClient, ScanOptions, Ttl};
use bytes::Bytes;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::CUTS_MAX;
use yadkv_proto::{codec, metapb, release};

fn v1() -> Options {
    Options {
        api: Api::V1,
        ..Options::default()
    }
}

fn v2_boundary(key: &[u8]) -> Vec<u8> {
    let mut command = b"r\0\0\0".to_vec();
    command.extend(key);
    codec::encode(&command).to_vec()
}

fn pairs(expected: &BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<Pair> {
    let pair = |(key, value): (&Vec<u8>, &Vec<u8>)| Pair {
        key: key.clone().into(),
        value: value.clone().into(),
    };
    expected.iter().map(pair).collect()
}

async fn crud(raw: &RawClient) {
    assert_eq!(ok(raw.get("a").await), None);
    ok(raw.put("a", "1").await);
    ok(raw.put("m", "").await);
    assert_eq!(ok(raw.get("a").await), Some(Bytes::from("1")));
    assert_eq!(
        ok(raw.get("m").await),
        Some(Bytes::new()),
        "empty is a value"
    );
    assert_eq!(ok(raw.ttl("a").await), Some(Ttl::Forever));
    assert_eq!(ok(raw.ttl("b").await), None);

    let swap = ok(raw.compare_and_swap("a", Some("2".into()), "3").await);
    assert_eq!((swap.swapped, swap.previous), (false, Some("1".into())));
    let swap = ok(raw.compare_and_swap("a", Some("1".into()), "3").await);
    assert_eq!((swap.swapped, swap.previous), (true, Some("1".into())));
    let swap = ok(raw.compare_and_swap("new", None, "4").await);
    assert_eq!((swap.swapped, swap.previous), (true, None));
    assert!(ok(raw.compare_and_delete("new", "4").await).swapped);

    ok(raw.batch_put([("z", "26"), ("b", "2"), ("z", "27")]).await);
    let found = ok(raw.batch_get(["z", "q", "a", "z"]).await);
    assert_eq!(
        found,
        [Some("27".into()), None, Some("3".into()), Some("27".into())]
    );
    let all = ok(raw.scan_all("", "", ScanOptions::default()).await);
    let keys: Vec<_> = all.iter().map(|pair| pair.key.clone()).collect();
    assert_eq!(keys, ["a", "b", "m", "z"]);
    assert_eq!(ok(raw.checksum("", "").await).total_kvs, 4);

    ok(raw.batch_delete(["z", "nothing"]).await);
    ok(raw.delete_range("b", "n").await);
    assert_eq!(
        ok(raw.scan_all("", "", ScanOptions::default()).await).len(),
        1
    );
    ok(raw.delete("a").await);
    assert_eq!(ok(raw.get("a").await), None);
}

#[test]
fn every_call_works_in_both_key_spaces() {
    let boundaries: [&[u8]; 2] = [b"c", b"n"];
    let fake = Fake::new(&boundaries, 1);
    fake.run(crud(&fake.client(v1()).raw()));

    let boundaries = [v2_boundary(b""), v2_boundary(b"c"), v2_boundary(b"n")];
    let boundaries: Vec<&[u8]> = boundaries.iter().map(Vec::as_slice).collect();
    let fake = Fake::new(&boundaries, 1);
    fake.run(crud(&fake.client(Options::default()).raw()));
    let keyspace = "team".to_owned();
    let api = Api::V2 { keyspace };
    let options = Options {
        api,
        ..Options::default()
    };
    fake.run(crud(&fake.client(options).raw()));
}

#[test]
#[cfg(feature = "internal")]
fn ttl_support_is_assumed_only_for_known_responses() {
    let keeps_ttls = |options: Options, error: &str| {
        let fake = Fake::new(&[], 1);
        fake.with(|cluster| cluster.v1ttl_error = error.to_owned());
        fake.run(fake.client(options).raw().keeps_ttls("key"))
    };
    // TiKV 5.3 has only this text, and later versions add the details.
    let mismatch = "Api version in request does not match with TiKV storage";
    let tikv = |storage| format!("{mismatch}, cmd: raw_get, storage: {storage}, request: V1ttl");
    assert_eq!(keeps_ttls(v1(), ""), Ok(true));
    assert_eq!(keeps_ttls(v1(), &tikv("V1ttl")), Ok(true));
    assert_eq!(keeps_ttls(v1(), &tikv("V1")), Ok(false));
    assert_eq!(keeps_ttls(Options::default(), &tikv("V2")), Ok(true));
    for unknown in [mismatch, &tikv("V2")] {
        let result = keeps_ttls(v1(), unknown);
        assert!(matches!(result, Err(Error::Refused { .. })), "{result:?}");
    }
}

#[test]
fn an_unknown_keyspace_is_reported() {
    let fake = Fake::new(&[], 1);
    let keyspace = "missing".to_owned();
    let api = Api::V2 { keyspace };
    let options = Options {
        api,
        ..Options::default()
    };
    let result = fake.run(Client::connect_with(fake.clone(), ["pd0:1"], options));
    assert_eq!(result.err(), Some(Error::UnknownKeyspace("missing".into())));
}

#[test]
fn an_oversized_page_is_retried_with_a_smaller_limit() {
    let fake = Fake::new(&[b"m"], 3);
    let raw = fake.client(v1()).raw();
    let large = vec![b'v'; super::store::RESPONSE_BYTES_MAX / 3];
    let mut expected = BTreeMap::new();
    for number in 0..40u32 {
        expected.insert(format!("{number:02}").into_bytes(), large.clone());
    }
    ok(fake.run(raw.batch_put(expected.clone())));
    for reverse in [false, true] {
        let options = ScanOptions {
            reverse,
            ..Default::default()
        };
        let mut all = pairs(&expected);
        if reverse {
            all.reverse();
        }
        assert_eq!(ok(fake.run(raw.scan_all("", "", options))), all);
    }
}

/// Covers boundaries between V2 keys that are not valid encodings, and raw keys that are.
#[test]
fn scans_return_every_key_for_any_boundaries() {
    for (options, seed) in [(v1(), 1), (Options::default(), 2)] {
        let is_v1 = options.api == Api::V1;
        let odd = codec::encode(b"m").to_vec();
        let mut boundaries: Vec<Vec<u8>> =
            vec![b"b".to_vec(), odd, b"mmmmmmmmmm".to_vec(), b"r".to_vec()];
        boundaries.extend([
            v2_boundary(b"c"),
            v2_boundary(b"mmmmmmmmmmmm")[..15].to_vec(),
        ]);
        let boundaries: Vec<&[u8]> = boundaries.iter().map(Vec::as_slice).collect();
        let fake = Fake::new(&boundaries, seed);
        let raw = fake.client(options).raw();
        let mut expected = BTreeMap::new();
        for number in 0..600u32 {
            let key = match number % 4 {
                0 => codec::encode(&[b'a' + (number % 26) as u8]).to_vec(),
                1 => format!("mmmmmmmmmmmm{number}").into_bytes(),
                _ => vec![(number % 251) as u8; 1 + (number % 11) as usize],
            };
            expected.insert(key, format!("{number}").into_bytes());
        }
        ok(fake.run(raw.batch_put(expected.clone())));
        let all = pairs(&expected);
        let mut down = all.clone();
        down.reverse();
        let reverse = ScanOptions {
            reverse: true,
            ..Default::default()
        };
        assert_eq!(
            ok(fake.run(raw.scan_all("", "", ScanOptions::default()))),
            all
        );
        assert_eq!(ok(fake.run(raw.scan_all("", "", reverse))), down);
        let limited = ScanOptions {
            limit: Some(300),
            ..reverse
        };
        assert_eq!(ok(fake.run(raw.scan_all("", "", limited))), down[..300]);
        let middle =
            |pair: &&Pair| &pair.key[..] >= b"c".as_slice() && &pair.key[..] < b"n".as_slice();
        let part: Vec<_> = all.iter().filter(middle).cloned().collect();
        assert_eq!(
            ok(fake.run(raw.scan_all("c", "n", ScanOptions::default()))),
            part
        );
        let keys_only = ScanOptions {
            keys_only: true,
            limit: Some(7),
            reverse: false,
        };
        let keys = ok(fake.run(raw.scan_all("c", "n", keys_only)));
        assert!(keys.iter().all(|pair| pair.value.is_empty()) && keys.len() == 7);
        let reversed = fake.run(raw.scan_all("x", "a", ScanOptions::default()));
        assert!(matches!(reversed, Err(Error::Refused { .. })));
        let ranges = [("a", "b"), ("x", "x"), ("", "")];
        let found = ok(fake.run(raw.batch_scan(ranges, 3, ScanOptions::default())));
        let lengths: Vec<_> = found.iter().map(Vec::len).collect();
        assert_eq!(lengths[1..], [0, 3], "v1: {is_v1}");
        assert_eq!(
            ok(fake.run(raw.checksum("", ""))).total_kvs,
            all.len() as u64
        );
    }
}

#[test]
fn a_leader_that_moved_is_followed_at_once() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.put("a", "1")));
    fake.with(|cluster| cluster.lead(Some(3)));
    let (result, took) = fake.elapsed(raw.put("a", "2"));
    ok(result);
    assert!(took < Duration::from_millis(5), "{took:?}");
}

#[test]
fn a_split_is_learnt_from_the_store_even_if_the_placement_driver_lags() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.put("a", "1")));
    fake.with(|cluster| {
        cluster.stale = Some(cluster.regions.clone());
        cluster.split(b"m");
        cluster.trace.clear();
    });
    ok(fake.run(raw.put("a", "2")));
    ok(fake.run(raw.put("z", "2")));
    let asked = fake.with(|cluster| {
        cluster
            .trace
            .iter()
            .filter(|line| line.contains("GetRegion"))
            .count()
    });
    assert_eq!(asked, 0);
    let all = ok(fake.run(raw.scan_all("", "", ScanOptions::default())));
    assert_eq!(all.len(), 2);
}

/// Splits at `keys` and returns the resulting ranges.
fn split_at(
    fake: &Arc<Fake>,
    keys: &[&'static str],
    region: Option<u64>,
) -> crate::Result<Vec<(Bytes, Bytes)>> {
    let admin = fake.client(v1()).admin();
    let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes()));
    let regions = fake.run(admin.split_regions(keys, region))?;
    let boundaries = |region: metapb::Region| (region.start_key, region.end_key);
    Ok(regions.into_iter().map(boundaries).collect())
}

fn boundaries(boundaries: &[&'static str]) -> Vec<(Bytes, Bytes)> {
    let key = |key: &&'static str| Bytes::from_static(key.as_bytes());
    let pairs = boundaries.windows(2);
    pairs.map(|pair| (key(&pair[0]), key(&pair[1]))).collect()
}

#[test]
fn a_split_is_detected_after_a_lost_response() {
    let lost = [Fault::LoseResponse, Fault::LoseRequest, Fault::Busy];
    for (faults, seed) in lost
        .iter()
        .flat_map(|one| lost.map(|other| [*one, other]))
        .zip(1..)
    {
        // PD may or may not have learned of the split.
        for lags in [false, true] {
            let fake = Fake::new(&[b"h"], seed);
            fake.with(|cluster| {
                cluster.stale = lags.then(|| cluster.regions.clone());
                cluster.faults = faults.to_vec();
            });
            let parts = ok(split_at(&fake, &["c", "e", "p"], None));
            let expected = boundaries(&["", "c", "e", "h", "p", ""]);
            assert_eq!(parts, expected, "{faults:?} {lags}");
            let truth = fake.with(|cluster| cluster.regions.len());
            assert_eq!(truth, 5);
        }
    }
}

#[test]
fn a_region_split_by_several_requests_is_returned_once() {
    let keys = (0..CUTS_MAX + 2).map(|number| Bytes::from(format!("k{number:04}")));
    let keys: Vec<_> = keys.collect();
    for lost in 0..8 {
        let fake = Fake::new(&[], 1);
        fake.with(|cluster| cluster.faults = vec![Fault::LoseResponse; lost]);
        let admin = fake.client(v1()).admin();
        let parts = ok(fake.run(admin.split_regions(keys.clone(), None)));
        assert_eq!(parts.len(), keys.len() + 1, "{lost} responses lost");
        let ends = parts.iter().map(|part| &part.end_key);
        assert!(ends.take(keys.len()).eq(&keys), "{lost} responses lost");
    }
}

#[test]
fn an_existing_boundary_is_rejected_despite_faults() {
    let fake = Fake::new(&[b"h"], 1);
    let refused = |result| matches!(result, Err(Error::Refused { .. }));
    assert!(refused(split_at(&fake, &["h"], None)));
    for fault in [Fault::Busy, Fault::LoseResponse, Fault::LoseRequest] {
        fake.with(|cluster| cluster.faults = vec![fault]);
        assert!(refused(split_at(&fake, &["h"], None)), "{fault:?}");
    }
    let right = fake.with(|cluster| cluster.region_at(b"z").region.id);
    assert!(refused(split_at(&fake, &["c"], Some(right))));
    fake.with(|cluster| cluster.faults = vec![Fault::LoseResponse]);
    let parts = ok(split_at(&fake, &["p"], Some(right)));
    assert_eq!(parts, boundaries(&["h", "p", ""]));
}

#[test]
fn a_split_without_a_response_has_an_unknown_outcome() {
    let fake = Fake::new(&[], 1);
    fake.with(|cluster| {
        cluster.faults = vec![Fault::LoseRequest];
        cluster.hanging_stores = vec![2, 3];
    });
    fake.later(Duration::from_millis(4), |cluster| {
        cluster.hanging_stores.push(1);
    });
    let result = split_at(&fake, &["c"], None);
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
}

#[test]
fn a_refused_retry_of_a_write_has_an_unknown_outcome() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    fake.with(|cluster| cluster.faults = vec![Fault::Denied, Fault::LoseResponse, Fault::Denied]);
    let results = [(); 2].map(|()| fake.run(raw.put("key", "value")));
    assert!(
        matches!(
            results,
            [
                Err(Error::Refused { .. }),
                Err(Error::OutcomeUnknown { .. })
            ]
        ),
        "{results:?}"
    );
}

#[test]
fn a_refused_shard_ends_a_partly_written_batch_at_once() {
    let fake = Fake::new(&[b"m"], 1);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.batch_get(["a", "z"])));
    fake.with(|cluster| cluster.faults.push(Fault::Busy));
    fake.later(Duration::from_millis(20), |cluster| {
        cluster.faults = vec![Fault::Denied; 1000];
    });
    let (result, waited) = fake.elapsed(raw.batch_put([("a", "1"), ("z", "2")]));
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
    assert!(waited < Duration::from_secs(1), "{waited:?}");
}

#[test]
fn rejections_near_the_deadline_are_reported_as_unavailable() {
    for seed in 0..200 {
        let fake = Fake::new(&[], seed);
        let raw = fake.client(Options {
            timeout: Duration::from_millis(200),
            backoff_max: Duration::from_millis(4),
            ..v1()
        });
        let raw = raw.raw();
        ok(fake.run(raw.put("a", "1")));
        fake.with(|cluster| cluster.faults = vec![Fault::Busy; 1000]);
        let result = fake.run(raw.put("a", "2"));
        let is_unavailable = matches!(result, Err(Error::Unavailable { .. }));
        assert!(is_unavailable, "seed {seed}: {result:?}");
    }
}

#[test]
fn a_dead_store_costs_time_and_no_error() {
    for hangs in [false, true] {
        let fake = Fake::new(&[b"h", b"p"], 1);
        let raw = fake.client(v1()).raw();
        let pairs: Vec<_> = (b'a'..=b'y').map(|key| (vec![key], vec![key])).collect();
        ok(fake.run(raw.batch_put(pairs.clone())));
        fake.with(|cluster| {
            let silent = if hangs {
                &mut cluster.hanging_stores
            } else {
                &mut cluster.dead_stores
            };
            silent.push(1);
            // PD keeps reporting the dead leader for a while.
            cluster.stale = Some(cluster.regions.clone());
            cluster.lead(None);
        });
        fake.later(Duration::from_millis(1500), |cluster| cluster.lead(Some(2)));
        fake.later(Duration::from_secs(10), |cluster| cluster.stale = None);
        let work = async {
            let gets = (b'a'..=b'y').map(|key| raw.get(vec![key]));
            for (number, result) in join_all(gets).await.into_iter().enumerate() {
                assert_eq!(ok(result), Some(Bytes::from(vec![b'a' + number as u8])));
            }
            ok(raw.batch_put(pairs.clone()).await);
            ok(raw.scan_all("", "", ScanOptions::default()).await)
        };
        let (all, took) = fake.elapsed(work);
        assert_eq!(all.len(), 25);
        assert!(took < Duration::from_secs(6), "hangs: {hangs}, {took:?}");
    }
}

#[test]
fn a_slow_checksum_gets_longer_attempts() {
    let fake = Fake::new(&[b"h"], 1);
    let raw = fake.client(v1()).raw();
    let pairs: Vec<_> = (b'a'..=b'y').map(|key| (vec![key], vec![key])).collect();
    ok(fake.run(raw.batch_put(pairs)));
    fake.with(|cluster| cluster.checksum_time = Duration::from_secs(5));
    assert_eq!(ok(fake.run(raw.checksum("", ""))).total_kvs, 25);
    // Many quick losses must not overflow the doubling attempt timeout.
    fake.with(|cluster| cluster.faults = vec![Fault::LoseRequest; 1000]);
    let lost = fake.run(raw.checksum("", ""));
    assert!(matches!(lost, Err(Error::Unavailable { .. })), "{lost:?}");
}

/// A full reverse page that ends at the empty key must not leave an unbounded range.
#[test]
fn scans_end_at_the_empty_key() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    let mut expected: BTreeMap<_, _> = (1..128).map(|key| (vec![key], vec![key])).collect();
    expected.insert(Vec::new(), vec![0]);
    ok(fake.run(raw.batch_put(expected.clone())));
    assert_eq!(ok(fake.run(raw.get(""))), Some(Bytes::from_static(&[0])));
    let options = ScanOptions {
        reverse: true,
        ..ScanOptions::default()
    };
    let mut found = ok(fake.run(raw.scan_all("", "", options)));
    found.reverse();
    assert_eq!(found, pairs(&expected));
}

#[test]
fn an_older_yadkv_is_refused_with_the_upgrade_step_but_tikv_is_not() {
    let connect = |version: &str| {
        let fake = Fake::new(&[], 1);
        fake.with(|cluster| cluster.pd_version = version.into());
        fake.run(Client::connect_with(fake.clone(), ["pd0:1"], v1()))
    };
    for version in ["0.1.0", "0.4.0"] {
        let Err(Error::NotServed { reason, .. }) = connect(version) else {
            panic!("{version} is not refused");
        };
        assert!(
            reason.contains(version) && reason.ends_with(release::UPGRADE_STEP),
            "{reason}"
        );
    }
    for version in ["0.5.0", "0.10.0", "v8.5.0", "None", ""] {
        ok(connect(version));
    }
}

#[test]
fn a_lost_write_is_not_sent_again_to_tikv() {
    let fake = Fake::new(&[], 1);
    fake.with(|cluster| cluster.lacks_write_ids = true);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.put("a", "0")));
    fake.with(|cluster| cluster.faults.push(Fault::LoseResponse));
    let result = fake.run(raw.compare_and_swap("a", Some("0".into()), "1"));
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
    assert_eq!(ok(fake.run(raw.get("a"))), Some(Bytes::from("1")));

    // A request that was certainly not executed is retried.
    fake.with(|cluster| {
        cluster.faults.extend([Fault::Busy, Fault::NotSent]);
        cluster.lead(Some(2));
    });
    assert!(ok(fake.run(raw.compare_and_swap("a", Some("1".into()), "2"))).swapped);
}

#[test]
fn a_lost_put_is_retried_unless_disabled() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    fake.with(|cluster| cluster.faults.extend([Fault::LoseResponse; 2]));
    ok(fake.run(raw.put("a", "1")));
    let careful = Options {
        repeat_lost_writes: false,
        ..v1()
    };
    let raw = fake.client(careful).raw();
    fake.with(|cluster| cluster.faults.push(Fault::LoseResponse));
    let result = fake.run(raw.put("a", "2"));
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
}

#[test]
fn errors_say_what_the_application_can_rely_on() {
    let fake = Fake::new(&[b"m"], 1);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.batch_put([("a", "1"), ("z", "1")])));
    fake.with(|cluster| cluster.dead_stores = vec![1, 2, 3]);
    let (result, took) = fake.elapsed(raw.put("a", "2"));
    assert!(
        matches!(result, Err(Error::Unavailable { .. })),
        "{result:?}"
    );
    assert!(
        took <= Duration::from_secs(20) && took > Duration::from_secs(15),
        "{took:?}"
    );

    fake.with(|cluster| {
        cluster.dead_stores.clear();
        cluster.hanging_stores = vec![1, 2, 3];
    });
    let (result, took) = fake.elapsed(raw.put("a", "2"));
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
    assert!(took <= Duration::from_secs(20), "{took:?}");
    let result = fake.run(raw.get("a"));
    assert!(
        matches!(result, Err(Error::Unavailable { .. })),
        "a read has no outcome: {result:?}"
    );

    // A partly written batch must not be reported as having had no effect.
    fake.with(|cluster| {
        cluster.hanging_stores.clear();
        cluster.region_at(b"z").leader = None;
    });
    let result = fake.run(raw.batch_put([("a", "3"), ("z", "3")]));
    assert!(
        matches!(result, Err(Error::OutcomeUnknown { .. })),
        "{result:?}"
    );
    assert_eq!(ok(fake.run(raw.get("a"))), Some(Bytes::from("3")));
}

#[test]
fn the_error_of_a_batch_counts_the_attempts_of_its_parts() {
    let fake = Fake::new(&[b"m"], 1);
    let raw = fake.client(v1()).raw();
    ok(fake.run(raw.batch_get(["a", "z"])));
    fake.with(|cluster| {
        cluster.hanging_stores = vec![1, 2, 3];
        cluster.trace.clear();
    });
    let result = fake.run(raw.batch_get(["a", "z"]));
    let Err(Error::Unavailable { attempts, .. }) = result else {
        panic!("{result:?}");
    };
    let trace = fake.with(|cluster| cluster.trace.clone());
    let sent = trace.iter().filter(|line| line.contains("BatchGet"));
    assert_eq!(attempts as usize, sent.count(), "{trace:?}");
}

#[test]
fn the_deadline_does_not_hide_why_a_slow_store_refuses() {
    for seed in 0..50 {
        let fake = Fake::new(&[], seed);
        let options = Options {
            timeout: Duration::from_secs(3),
            ..v1()
        };
        let raw = fake.client(options).raw();
        fake.with(|cluster| {
            cluster.busy_time = Duration::from_millis(100);
            cluster.faults.extend([Fault::Busy; 100]);
        });
        let result = fake.run(raw.put("a", "1"));
        assert!(
            matches!(&result, Err(Error::Unavailable { last, .. }) if last.contains("busy")),
            "seed {seed}: {result:?}"
        );
    }
}

#[test]
fn placement_drivers_fail_over() {
    let fake = Fake::new(&[], 1);
    let client = fake.client(v1());
    assert_eq!(client.cluster_id(), CLUSTER);
    let before = ok(fake.run(client.timestamp()));
    fake.with(|cluster| {
        cluster.dead_members.push(0);
        cluster.leader_member = None;
    });
    fake.later(Duration::from_secs(2), |cluster| {
        cluster.leader_member = Some(2)
    });
    let (after, took) = fake.elapsed(client.timestamp());
    assert!(ok(after) > before);
    assert!(took < Duration::from_secs(3), "{took:?}");
    // Leadership returns to the first member.
    fake.with(|cluster| {
        cluster.dead_members = vec![1, 2];
        cluster.leader_member = Some(0);
    });
    ok(fake.run(client.timestamp()));
}

#[test]
fn concurrent_timestamp_requests_are_batched() {
    let fake = Fake::new(&[], 1);
    let client = fake.client(v1());
    fake.with(|cluster| cluster.trace.clear());
    let mut all: Vec<_> = fake
        .run(join_all((0..5000).map(|_| client.timestamp())))
        .into_iter()
        .map(ok)
        .collect();
    let asked = fake.with(|cluster| cluster.trace.len());
    assert!(asked <= 3, "{asked}");
    let count = all.len();
    all.sort();
    all.dedup();
    assert_eq!(all.len(), count, "timestamps are unique");
}

#[test]
fn a_timestamp_that_goes_back_is_never_handed_out() {
    let fake = Fake::new(&[], 1);
    let client = fake.client(v1());
    ok(fake.run(client.timestamp()));
    fake.with(|cluster| cluster.last_timestamp = 0);
    fake.world.lock().now -= 900_000_000;
    let result = fake.run(client.timestamp());
    assert!(
        matches!(result, Err(Error::TimestampFallback { .. })),
        "{result:?}"
    );
}

#[test]
fn tasks_that_miss_together_ask_once() {
    let fake = Fake::new(&[], 1);
    let raw = fake.client(v1()).raw();
    fake.with(|cluster| cluster.trace.clear());
    fake.run(join_all((0..500).map(|_| raw.get("same"))))
        .into_iter()
        .for_each(|result| {
            ok(result);
        });
    let trace = fake.with(|cluster| cluster.trace.clone());
    let asked = trace
        .iter()
        .filter(|line| line.contains("GetRegion"))
        .count();
    assert_eq!(asked, 1);
}

/// Checks random operations under faults against a model, and returns the request trace.
fn chaos(seed: u64) -> Vec<String> {
    let fake = Fake::new(&[b"g"], seed);
    let raw = fake.client(v1()).raw();
    let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
    let mut random = seed;
    let mut draw = move |below: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(seed | 1);
        (random >> 33) % below
    };
    for step in 0..300u64 {
        let key = vec![b'a' + draw(20) as u8];
        disturb(&fake, draw(12), draw(20), draw(3));
        match draw(6) {
            0 | 1 => {
                let value = step.to_be_bytes().to_vec();
                ok(fake.run(raw.put(key.clone(), value.clone())));
                model.insert(key, value);
            }
            2 => {
                ok(fake.run(raw.delete(key.clone())));
                model.remove(&key);
            }
            3 => {
                let found = ok(fake.run(raw.get(key.clone()))).map(|value| value.to_vec());
                assert_eq!(found.as_ref(), model.get(&key), "seed {seed} step {step}");
            }
            4 => {
                let end = vec![key[0] + 3];
                ok(fake.run(raw.delete_range(key.clone(), end.clone())));
                model.retain(|known, _| *known < key || *known >= end);
            }
            _ => {
                let reverse = draw(2) == 0;
                let options = ScanOptions {
                    reverse,
                    ..Default::default()
                };
                let found = ok(fake.run(raw.scan_all("", "", options)));
                let mut expected = pairs(&model);
                if reverse {
                    expected.reverse();
                }
                assert_eq!(found, expected, "seed {seed} step {step}");
            }
        }
    }
    fake.with(|cluster| std::mem::take(&mut cluster.trace))
}

fn disturb(fake: &Arc<Fake>, what: u64, key: u64, store: u64) {
    let key = [b'a' + key as u8];
    let store = store + 1;
    if what == 5 {
        // A heartbeat brings the placement driver up to date in the end.
        fake.later(Duration::from_secs(2), |cluster| cluster.stale = None);
    }
    fake.with(|cluster| match what {
        0 => cluster.split(&key),
        1 if !cluster.dead_stores.contains(&store) => {
            cluster.region_at(&key).leader = Some(store);
        }
        2 => cluster.faults.push(Fault::LoseResponse),
        3 => cluster.faults.push(Fault::NotSent),
        4 => cluster.faults.push(Fault::Busy),
        5 => cluster.stale = Some(cluster.regions.clone()),
        6 => cluster.stale = None,
        7 => cluster.leader_member = Some(store as usize - 1),
        8 => {
            // A store dies, and the others elect new leaders.
            cluster.dead_stores = vec![store];
            cluster.lead(Some(store % 3 + 1));
        }
        9 => cluster.dead_stores.clear(),
        _ => {}
    });
}

#[test]
fn chaos_is_survived_and_repeatable() {
    for seed in 1..300 {
        let trace = chaos(seed);
        if seed < 4 {
            assert_eq!(trace, chaos(seed));
        }
    }
}

/// The fake cluster would take an increment for a put, and serves no transactional request at all.
#[test]
fn a_call_of_which_tikv_would_ignore_a_part_is_refused() {
    let fake = Fake::new(&[], 1);
    fake.with(|cluster| cluster.lacks_write_ids = true);
    let client = fake.client(v1());
    let (raw, db) = (client.raw(), client.transactions());
    ok(fake.run(raw.put("a", "1")));
    let expiring = fake.run(db.begin()).expect("begin needs no request");
    let buffered = expiring.put_with_ttl("a", "1", Duration::from_secs(1));
    buffered.expect("the put is only buffered");
    let errors = [
        fake.run(raw.increment("a", 1))
            .err()
            .map(|error| error.to_string()),
        fake.run(db.delete_prefix("a"))
            .err()
            .map(|error| error.to_string()),
        fake.run(expiring.commit())
            .err()
            .map(|error| error.to_string()),
    ];
    for error in errors {
        assert!(
            error
                .as_ref()
                .is_some_and(|error| error.contains("it needs yadkv")),
            "{error:?}"
        );
    }
    assert_eq!(ok(fake.run(raw.get("a"))), Some(Bytes::from("1")));
}
