//! Runs the bank workload of `yadkv verify` while a test injects faults.

use crate::poll::TIMEOUT;
use crate::random::{Random, seed};
use crate::regions::split_at;
use crate::workers::{Control, Workers};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use yadkv_client::{Client, Transaction, TransactionError};
use yadkv_verify::PARTITIONS;
use yadkv_verify::bank::{Bank, Failure, Layout, Teller};

/// A test's cluster has only one bank.
const RUN: u64 = 0;

/// Returns the first key of one of the bank's four regions.
pub fn boundary(partition: usize) -> String {
    yadkv_verify::prefix(partition, RUN)
}

/// Splits the regions, and creates the accounts.
pub async fn open(client: &Client, layout: Layout) -> Bank {
    for partition in 1..PARTITIONS {
        split_at(&client.admin(), &boundary(partition)).await;
    }
    let bank = Bank::with_layout(client.transactions(), RUN, layout);
    bank.open().await.expect("the accounts are created");
    bank
}

/// Asserts that money has moved in a snapshot, and that none is missing.
#[track_caller]
pub fn assert_total(bank: &Bank, snapshot: &BTreeMap<Bytes, Bytes>) {
    assert_eq!(bank.check_total(snapshot), Ok(()));
    let accounts = snapshot.iter().filter(|(key, value)| {
        !value.is_empty() && String::from_utf8_lossy(key).contains("account")
    });
    let balances: BTreeSet<_> = accounts.map(|(_, balance)| balance).collect();
    assert!(balances.len() > 1, "no money has moved");
}

/// The way in which the tellers work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The time between two transfers of a teller.
    pub pause: Duration,
    /// Leaves an empty key beside each key of a transfer, so that every lost write is visible.
    pub receipts: bool,
}

/// An acknowledged transfer.
#[derive(Clone, Debug)]
pub struct Transfer {
    pub receipts: Vec<String>,
    /// The Unix time of the acknowledgement in milliseconds.
    pub at_ms: u64,
}

/// The results that the tellers have seen.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Empty without [`Options::receipts`].
    pub transfers: Vec<Transfer>,
    /// The first broken guarantee. The tellers continue, because a disaster may lose commits.
    pub violation: Option<String>,
    /// The first error other than a conflict or an unknown outcome.
    pub error: Option<TransactionError>,
}

/// Running tellers.
pub struct Tellers {
    pub workers: Workers<()>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Tellers {
    /// Starts the tellers and prints the seed that determines their transfers.
    #[allow(clippy::print_stdout)]
    pub fn start(bank: &Bank, options: Options) -> Self {
        println!("bank: seed {}", seed());
        let ledger = Arc::<Mutex<Ledger>>::default();
        let mut workers = Workers::new(2 * TIMEOUT);
        for (number, teller) in (0..).zip(bank.tellers()) {
            let random = Random::derived(seed(), number);
            workers.spawn(|control| work(teller, random, options, control, ledger.clone()));
        }
        Self { workers, ledger }
    }

    pub fn ledger(&self) -> Ledger {
        lock(&self.ledger).clone()
    }

    /// Stops the tellers, asserts that they have seen no violation, and returns the number of transfers.
    pub async fn stop(&mut self) -> u64 {
        self.workers.stop().await;
        assert_eq!(self.ledger().violation, None);
        self.workers.progress()
    }
}

fn lock(ledger: &Mutex<Ledger>) -> MutexGuard<'_, Ledger> {
    ledger.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn work(
    mut teller: Teller,
    mut random: Random,
    options: Options,
    control: Arc<Control>,
    ledger: Arc<Mutex<Ledger>>,
) {
    while control.is_running() {
        let choice = random.draw();
        let mut receipts = Vec::new();
        let write_receipts = |transaction: &Transaction, keys: [&str; 3]| {
            if options.receipts {
                receipts.extend(keys.map(|key| format!("{key}/{choice:016x}")));
            }
            receipts
                .iter()
                .try_for_each(|key| transaction.put(key.clone(), ""))
        };
        match teller.transfer_with(choice, write_receipts).await {
            Ok(()) => {
                if options.receipts {
                    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970");
                    let at_ms = now.as_millis() as u64;
                    lock(&ledger).transfers.push(Transfer { receipts, at_ms });
                }
                control.count();
            }
            Err(Failure::Violation(reason)) => {
                lock(&ledger).violation.get_or_insert(reason);
                teller.resume();
            }
            Err(Failure::Transaction(error)) => {
                let is_unknown = matches!(error, TransactionError::Undetermined { .. });
                if !error.is_retryable() && !is_unknown {
                    lock(&ledger).error.get_or_insert(error);
                }
            }
        }
        tokio::time::sleep(options.pause).await;
    }
}
