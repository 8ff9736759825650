//! The deletion, checksum and size of a range.

use crate::{SECOND, assert_fails, put, split, start, text};
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::{Pair, ScanOptions, Transaction};

#[tokio::test]
async fn a_prefix_is_deleted_across_pages_and_regions_and_older_snapshots_keep_it() {
    let (cluster, db) = start().await;
    split(&cluster, "log/05000").await;
    let put_key =
        |transaction: &Transaction, number| transaction.put(format!("log/{number:05}"), "entry");
    db.run(async |transaction| (0..6000).try_for_each(|number| put_key(&transaction, number)))
        .await
        .unwrap();
    put(&db, "log", "before", Duration::ZERO).await;
    let before = db.snapshot(put(&db, "log0", "after", Duration::ZERO).await);
    let checksum = before.checksum("log/", "log0").await.unwrap();
    assert_eq!(
        (checksum.total_kvs, checksum.total_bytes),
        (6000, 6000 * 14)
    );
    let size = db.estimate_size("log/", "log0").await.unwrap();
    assert!(
        (checksum.total_bytes..10 * checksum.total_bytes).contains(&size),
        "{size}"
    );

    cluster.lose_next_response();
    db.delete_prefix("log/").await.unwrap();
    let now = db.snapshot(cluster.client().timestamp().await.unwrap());
    assert_eq!(now.count_prefix("log").await.unwrap(), 2);
    assert_eq!(before.checksum("log/", "log0").await.unwrap(), checksum);

    assert_fails(db.delete_prefix("").await, "the prefix is empty");
    assert_fails(db.delete_range("z", "a").await, "reversed");
    db.delete_prefix("nothing/").await.unwrap();
    put(&db, "", "the empty key", Duration::ZERO).await;
    db.delete_range("", "").await.unwrap();
    assert_eq!((text(&db, "").await, text(&db, "log0").await), (None, None));
}

#[tokio::test]
async fn a_range_deletion_waits_for_a_lock_and_conflicts_with_a_reader() {
    let (cluster, db) = start().await;
    put(&db, "log/1", "entry", Duration::ZERO).await;
    let (holder, reader) = (db.begin().await.unwrap(), db.begin().await.unwrap());
    holder.get_for_update("log/1").await.unwrap();
    reader.get("log/1").await.unwrap();
    let deleter = db.clone();
    let deletion = tokio::spawn(async move { deleter.delete_prefix("log/").await });
    for _ in 0..20 {
        cluster.advance(SECOND / 10).await;
    }
    assert!(!deletion.is_finished());
    holder.rollback();
    deletion.await.unwrap().unwrap();
    reader.put("copy", "entry").unwrap();
    assert_fails(reader.commit().await, "conflict");
}

/// The stores end a page after 32,768 rows, even if it has no pair yet.
#[tokio::test]
async fn scans_and_deletions_continue_behind_more_expired_keys_than_a_request_reads() {
    let (cluster, db) = start().await;
    let raw = cluster.client().raw();
    let expired = Vec::from_iter((0..34_000).map(|number| format!("q/{number:05}")));
    for keys in expired.chunks(8500) {
        let put_all = async |transaction: Transaction| {
            let put_key = |key| transaction.put_with_ttl(key, "", SECOND);
            keys.iter().try_for_each(put_key)
        };
        db.run(put_all).await.unwrap();
        let pairs = keys.iter().map(|key| (key, "", SECOND));
        raw.batch_put_with_ttl(pairs).await.unwrap();
    }
    cluster.advance(3 * SECOND).await;
    for key in ["q/", "q/end"] {
        put(&db, key, "", Duration::ZERO).await;
        raw.put(key, "").await.unwrap();
    }
    let keys = |pairs: Vec<Pair>| Vec::from_iter(pairs.into_iter().map(|pair| pair.key));

    let transaction = db.begin().await.unwrap();
    for (reverse, expected) in [(false, ["q/", "q/end"]), (true, ["q/end", "q/"])] {
        let options = ScanOptions {
            reverse,
            ..ScanOptions::default()
        };
        let pairs = transaction.scan_prefix("q/", options).try_collect().await;
        assert_eq!(keys(pairs.unwrap()), expected);
        let pairs = raw.scan_all("q/", "q0", options).await;
        assert_eq!(keys(pairs.unwrap()), expected);
    }
    let jobs = transaction.scan_skip_locked("q/", 2).await;
    assert_eq!(keys(jobs.unwrap()), ["q/", "q/end"]);
    transaction.commit().await.unwrap();

    // The first request finds nothing to delete.
    db.delete_range("q/0", "q0").await.unwrap();
    assert_eq!(text(&db, "q/end").await, None);
}
