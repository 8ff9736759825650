//! Runs the workloads concurrently on one thread, until the time is over, Ctrl-C or the first violation.

use super::tally::Tally;
use crate::output::notice;
use futures::future::{join_all, join4};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};
use yadkv_client::{Client, TransactionError};
use yadkv_verify::bank::{Bank, Failure, Teller};
use yadkv_verify::linearizable::{self, Verdict};
use yadkv_verify::register::{Worker, Writes};
use yadkv_verify::rota::{DOCTORS, Rota};
use yadkv_verify::{PARTITIONS, prefix};

/// The name of the workload that runs only on request.
pub(super) const WRITE_SKEW: &str = "write-skew";
const WORKERS_PER_KEY: usize = 3;
/// The calls of each worker before its key is checked and replaced, which bounds the checker's search and memory.
const CALLS_PER_KEY: usize = 40;
/// The pause after an error, because some are immediate.
const BACKOFF: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The time that the cluster gets to recover for the final check.
const FINAL_WAIT: Duration = Duration::from_secs(60);

struct Run {
    began: Instant,
    is_over: Cell<bool>,
    registers: RefCell<Tally>,
    bank: RefCell<Tally>,
    rota: RefCell<Tally>,
}

pub(super) async fn run(
    client: &Client,
    bank: &Bank,
    rota: Option<&Rota>,
    id: u64,
    time: Duration,
) -> Vec<Tally> {
    let run = Run {
        began: Instant::now(),
        is_over: Cell::new(false),
        registers: Tally::new("register", "linearizability").into(),
        bank: Tally::new("bank", "atomicity, isolation, durability").into(),
        rota: Tally::new(WRITE_SKEW, "serializability").into(),
    };
    let mut tellers = bank.tellers();
    let working = async {
        let registers =
            join_all((0..PARTITIONS).map(|partition| run.register(client, prefix(partition, id))));
        join4(
            registers,
            join_all(tellers.iter_mut().map(|teller| run.teller(teller))),
            run.auditor(bank),
            run.doctors(rota),
        )
        .await;
        run.final_audit(bank, &mut tellers).await;
    };
    tokio::select! {
        () = working => {}
        () = run.supervise(time) => {
            let reason = "the run was interrupted before its last calls had ended";
            for tally in run.tallies() {
                tally.borrow_mut().unchecked = Some(reason.into());
            }
        }
    }
    let mut tallies = vec![run.registers.into_inner(), run.bank.into_inner()];
    if rota.is_some() {
        tallies.push(run.rota.into_inner());
    }
    tallies
}

impl Run {
    fn tallies(&self) -> [&RefCell<Tally>; 3] {
        [&self.registers, &self.bank, &self.rota]
    }

    fn is_over(&self) -> bool {
        let is_violated = |tally: &&RefCell<Tally>| tally.borrow().violation.is_some();
        self.is_over.get() || self.tallies().iter().any(is_violated)
    }

    /// Prints the progress, and ends the workloads. Returns only on a Ctrl-C while they are ending.
    async fn supervise(&self, time: Duration) {
        let progress = async {
            loop {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let [registers, bank, rota] = self.tallies().map(RefCell::borrow);
                notice!(
                    "yadkv: {} s: {} raw calls and {} transactions have succeeded, and {} have failed",
                    self.began.elapsed().as_secs(),
                    registers.succeeded,
                    bank.succeeded + rota.succeeded,
                    registers.failed + bank.failed + rota.failed
                );
            }
        };
        tokio::select! {
            () = progress => {}
            () = tokio::time::sleep(time) => {}
            Ok(()) = tokio::signal::ctrl_c() => {}
        }
        self.is_over.set(true);
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending().await
        }
    }

    /// Works on one key after another, and checks each when its workers are done with it.
    async fn register(&self, client: &Client, prefix: String) {
        let now = || self.began.elapsed().as_nanos() as u64;
        for number in (0_u64..).take_while(|_| !self.is_over()) {
            let key = (true, format!("{prefix}register{number}").into());
            let writes = if number % 2 == 0 {
                Writes::PutsAndDeletes
            } else {
                Writes::Swaps
            };
            let work = async |number| {
                let mut worker = Worker::new(client.raw(), number, writes);
                for _ in (0..CALLS_PER_KEY).take_while(|_| !self.is_over()) {
                    let result = worker.call(&key, rand::random(), now).await;
                    count(&self.registers, result.map_err(TransactionError::from)).await;
                }
                worker.operations
            };
            let operations = join_all((0..WORKERS_PER_KEY).map(work)).await.concat();
            let mut tally = self.registers.borrow_mut();
            match linearizable::check(&operations) {
                Verdict::Linearizable => {}
                Verdict::Violated(violation) => tally.violate(violation.to_string()),
                Verdict::Undecided(_) => {
                    tally.unchecked = Some(format!(
                        "{prefix}register{number} has too many calls with an unknown outcome"
                    ))
                }
            }
        }
    }

    async fn teller(&self, teller: &mut Teller) {
        while !self.is_over() {
            record(&self.bank, teller.transfer(rand::random()).await).await;
        }
    }

    async fn auditor(&self, bank: &Bank) {
        while !self.is_over() {
            record(&self.bank, bank.audit().await).await;
        }
    }

    async fn doctors(&self, rota: Option<&Rota>) {
        let Some(rota) = rota else {
            return;
        };
        let doctor = async |number| {
            while !self.is_over() {
                record(&self.rota, rota.decide(number, rand::random()).await).await;
            }
        };
        join_all((0..DOCTORS).map(doctor)).await;
    }

    /// Checks that the last acknowledged transfers have survived.
    async fn final_audit(&self, bank: &Bank, tellers: &mut [Teller]) {
        let deadline = Instant::now() + FINAL_WAIT;
        loop {
            let audited = async {
                for teller in &mut *tellers {
                    teller.audit().await?;
                }
                bank.audit().await
            };
            match audited.await {
                Err(Failure::Transaction(error)) if Instant::now() >= deadline => {
                    return self.bank.borrow_mut().unchecked =
                        Some(format!("the final state cannot be read: {error}"));
                }
                failed @ Err(Failure::Transaction(_)) => record(&self.bank, failed).await,
                result => return record(&self.bank, result).await,
            }
        }
    }
}

async fn record(tally: &RefCell<Tally>, result: Result<(), Failure>) {
    match result {
        Ok(()) => count(tally, Ok(())).await,
        Err(Failure::Transaction(error)) => count(tally, Err(error)).await,
        Err(Failure::Violation(description)) => tally.borrow_mut().violate(description),
    }
}

async fn count(tally: &RefCell<Tally>, result: Result<(), TransactionError>) {
    let has_failed = tally.borrow_mut().count(result);
    if has_failed {
        tokio::time::sleep(BACKOFF).await;
    }
}
