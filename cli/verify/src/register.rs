//! The register workload: random raw operations on single keys, recorded for the linearizability checker.

use crate::history::{Key, Kind, Operation, Outcome};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_client::{Error, RawClient};

/// The writes that a key gets. TiKV's compare-and-swap is not atomic against a plain put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    PutsAndDeletes,
    Swaps,
    All,
}

/// One client, which makes one call at a time.
pub struct Worker {
    raw: RawClient,
    number: usize,
    writes: Writes,
    calls: u64,
    /// The last value seen for each key, which compare-and-swap uses as its expected value.
    known: BTreeMap<Key, Option<Bytes>>,
    /// The operations, without those that certainly had no effect.
    pub operations: Vec<Operation>,
}

impl Worker {
    /// Creates a worker. Those that share a key need different numbers, which make their values unique.
    pub fn new(raw: RawClient, number: usize, writes: Writes) -> Self {
        Self {
            raw,
            number,
            writes,
            calls: 0,
            known: BTreeMap::new(),
            operations: Vec::new(),
        }
    }

    /// Makes the call that `random` selects, and records it. `now` returns nanoseconds.
    pub async fn call(
        &mut self,
        key: &Key,
        random: u64,
        now: impl Fn() -> u64,
    ) -> Result<(), Error> {
        self.calls += 1;
        let (kind, started) = (self.choose(key, random), now());
        let result = self.send(key, &kind).await;
        let (ended, outcome) = match &result {
            Ok(outcome) => (now(), outcome.clone()),
            Err(Error::OutcomeUnknown { .. }) => (u64::MAX, Outcome::Unknown),
            Err(_) => return result.map(drop),
        };
        self.operations.push(Operation {
            client: self.number,
            key: key.clone(),
            kind,
            started,
            ended,
            outcome,
        });
        result.map(drop)
    }

    fn choose(&self, key: &Key, random: u64) -> Kind {
        let value = Bytes::from(format!("{}.{}", self.number, self.calls));
        match (random % 100, self.writes) {
            (0..=44, _) => Kind::Get,
            (_, Writes::Swaps) | (82.., Writes::All) => {
                Kind::Swap(self.known.get(key).cloned().flatten(), Some(value))
            }
            (75..=81, _) => Kind::Delete,
            _ => Kind::Put(value, 0),
        }
    }

    async fn send(&mut self, key: &Key, kind: &Kind) -> Result<Outcome, Error> {
        let name = key.1.clone();
        let (outcome, seen) = match kind.clone() {
            Kind::Get => {
                let found = self.raw.get(name).await?;
                (Outcome::Value(found.clone()), found)
            }
            Kind::Put(value, _) => {
                self.raw.put(name, value.clone()).await?;
                (Outcome::Done, Some(value))
            }
            Kind::Delete => {
                self.raw.delete(name).await?;
                (Outcome::Done, None)
            }
            Kind::Swap(expected, new) => {
                let new = new.unwrap_or_default();
                let swap = self
                    .raw
                    .compare_and_swap(name, expected, new.clone())
                    .await?;
                let seen = if swap.swapped {
                    Some(new)
                } else {
                    swap.previous.clone()
                };
                (Outcome::Swapped(swap.swapped, swap.previous), seen)
            }
            Kind::Exists => unreachable!("never chosen"),
        };
        self.known.insert(key.clone(), seen);
        Ok(outcome)
    }
}
