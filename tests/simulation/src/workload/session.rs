//! Executes raw operations through the SDK and records them in the history.
//!
//! An operation that fails as unavailable had no effect and is dropped. One with an unknown outcome
//! stays open forever.
//!
//! Batches and scans are not atomic across regions, so they are recorded as one operation per key,
//! each spanning the whole call. A key that a scan does not return counts as absent, up to where
//! the limit ended the scan.
//!
//! A client may have several copies of a write in flight, and the checker allows one effect for all of them.
//! [`WriteAttempts`] follows them. The network itself never duplicates a request, because an HTTP/2
//! stream over TCP delivers it once or breaks.

use super::{ClientTask, KEYS};
use crate::history::{Kind, Operation, Outcome};
use crate::sdk_runtime::{SimulatedRuntime, WriteAttempts};
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::{Error, RawClient, ScanOptions};

/// The parameters of a scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan {
    /// The inclusive start key.
    pub start: &'static str,
    /// The exclusive end key, or empty for no bound.
    pub end: &'static str,
    pub options: ScanOptions,
}

impl Scan {
    fn covers(&self, key: &str) -> bool {
        key >= self.start && (self.end.is_empty() || key < self.end)
    }
}

/// A connected client.
pub struct Session {
    work: ClientTask,
    raw: RawClient,
    copies: WriteAttempts,
}

impl ClientTask {
    /// Connects, retrying until it succeeds.
    pub async fn session(&self) -> Session {
        let copies = WriteAttempts::new(self.history.clone());
        let runtime = || SimulatedRuntime {
            copies: Some(copies.clone()),
            ..self.runtime()
        };
        let raw = self.connect(runtime).await.raw();
        Session {
            work: self.clone(),
            raw,
            copies,
        }
    }
}

impl Session {
    /// Executes one operation, and returns the value that it read, if it read one.
    pub async fn perform(&self, key: &'static str, kind: Kind) -> Option<Option<Bytes>> {
        let raw = &self.raw;
        let numbers = self.begin([(key, kind.clone())]);
        let outcome = match kind {
            Kind::Get => raw.get(key).await.map(Outcome::Value),
            Kind::Exists => raw.ttl(key).await.map(|ttl| Outcome::Exists(ttl.is_some())),
            Kind::Put(value, 0) => raw.put(key, value).await.map(|()| Outcome::Done),
            Kind::Put(value, ttl) => {
                let ttl = Duration::from_secs(ttl);
                let put = raw.put_with_ttl(key, value, ttl).await;
                put.map(|()| Outcome::Done)
            }
            Kind::Delete => raw.delete(key).await.map(|()| Outcome::Done),
            Kind::Swap(expected, Some(new)) => {
                let swap = raw.compare_and_swap(key, expected, new).await;
                swap.map(|swap| Outcome::Swapped(swap.swapped, swap.previous))
            }
            Kind::Swap(expected, None) => {
                let expected = expected.unwrap_or_default();
                let swap = raw.compare_and_delete(key, expected).await;
                swap.map(|swap| Outcome::Swapped(swap.swapped, swap.previous))
            }
        };
        let found = match &outcome {
            Ok(Outcome::Value(found) | Outcome::Swapped(_, found)) => Some(found.clone()),
            _ => None,
        };
        self.end(&numbers, outcome.map(|outcome| vec![outcome]));
        found
    }

    /// Reads several keys.
    pub async fn batch_get(&self, keys: &[&'static str]) {
        let numbers = self.begin(keys.iter().map(|key| (*key, Kind::Get)));
        let found = self.raw.batch_get(keys.iter().copied()).await;
        let found = found.map(|found| found.into_iter().map(Outcome::Value).collect());
        self.end(&numbers, found);
    }

    /// Writes a unique value to each key.
    pub async fn batch_put(&self, keys: &[&'static str]) {
        let value = |key: &&'static str| (*key, self.work.history.lock().value());
        let pairs: Vec<_> = keys.iter().map(value).collect();
        let put = |(key, value): &(_, Bytes)| (*key, Kind::Put(value.clone(), 0));
        let numbers = self.begin(pairs.iter().map(put));
        let done = self.raw.batch_put(pairs).await;
        self.end(&numbers, done.map(|()| vec![Outcome::Done; keys.len()]));
    }

    /// Deletes several keys.
    pub async fn batch_delete(&self, keys: &[&'static str]) {
        let numbers = self.begin(keys.iter().map(|key| (*key, Kind::Delete)));
        let done = self.raw.batch_delete(keys.iter().copied()).await;
        self.end(&numbers, done.map(|()| vec![Outcome::Done; keys.len()]));
    }

    /// Scans a range.
    pub async fn scan(&self, scan: Scan) {
        let mut keys = KEYS;
        keys.sort_unstable();
        if scan.options.reverse {
            keys.reverse();
        }
        let keys: Vec<_> = keys.into_iter().filter(|key| scan.covers(key)).collect();
        let lookup = if scan.options.keys_only {
            Kind::Exists
        } else {
            Kind::Get
        };
        let numbers = self.begin(keys.iter().map(|key| (*key, lookup.clone())));
        let pairs = self.raw.scan_all(scan.start, scan.end, scan.options).await;
        let shown = pairs.map(|pairs| {
            let full = scan.options.limit.is_some_and(|limit| pairs.len() >= limit);
            let mut pairs = pairs.into_iter().peekable();
            let mut outcomes = Vec::new();
            for key in &keys {
                if full && pairs.peek().is_none() {
                    // The limit ended the scan before this key.
                    outcomes.push(Outcome::Unknown);
                    continue;
                }
                let found = pairs.next_if(|pair| pair.key == *key);
                outcomes.push(match lookup {
                    Kind::Exists => Outcome::Exists(found.is_some()),
                    _ => Outcome::Value(found.map(|pair| pair.value)),
                });
            }
            if let Some(pair) = pairs.next() {
                let violation = format!("a scan returns {pair:?} out of order or range: {scan:?}");
                self.work.scheduler.lock().violated(violation);
            }
            outcomes
        });
        self.end(&numbers, shown);
    }

    fn begin(&self, parts: impl IntoIterator<Item = (&'static str, Kind)>) -> Vec<usize> {
        let mut scheduler = self.work.scheduler.lock();
        let mut history = self.work.history.lock();
        let mut numbers = Vec::new();
        for (key, kind) in parts {
            let key = (self.work.v2, Bytes::from_static(key.as_bytes()));
            crate::note!(scheduler, "client{} {key:?} {kind:?}", self.work.client);
            numbers.push(history.operations.len());
            history.operations.push(Operation {
                client: self.work.client,
                key,
                kind,
                started: scheduler.now,
                ended: u64::MAX,
                outcome: Outcome::Unknown,
            });
        }
        *self.copies.open.lock() = numbers.iter().map(|number| (*number, false)).collect();
        numbers
    }

    fn end(&self, numbers: &[usize], outcomes: Result<Vec<Outcome>, Error>) {
        let mut scheduler = self.work.scheduler.lock();
        let mut history = self.work.history.lock();
        let has_lost_copy = std::mem::take(&mut *self.copies.open.lock());
        for (position, number) in numbers.iter().enumerate() {
            let operation = &mut history.operations[*number];
            crate::note!(
                scheduler,
                "client{} {:?} {:?} = {:?}",
                self.work.client,
                operation.key,
                operation.kind,
                outcomes.as_ref().map(|outcomes| &outcomes[position])
            );
            match &outcomes {
                Ok(outcomes) if outcomes[position] == Outcome::Unknown => {
                    operation.kind = Kind::Get
                }
                Ok(outcomes) => {
                    operation.ended = operation.ended.min(scheduler.now);
                    operation.outcome = outcomes[position].clone();
                }
                Err(Error::OutcomeUnknown { .. }) => {}
                Err(error @ Error::Unavailable { .. }) => {
                    if has_lost_copy[number] || operation.outcome == Outcome::Done {
                        let violation =
                            format!("{error}, but a copy of the write may have taken effect");
                        scheduler.violated(violation);
                    }
                    // The checker ignores a get with an unknown outcome, so this drops the
                    // operation.
                    operation.kind = Kind::Get;
                    history.failed += 1;
                }
                Err(error) => scheduler.violated(format!("client{}: {error}", self.work.client)),
            }
        }
    }
}
