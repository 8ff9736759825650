//! Serializable transactions under random faults, and the races of their validation.

use super::races::{self, Outcome};
use super::{QUIET, finish, start, start_faults, unless_violated};
use crate::check::cycles::{self, Forbidden};
use crate::workload::ClientTask;
use crate::workload::intercept::StoreCall;
use crate::workload::serializable::make_large;
use crate::world::World;
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Isolation, Transaction, TransactionClient, TransactionError};
use yadkv_proto::api::StoreRequest;
use yadkv_verify::rota::DOCTORS;

const FAULT_TIME: Duration = Duration::from_secs(20);
/// The time for the last transactions, which may wait for abandoned locks.
const CONVERGE: Duration = Duration::from_secs(60);
/// The accounts' workload goes on after the faults until it has this many commits.
const COMMITS_MIN: usize = 50;
/// The clients that use API V2, and so have transactions.
const CLIENTS: [usize; 2] = [1, 3];

/// A workload of [`crate::workload::serializable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Accounts,
    Rota,
}

/// Runs a workload, and checks that its history is serializable.
pub fn run(seed: u64, workload: Workload, isolation: Isolation) -> Result<Report, String> {
    let world = &mut World::new(seed, 3 + (seed % 2) as usize);
    start(world)?;
    if workload == Workload::Rota {
        let task = world.client_task(CLIENTS[0]);
        finish(world, "opening the rota", async move {
            let opened = task.rota(isolation).await.open().await;
            opened.map_err(|error| error.to_string())
        })?;
    }
    for number in 0..DOCTORS {
        let client = CLIENTS[number % CLIENTS.len()];
        let task = world.client_task(client);
        match workload {
            Workload::Accounts => world.spawn(client, task.skewed_writes(isolation)),
            Workload::Rota => world.spawn(client, task.doctor(number, isolation)),
        }
    }
    start_faults(world, FAULT_TIME);
    unless_violated(world, |world| world.run_for(FAULT_TIME))?;
    world.heal();
    unless_violated(world, |world| world.run_for(QUIET))?;
    if workload == Workload::Accounts {
        // Faults and abandoned locks can take most of a seed's time, and a short history would prove little.
        let has_enough = |world: &World| world.history.lock().bank.committed() >= COMMITS_MIN;
        unless_violated(world, |world| world.run_until(CONVERGE, has_enough))?;
    }
    world.history.lock().stop = true;
    let has_ended = |world: &World| world.history.lock().working == 0;
    if !unless_violated(world, |world| world.run_until(CONVERGE, has_ended))? {
        return Err("clients do not finish in a quiet cluster".into());
    }
    let bank = &world.history.lock().bank;
    cycles::check(bank, Forbidden::EveryCycle)?;
    Ok(Report {
        committed: bank.committed(),
    })
}

/// The statistics of a run.
#[derive(Debug)]
pub struct Report {
    /// The transactions on the accounts that are known to have committed.
    pub committed: usize,
}

/// Connects a serializable client that runs `meanwhile` to its end before it sends its first `Commit`, and
/// loses the requests that `is_lost` selects.
async fn with_delayed_commit(
    task: &ClientTask,
    meanwhile: impl Future<Output = Outcome> + Send + 'static,
    is_lost: fn(&StoreCall) -> bool,
) -> TransactionClient {
    let meanwhile = Arc::new(Mutex::new(Some(meanwhile)));
    let scheduler = task.scheduler.clone();
    let hook = move |call: StoreCall| {
        let is_commit = matches!(call.request, StoreRequest::KvCommit(_));
        let meanwhile = meanwhile.lock().take_if(|_| is_commit);
        let scheduler = scheduler.clone();
        async move {
            if let Some(meanwhile) = meanwhile
                && let Err(error) = meanwhile.await
            {
                scheduler.lock().violated(error.to_string());
            }
            if is_lost(&call) {
                return call.lose().await;
            }
            call.send().await
        }
    };
    let client = task.intercepted(hook).await;
    client.with_isolation(Isolation::Serializable)
}

async fn expect_conflict(transaction: Transaction) -> Outcome {
    match transaction.commit().await {
        Err(TransactionError::Conflict { key }) if key == "q" => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err("a transaction commits although a key that it has read has changed".into()),
    }
}

/// A reader pushes a large transaction after its validation. With an even seed, a key that the transaction has
/// read changes before that, and it must fail. Otherwise it must commit above the reader.
pub fn pushed_after_validation(seed: u64) -> Result<(), String> {
    let changes_key = seed.is_multiple_of(2);
    races::run(seed, |task| async move {
        let others = task.intercepted(StoreCall::send).await;
        let reader = others.begin().await?;
        let pusher = reader.clone();
        let meanwhile = async move {
            if changes_key {
                let writer = others.begin().await?;
                writer.put("q", "changed")?;
                writer.commit().await?;
            }
            pusher.get("b").await?;
            Ok(())
        };
        let client = with_delayed_commit(&task, meanwhile, |_| false).await;
        let transaction = client.begin().await?;
        transaction.get("q").await?;
        transaction.put("b", "depends on q")?;
        make_large(&transaction, 0)?;
        if changes_key {
            return expect_conflict(transaction).await;
        }
        if transaction.commit().await? <= reader.start().await? {
            return Err("a transaction commits below the reader that has pushed it".into());
        }
        Ok(())
    })
}

/// A transaction's read pushes a large writer of its key. That writer commits, but leaves the key locked. The
/// validation must not ignore the lock, as the read did.
pub fn pushed_writer_commits(seed: u64) -> Result<(), String> {
    races::run(seed, |task| async move {
        let client = task.intercepted(StoreCall::send).await;
        let transaction = client
            .with_isolation(Isolation::Serializable)
            .begin()
            .await?;
        let reader = transaction.clone();
        let meanwhile = async move {
            reader.get("q").await?;
            Ok(())
        };
        let commits_q = |call: &StoreCall| match &call.request {
            StoreRequest::KvCommit(commit) => commit.keys.iter().any(|key| key.ends_with(b"q")),
            _ => false,
        };
        let writer = with_delayed_commit(&task, meanwhile, commits_q).await;
        let writer = writer.begin().await?;
        writer.put("q", "changed")?;
        make_large(&writer, 0)?;
        writer.commit().await?;

        transaction.put("b", "depends on q")?;
        expect_conflict(transaction).await
    })
}

/// A new reader meets a transaction's lock before each of its commit requests, which must not starve it. With an even
/// seed, the lock was pessimistic at first.
pub fn readers_before_every_commit(seed: u64, is_large: bool) -> Result<(), String> {
    races::run(seed, |task| async move {
        let readers = task.intercepted(StoreCall::send).await;
        let hooked = task.clone();
        let hook = move |call: StoreCall| {
            let readers = readers.clone();
            let task = hooked.clone();
            async move {
                if matches!(call.request, StoreRequest::KvCommit(_)) {
                    let read = async move { readers.begin().await?.get("b").await };
                    // The reader's result is checked by the random workloads.
                    task.runtime().spawn(read.map(drop).boxed());
                    task.sleep(200).await;
                }
                call.send().await
            }
        };
        let client = task.intercepted(hook).await;
        let transaction = client
            .with_isolation(Isolation::Serializable)
            .begin()
            .await?;
        transaction.get("q").await?;
        if seed.is_multiple_of(2) {
            transaction.lock_for_update(["b"]).await?;
        }
        transaction.put("b", "depends on q")?;
        if is_large {
            make_large(&transaction, 0)?;
        }
        transaction.commit().await?;
        Ok(())
    })
}
