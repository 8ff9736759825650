//! Runs the register workload while a test injects faults, and checks its history.
//!
//! Each worker records the start, end and result of random operations. An operation that certainly
//! failed is omitted, and a write with an unknown outcome stays open. The SDK never resends a
//! write.
//!
//! [`KEYS`] keys are active at a time, and each is replaced after [`CALLS_MAX`] operations to keep
//! the checker's search small. Keys contain the seed, so they start out absent even if another
//! recorder has used the cluster. Each key is checked separately, and the test fails if the checker
//! gives up on more than one key in a thousand.

#![allow(clippy::print_stdout)]

use crate::random::Random;
use crate::workers::{Control, Workers};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use yadkv_client::{Client, Error, Options};
use yadkv_verify::history::{Key, Kind, Operation, Outcome};
use yadkv_verify::linearizable::{self, Verdict};
use yadkv_verify::register::{self, Writes};

/// The number of keys in use at a time.
pub const KEYS: usize = 8;
/// The number of operations after which a key is replaced.
pub const CALLS_MAX: u64 = 150;
/// The workload counts as stalled if it does not make the expected progress in this time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Running workers.
#[derive(Debug)]
pub struct Recorder {
    seed: u64,
    workers: Workers<WorkerHistory>,
}

#[derive(Debug)]
struct Shared {
    began: Instant,
    /// The number of operations started in each key slot.
    calls: Mutex<[u64; KEYS]>,
}

/// The history and statistics of one worker.
#[derive(Debug)]
struct WorkerHistory {
    operations: Vec<Operation>,
    failed: u64,
    gap: Duration,
    last_error: Option<Error>,
}

/// The statistics of all workers.
#[derive(Debug)]
pub struct Summary {
    /// Operations that succeeded.
    pub answered: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Operations that timed out and certainly had no effect.
    pub failed: u64,
    /// The longest time that any worker went without a successful operation.
    pub gap: Duration,
    /// One of the errors, if there were any.
    pub error: Option<Error>,
}

impl Recorder {
    /// Starts the workers and prints the seed that determines their operations.
    pub async fn start(endpoints: &[String], workers: usize, seed: u64) -> Self {
        println!("recorder: seed {seed}, {workers} workers");
        let shared = Arc::new(Shared {
            began: Instant::now(),
            calls: Mutex::new([0; KEYS]),
        });
        let mut running = Workers::new(TIMEOUT);
        for client in 0..workers {
            let connected = Client::connect(endpoints.iter().cloned(), Options::default()).await;
            let worker = Worker {
                shared: shared.clone(),
                seed,
                register: register::Worker::new(
                    connected.expect("the cluster is available").raw(),
                    client,
                    Writes::All,
                ),
                client,
                random: Random::derived(seed, client as u64),
            };
            running.spawn(|control| worker.work(control));
        }
        Self {
            seed,
            workers: running,
        }
    }

    /// Waits for `more` successful operations.
    pub fn wait_for_progress(&self, more: u64, when: &str) {
        self.workers.wait_for_progress(more, when);
    }

    /// Stops the workers and asserts that the history is linearizable.
    pub async fn stop(mut self) -> Summary {
        let histories = self.workers.stop().await;
        let mut operations = Vec::new();
        let mut recorded = Summary {
            answered: self.workers.progress(),
            unknown: 0,
            failed: 0,
            gap: Duration::ZERO,
            error: None,
        };
        for worked in histories {
            operations.extend(worked.operations);
            recorded.failed += worked.failed;
            recorded.gap = recorded.gap.max(worked.gap);
            recorded.error = recorded.error.or(worked.last_error);
        }
        let open = |one: &&Operation| one.outcome == Outcome::Unknown && writes(&one.kind);
        recorded.unknown = operations.iter().filter(open).count() as u64;
        let keys = operations.iter().map(|one| &one.key);
        let keys = keys.collect::<std::collections::BTreeSet<_>>().len();
        match linearizable::check(&operations) {
            Verdict::Linearizable => {}
            Verdict::Undecided(some) if some * 1000 <= keys => {}
            Verdict::Undecided(some) => panic!("the checker gave up on {some} of {keys} keys"),
            Verdict::Violated(broken) => panic!("seed {}: {broken}", self.seed),
        }
        println!("recorder: {recorded:?}, {keys} keys are linearizable");
        recorded
    }
}

fn writes(kind: &Kind) -> bool {
    !matches!(kind, Kind::Get | Kind::Exists)
}

struct Worker {
    shared: Arc<Shared>,
    seed: u64,
    register: register::Worker,
    client: usize,
    random: Random,
}

impl Worker {
    async fn work(mut self, control: Arc<Control>) -> WorkerHistory {
        let mut worked = WorkerHistory {
            operations: Vec::new(),
            failed: 0,
            gap: Duration::ZERO,
            last_error: None,
        };
        let mut last = Instant::now();
        while control.is_running() {
            let (key, began) = (self.key(), self.shared.began);
            let now = move || began.elapsed().as_nanos() as u64;
            match self.register.call(&key, self.random.below(100), now).await {
                Ok(()) => {
                    control.count();
                    worked.gap = worked.gap.max(last.elapsed());
                    last = Instant::now();
                }
                Err(error @ Error::OutcomeUnknown { .. }) => worked.last_error = Some(error),
                Err(error @ Error::Unavailable { .. }) => {
                    worked.last_error = Some(error);
                    worked.failed += 1;
                }
                Err(error) => panic!("client {}: {error}", self.client),
            }
        }
        worked.operations = self.register.operations;
        worked
    }

    /// Picks one of the active keys, which are spread over the key space.
    fn key(&mut self) -> Key {
        let place = self.random.below(KEYS as u64) as usize;
        let mut calls = self
            .shared
            .calls
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        calls[place] += 1;
        let (first, age) = ((place * 256 / KEYS) as u8, calls[place] / CALLS_MAX);
        let mut key = vec![first];
        key.extend(format!("recorded-{}-{age}", self.seed).into_bytes());
        (true, key.into())
    }
}
