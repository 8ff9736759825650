//! The txn-read and txn-watch workloads: every read must equal the state that the commits up to its timestamp give.
//!
//! | module | responsibility |
//! |---|---|
//! | [`keys`] | the keys, and the shortcuts that they make the stores use |
//! | [`writer`] | transactions with unique values, deletions, TTLs and counters |
//! | [`watcher`] | a copy that a watch keeps |
//! | [`checker`] | what these clients and the readers share |
//! | [`model`] | holds a read back until the commits that it may have seen have ended |
//! | [`versions`] | compares a read with those commits |

mod checker;
mod keys;
mod model;
mod versions;
mod watcher;
mod writer;

use crate::bank::Failure;
use crate::query::{Query, Scan, Source};
use crate::session::Session;
use crate::tally::Workload;
use checker::Checker;
use futures::TryStreamExt;
use futures::future::{join_all, join3, join4};
use keys::Section;
use model::{Model, Read};
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;
use versions::ReadTime;
use yadkv_client::{Client, Pair, ScanOptions, Transaction, TransactionError};
use yadkv_proto::ts::Ts;

/// The writers of small transactions. One more writes the large ones.
const WRITERS: usize = 3;
/// The clients that read in every way.
const READERS: usize = 4;
const SLOW_SCANNERS: usize = 4;
const QUICK_SCANNERS: usize = 4;
/// Half of the time after which the SDK would send a scan again.
const SLOW_SCAN_TIME: Duration = Duration::from_secs(1);
const SLOW_SCAN_KEYS_MIN: usize = 500;
/// The greatest age of a snapshot of the past. Followers can serve the older ones.
const AGE_MS_MAX: u64 = 4000;
/// The time after which all expiring keys are written again, because GC removes them.
const FILL_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct TxnReads {
    checker: Checker,
}

impl TxnReads {
    pub(crate) fn new(session: Arc<Session>, client: Client, run: u64, is_yadkv: bool) -> Self {
        Self {
            checker: Checker::new(session, client, run, is_yadkv),
        }
    }

    /// Runs the clients until the run is over, and then checks the final state.
    pub(crate) async fn work(&self) {
        let checker = &self.checker;
        let session = &checker.session;
        let watches = session.runs(Workload::TxnWatch);
        let writer = |_| {
            session.repeat(Workload::TxnRead, async |random| {
                writer::write_few(checker, random).await
            })
        };
        let reader = |_| session.repeat(Workload::TxnRead, async |random| self.read(random).await);
        let watching = async {
            if watches {
                session
                    .repeat(Workload::TxnWatch, async |_| watcher::watch(checker).await)
                    .await;
            }
        };
        let mut next_fill = Duration::ZERO;
        let write_many = async |random: &mut StdRng| {
            if checker.is_yadkv && session.now() >= next_fill {
                writer::fill(checker, random).await?;
                next_fill = session.now() + FILL_INTERVAL;
            }
            writer::write_many(checker, random).await
        };

        let quick = |_| {
            session.repeat(Workload::TxnRead, async |random| {
                self.scan_quickly(random).await
            })
        };
        join4(
            join_all((0..WRITERS).map(writer)),
            session.repeat(Workload::TxnRead, write_many),
            join3(
                join_all((0..READERS).map(reader)),
                join_all((0..SLOW_SCANNERS).map(|_| self.scan_slowly())),
                join_all((0..QUICK_SCANNERS).map(quick)),
            ),
            watching,
        )
        .await;
        session
            .finish(Workload::TxnRead, async || self.read_all().await)
            .await;
        if watches {
            session
                .finish(Workload::TxnWatch, async || watcher::watch(checker).await)
                .await;
        }
    }

    async fn read(&self, random: &mut StdRng) -> Result<(), Failure> {
        let checker = &self.checker;
        checker.wait_until(Model::has_room_for_read).await;
        let keys = checker.keys.to_read(random);
        let query = Query::random(random, keys);
        let past = self.past(random);
        let (snapshot, reader) = match random.random_range(0..16) {
            0 => return self.read_latest(random).await,
            1 => (checker.snapshot(past), "an old snapshot"),
            2 | 3 if checker.is_yadkv => (checker.snapshot(past).stale(), "a stale snapshot"),
            _ => return checker.read_now(query).await,
        };
        checker
            .read(query, &Source::Snapshot(snapshot), reader, past)
            .await
    }

    /// Scans the queue and the rows from behind the expired keys. By the time the store gets to them, it has applied
    /// later writes than those of the scan's snapshot, and other scans have told its shortcuts about them.
    ///
    /// The scans pass as many expired keys as they can in [`SLOW_SCAN_TIME`], so that they do not overload a slow store.
    async fn scan_slowly(&self) {
        let checker = &self.checker;
        let session = &checker.session;
        let keys = checker.keys.span(Section::Expiring, Section::Row);
        let mut count = SLOW_SCAN_KEYS_MIN;
        let scan = async |_: &mut StdRng| {
            checker.wait_until(Model::has_room_for_read).await;
            let began = session.now();
            let scan = Scan::between(&keys[keys.len() - count..]);
            let result = checker.read_now(Query::Scan(scan)).await;
            if session.now() - began < SLOW_SCAN_TIME {
                count = (count + count / 2).min(keys.len());
            } else {
                count = (count / 2).max(SLOW_SCAN_KEYS_MIN);
            }
            result
        };
        session.repeat(Workload::TxnRead, scan).await;
    }

    /// Overtakes the slow scans. An old snapshot needs no request to PD, and waits for no current lock.
    async fn scan_quickly(&self, random: &mut StdRng) -> Result<(), Failure> {
        let checker = &self.checker;
        checker.wait_until(Model::has_room_for_read).await;
        let past = self.past(random);
        let scan = Scan::between(checker.keys.span(Section::Queue, Section::Row));
        let source = Source::Snapshot(checker.snapshot(past));
        checker
            .read(Query::Scan(scan), &source, "an old snapshot", past)
            .await
    }

    fn past(&self, random: &mut StdRng) -> Ts {
        let age = Duration::from_millis(random.random_range(0..=AGE_MS_MAX));
        self.checker.model.lock().issued().before(age)
    }

    /// Reads a key without a timestamp.
    async fn read_latest(&self, random: &mut StdRng) -> Result<(), Failure> {
        let checker = &self.checker;
        let key = checker.keys.any(random, Section::Row);
        let since = checker.model.lock().last_commit(&key);
        let value = checker.transactions.get(&key).await?;
        let observation = Query::Get(key).observe_values(&[value]);
        checker.submit(Workload::TxnRead, observation, ReadTime::Since(since));
        Ok(())
    }

    async fn read_all(&self) -> Result<(), Failure> {
        for part in self.checker.keys.parts() {
            let scan = Scan::all(part.clone());
            self.checker.read_now(Query::Scan(scan)).await?;
        }
        Ok(())
    }

    pub(crate) fn keep_history(&self, keeps: bool) {
        self.checker.model.lock().keep_history(keeps);
    }

    /// See [`crate::run::Run::check_copy`].
    pub(crate) async fn check_copy(
        &self,
        copy: &Client,
        taken: Ts,
    ) -> Result<Option<usize>, Failure> {
        let checker = &self.checker;
        let now = copy.timestamp().await?;
        let time = ReadTime::Copy {
            taken,
            read: Ts(now.version()),
        };
        let source = Source::Snapshot(copy.transactions().snapshot(now));
        let ticket = checker.model.lock().next_ticket();
        checker
            .wait_until(|model| model.has_ended_before(ticket))
            .await;
        let mut keys = 0;
        for part in checker.keys.parts() {
            let observation = Query::Scan(Scan::all(part.clone())).run(&source).await?;
            keys += observation.found.len();
            let mut model = checker.model.lock();
            if !model.has_ended_before(ticket) || !model.knows(taken) {
                return Ok(None);
            }
            let checked = model.check(&Read {
                workload: Workload::TxnRead,
                observation,
                time,
            });
            checked.map_err(|violation| Failure::Violation(violation.description))?;
        }
        Ok(Some(keys))
    }

    /// Deletes the keys.
    pub(crate) async fn close(&self) -> Result<(), TransactionError> {
        let keys_only = ScanOptions {
            keys_only: true,
            ..ScanOptions::default()
        };
        let delete_all = async |transaction: Transaction| {
            for part in self.checker.keys.parts() {
                let scan = transaction.scan(&part.start, &part.end, keys_only);
                let pairs: Vec<Pair> = scan.try_collect().await?;
                for pair in pairs {
                    transaction.delete(pair.key)?;
                }
            }
            Ok(())
        };
        self.checker.transactions.retry(delete_all).await
    }
}
