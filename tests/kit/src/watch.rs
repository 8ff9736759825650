//! Consumes watches: as lines of text, or into a copy of the watched keys.

use crate::Cluster;
use crate::poll::TIMEOUT;
use crate::regions::connect;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use tokio::time::timeout;
use yadkv_client::watch::{Cursor, Event, Previous, Watch, WatchBuilder, WatchError};
use yadkv_client::{Pair, ScanOptions};

/// Returns the next event or the final error. Panics if the watch stalls.
pub async fn next(watch: &mut Watch) -> Result<Event, WatchError> {
    let mut last = None;
    let waiting = async {
        loop {
            match watch.next().await.expect("the watch continues") {
                Err(error) if error.is_transient() => last = Some(error),
                event => return event,
            }
        }
    };
    timeout(TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("the watch stalls: {last:?}"))
}

/// Describes the changes up to the first checkpoint that covers at least `count` of them.
pub async fn changes(watch: &mut Watch, count: usize) -> (Vec<String>, Cursor) {
    let was = |previous: Option<Previous>| {
        previous.map_or(String::new(), |one| {
            format!(" was {}", one.value.escape_ascii())
        })
    };
    let (mut lines, mut latest) = (Vec::new(), 0);
    let reading = async {
        loop {
            let (line, timestamp) = match next(watch).await.expect("the watch continues") {
                Event::Checkpoint(cursor)
                    if lines.len() >= count && cursor.timestamp().version() >= latest =>
                {
                    return cursor;
                }
                Event::Checkpoint(_) | Event::Reset(_) => continue,
                Event::Put {
                    key,
                    value,
                    previous,
                    timestamp,
                    expires_ms,
                    ..
                } => {
                    let expiry = expires_ms.map_or("", |_| " expiring");
                    (
                        format!(
                            "{}={}{expiry}{}",
                            key.escape_ascii(),
                            value.escape_ascii(),
                            was(previous)
                        ),
                        timestamp,
                    )
                }
                Event::Delete {
                    key,
                    previous,
                    timestamp,
                    ..
                } => (
                    format!("delete {}{}", key.escape_ascii(), was(previous)),
                    timestamp,
                ),
                Event::DeleteRange {
                    range, timestamp, ..
                } => (
                    format!(
                        "delete {}..{}",
                        range.start.escape_ascii(),
                        range.end.escape_ascii()
                    ),
                    timestamp,
                ),
            };
            latest = latest.max(timestamp.version());
            lines.push(line);
        }
    };
    let cursor = timeout(TIMEOUT, reading)
        .await
        .unwrap_or_else(|_| panic!("expected {count} changes: {lines:?}"));
    (lines, cursor)
}

/// Runs a watch up to its first checkpoint.
pub async fn first_cursor(watch: WatchBuilder) -> Cursor {
    changes(&mut watch.await.expect("the watch starts"), 0)
        .await
        .1
}

/// Asserts that a watch fails with `TooOld` before any checkpoint, and names the cause.
pub async fn assert_too_old(watch: WatchBuilder, cause: &str) {
    let first = async { next(&mut watch.ordered().await?).await }.await;
    assert!(
        matches!(&first, Err(WatchError::TooOld { reason, .. }) if reason.contains(cause)),
        "expected {cause:?} in {first:?}"
    );
}

/// A copy of the watched keys.
#[derive(Clone, Debug, Default)]
pub struct Mirror {
    pub data: BTreeMap<Bytes, Bytes>,
    pub cursor: Option<Cursor>,
    pub puts: usize,
    /// The number of resets after the first checkpoint.
    pub resets: usize,
}

impl Mirror {
    /// Applies the events up to the next checkpoint.
    pub async fn advance(&mut self, watch: &mut Watch) -> Cursor {
        loop {
            let event = next(watch).await.expect("the watch continues");
            self.resets += usize::from(self.cursor.is_some() && matches!(event, Event::Reset(_)));
            match event {
                Event::Put { key, value, .. } => {
                    self.puts += 1;
                    self.data.insert(key, value);
                }
                Event::Delete { key, .. } => drop(self.data.remove(&key)),
                Event::DeleteRange { range, .. } | Event::Reset(range) => {
                    self.data.retain(|key, _| !range.contains(key))
                }
                Event::Checkpoint(cursor) => return *self.cursor.insert(cursor),
            }
        }
    }

    /// Advances until the copy equals the result of a scan.
    pub async fn reach(&mut self, watch: &mut Watch, scanned: &[Pair]) {
        let advancing = async {
            self.advance(watch).await;
            while !self.equals(scanned) {
                self.advance(watch).await;
            }
        };
        let reached = timeout(TIMEOUT, advancing).await;
        assert!(
            reached.is_ok(),
            "{} mirrored keys differ from {} scanned ones",
            self.data.len(),
            scanned.len()
        );
    }

    /// Compares the copy with the result of a scan.
    pub fn equals(&self, scanned: &[Pair]) -> bool {
        self.data
            .iter()
            .eq(scanned.iter().map(|pair| (&pair.key, &pair.value)))
    }
}

/// Checks snapshots and resumed watches of raw and transactional keys, in a cluster without other writers.
pub async fn assert_watches_work(cluster: &Cluster) {
    let client = connect(cluster).await;
    let (raw, transactions, all) = (client.raw(), client.transactions(), ScanOptions::default());
    let snapshot = transactions.snapshot(client.timestamp().await.expect("PD responds"));
    let scans = [
        raw.scan_all("", "", all).await.expect("a scan"),
        snapshot
            .scan("", "", all)
            .try_collect()
            .await
            .expect("a scan"),
    ];
    let mut resumed = Vec::new();
    for (watch, scanned) in [raw.watch("", ""), transactions.watch("", "")]
        .into_iter()
        .zip(scans)
    {
        let (mut mirror, first) = (Mirror::default(), watch.clone().with_snapshot().ordered());
        mirror
            .reach(&mut first.await.expect("the watch starts"), &scanned)
            .await;
        resumed.push(watch.after(mirror.cursor).ordered());
    }
    raw.put("watched", "1").await.expect("a put");
    transactions
        .retry(async |transaction| transaction.put("watched", "1"))
        .await
        .expect("a commit");
    for watch in resumed {
        assert_eq!(
            changes(&mut watch.await.expect("the watch resumes"), 1)
                .await
                .0,
            ["watched=1"]
        );
    }
}
