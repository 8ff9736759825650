//! Accounts between which clients transfer money, so that every consistent state has the same total.

use crate::fixture::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use yadkv_client::{Client, TransactionResult};
use yadkv_tests::seed;

pub(crate) const ACCOUNTS: u64 = 400;
const BALANCE: u64 = 1000;

fn balance(amount: u64, padding: usize) -> String {
    format!("{amount:0padding$}")
}

fn amount(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// `padding` is the length of each value.
pub(crate) async fn open_accounts(client: &Client, padding: usize) {
    let keys = sample(ACCOUNTS, 0).into_keys();
    put_txn(
        client,
        &keys
            .map(|key| (key, balance(BALANCE, padding).into()))
            .collect(),
    )
    .await;
}

/// Asserts that money has moved, and that none is missing.
#[track_caller]
pub(crate) fn assert_total(accounts: &Pairs) {
    let balances = Vec::from_iter(accounts.values().map(|value| amount(value)));
    assert_eq!(
        (balances.len() as u64, balances.iter().sum()),
        (ACCOUNTS, ACCOUNTS * BALANCE)
    );
    assert!(balances.iter().any(|balance| *balance != BALANCE));
}

/// Returns the next number of a pseudo-random sequence.
pub(crate) fn draw(state: &mut u64) -> u64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1);
    *state >> 32
}

async fn transfer(client: &Client, random: u64, padding: usize) -> TransactionResult<()> {
    let from = random % ACCOUNTS;
    let to = (from + 1 + random / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS;
    let [from, to] = [from, to].map(|number| format!("key{number:06}"));
    let transaction = client.transactions().begin().await?;
    let values = transaction.batch_get([from.clone(), to.clone()]).await?;
    let [source, target] = [0, 1].map(|position| amount(values[position].as_ref().unwrap()));
    transaction.put(from, balance(source - source / 3, padding))?;
    transaction.put(to, balance(target + source / 3, padding))?;
    transaction.commit().await.map(drop)
}

/// Two clients that keep transferring.
pub(crate) struct Tellers {
    stop: Arc<AtomicBool>,
    transfers: Arc<AtomicU64>,
    tasks: [JoinHandle<()>; 2],
}

impl Tellers {
    pub(crate) fn start(client: &Client, padding: usize, pause: Duration) -> Self {
        let (stop, transfers) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let tasks = [1, 2].map(|teller: u64| {
            let (client, stop, transfers) = (client.clone(), stop.clone(), transfers.clone());
            let mut state = seed().wrapping_add(teller);
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let result = transfer(&client, draw(&mut state), padding).await;
                    transfers.fetch_add(result.is_ok().into(), Ordering::Relaxed);
                    tokio::time::sleep(pause).await;
                }
            })
        });
        Self {
            stop,
            transfers,
            tasks,
        }
    }

    pub(crate) fn transfers(&self) -> u64 {
        self.transfers.load(Ordering::Relaxed)
    }

    /// Returns the number of transfers.
    pub(crate) async fn stop(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        futures::future::try_join_all(self.tasks).await.unwrap();
        self.transfers.load(Ordering::Relaxed)
    }
}
