//! The raw KV workload, with random operations on a few keys, and the timestamp workload.
//!
//! Every written value is unique, and a compare-and-swap expects only a value that was read before.

use super::session::{Scan, Session};
use super::{ClientTask, KEYS};
use crate::history::Kind;
use crate::random::Random;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_client::{Error, ScanOptions};

/// Scan bounds. An empty one is unbounded.
const SCAN_BOUNDS: [&str; 5] = ["", "b", "h", "m", "p"];

/// A generated operation.
enum Call {
    One(&'static str, Kind),
    BatchGet(Vec<&'static str>),
    BatchPut(Vec<&'static str>),
    BatchDelete(Vec<&'static str>),
    Scan(Scan),
}

impl ClientTask {
    /// Runs random operations until the workload is stopped.
    pub async fn operations(mut self) {
        let session = self.session().await;
        let mut known: BTreeMap<&str, Option<Bytes>> = BTreeMap::new();
        while !self.history.lock().stop {
            let (call, pause) = self.choose(&known);
            match call {
                Call::One(key, kind) => {
                    if let Some(found) = session.perform(key, kind).await {
                        known.insert(key, found);
                    }
                }
                call => many(&session, call).await,
            }
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Fetches and checks timestamps until the workload is stopped.
    pub async fn timestamps(mut self) {
        let client = self.connect(|| self.runtime()).await;
        while !self.history.lock().stop {
            let floor = self.history.lock().floor();
            match client.timestamp().await {
                Ok(given) => {
                    let broken = self.history.lock().timestamp(floor, given);
                    if let Some(violation) = broken {
                        self.scheduler.lock().violated(violation);
                    }
                }
                Err(error @ Error::TimestampFallback { .. }) => {
                    self.scheduler.lock().violated(error.to_string())
                }
                Err(_) => {}
            }
            let pause = self.random.between(2, 30);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    fn choose(&mut self, known: &BTreeMap<&str, Option<Bytes>>) -> (Call, u64) {
        let random = &mut self.random;
        // Half of the operations contend on two keys.
        let keys = if random.chance(500) {
            &KEYS[..2]
        } else {
            &KEYS[..]
        };
        let key = random.pick(keys);
        let several = |random: &mut Random| -> Vec<&'static str> {
            KEYS.into_iter().filter(|_| random.chance(400)).collect()
        };
        let history = &self.history;
        let value = || history.lock().value();
        let found = || known.get(key).cloned().flatten();
        let call = match random.below(if self.reads_only { 46 } else { 100 }) {
            0..=31 => Call::One(key, Kind::Get),
            32..=36 => Call::One(key, Kind::Exists),
            37..=40 => Call::BatchGet(several(random)),
            41..=45 => Call::Scan(scan(random)),
            46..=67 => Call::One(key, Kind::Put(value(), 0)),
            68..=71 => {
                let ttl = random.pick(&[1, 4, 8, 12]);
                Call::One(key, Kind::Put(value(), ttl))
            }
            72..=77 => Call::One(key, Kind::Delete),
            78..=81 => Call::BatchPut(several(random)),
            82 => Call::BatchDelete(several(random)),
            83..=86 => Call::One(key, Kind::Swap(Some(found().unwrap_or_default()), None)),
            _ => Call::One(key, Kind::Swap(found(), Some(value()))),
        };
        (call, random.between(1, 60))
    }
}

async fn many(session: &Session, call: Call) {
    match call {
        Call::One(key, kind) => drop(session.perform(key, kind).await),
        Call::BatchGet(keys) => session.batch_get(&keys).await,
        Call::BatchPut(keys) => session.batch_put(&keys).await,
        Call::BatchDelete(keys) => session.batch_delete(&keys).await,
        Call::Scan(scan) => session.scan(scan).await,
    }
}

fn scan(random: &mut Random) -> Scan {
    let limit = random.chance(500).then(|| random.between(1, 4) as usize);
    let (one, other) = (random.pick(&SCAN_BOUNDS), random.pick(&SCAN_BOUNDS));
    let (start, end) = if other.is_empty() || one <= other {
        (one, other)
    } else {
        (other, one)
    };
    Scan {
        start,
        end,
        options: ScanOptions {
            limit,
            reverse: random.chance(400),
            keys_only: random.chance(200),
        },
    }
}
