//! Runs all workloads concurrently in one task, until they are told to stop or one finds a violation.

use crate::bank::{Bank, Failure, Teller};
use crate::linearizable::{self, Verdict};
use crate::register::{Worker, Writes};
use crate::rota::{DOCTORS, Rota};
use crate::session::Session;
use crate::tally::{Tally, Workload};
use crate::txn_reads::TxnReads;
use crate::{PARTITIONS, prefix, raw_reads};
use futures::future::{join, join_all, join5};
use rand::RngExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Client, Error, Isolation, Timestamp, TransactionError};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

const WORKERS_PER_KEY: usize = 3;
/// The calls of each worker before its key is checked and replaced, which bounds the checker's search and memory.
const CALLS_PER_KEY: usize = 40;

/// The choices of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Determines what each client does, but not how their calls interleave.
    pub seed: u64,
    /// The isolation level of the write-skew workload. By default it is serializable, and TiKV does not get the workload.
    pub isolation: Option<Isolation>,
}

/// The workloads of one run, whose keys lie under [`prefix`] in each partition.
pub struct Run {
    id: u64,
    client: Client,
    is_yadkv: bool,
    session: Arc<Session>,
    bank: Bank,
    rota: Option<Rota>,
    txn_reads: TxnReads,
}

impl Run {
    /// Finds out which workloads the cluster supports, and creates their keys. Of `clock`, only the time is used.
    pub async fn open(
        client: Client,
        clock: Arc<dyn Runtime>,
        plan: Plan,
    ) -> Result<Self, TransactionError> {
        let id = client.timestamp().await?.version();
        let is_yadkv = is_yadkv(&client, id).await?;
        let mut workloads = vec![
            Workload::Register,
            Workload::Bank,
            Workload::TxnRead,
            Workload::RawRead,
        ];
        if is_yadkv {
            workloads.extend([Workload::TxnWatch, Workload::RawWatch]);
        }
        let bank = Bank::new(client.transactions(), id);
        bank.open().await?;
        let isolation = plan
            .isolation
            .or(is_yadkv.then_some(Isolation::Serializable));
        let rota =
            isolation.map(|level| Rota::new(client.transactions().with_isolation(level), id));
        if let Some(rota) = &rota {
            rota.open().await?;
            workloads.push(Workload::WriteSkew);
        }
        let session = Arc::new(Session::new(clock, plan.seed, &workloads));
        Ok(Self {
            id,
            txn_reads: TxnReads::new(session.clone(), client.clone(), id, is_yadkv),
            client,
            is_yadkv,
            session,
            bank,
            rota,
        })
    }

    /// Returns the number in the prefixes of the run's keys.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns false if the cluster is TiKV, on which the run leaves out watches, stale reads and transactional TTLs.
    pub fn is_on_yadkv(&self) -> bool {
        self.is_yadkv
    }

    /// Runs the workloads until [`Self::stop`] or a violation, and then makes their final checks.
    pub async fn work(&self) {
        join5(
            join_all((0..PARTITIONS).map(|partition| self.registers(partition))),
            self.bank(),
            self.doctors(),
            self.txn_reads.work(),
            raw_reads::work(&self.session, &self.client.raw(), self.id),
        )
        .await;
    }

    /// Tells the clients to end after their current calls.
    pub fn stop(&self) {
        self.session.stop();
    }

    /// Returns the results so far.
    pub fn tallies(&self) -> BTreeMap<Workload, Tally> {
        self.session.tallies()
    }

    /// Keeps the model's snapshots from now on for [`Self::check_copy`], or stops doing so. If they are kept for too long,
    /// the writers wait.
    pub fn keep_history(&self, keeps: bool) {
        self.txn_reads.keep_history(keeps);
    }

    /// Compares a copy of the transactional keys, such as a restored backup, with the model at the timestamp at which it
    /// was taken. Returns the number of keys in the copy, or `None` if the model does not know that snapshot.
    pub async fn check_copy(
        &self,
        copy: &Client,
        taken: Timestamp,
    ) -> Result<Option<usize>, Failure> {
        self.txn_reads.check_copy(copy, Ts(taken.version())).await
    }

    /// Deletes the keys.
    pub async fn close(&self) -> Result<(), TransactionError> {
        for partition in 0..PARTITIONS {
            let KeyRange { start, end } = KeyRange::prefix(prefix(partition, self.id));
            self.client.raw().delete_range(start, end).await?;
        }
        self.bank.close().await?;
        if let Some(rota) = &self.rota {
            rota.close().await?;
        }
        self.txn_reads.close().await
    }

    /// Works on one key after another, and checks each when its workers are done with it.
    async fn registers(&self, partition: usize) {
        let session = &self.session;
        let now = || session.now().as_nanos() as u64;
        for number in (0_u64..).take_while(|_| !session.is_over()) {
            let name = format!("{}register{number}", prefix(partition, self.id));
            let key = (true, name.clone().into());
            let writes = if number % 2 == 0 {
                Writes::PutsAndDeletes
            } else {
                Writes::Swaps
            };
            let work = async |number| {
                let mut random = session.generator();
                let mut worker = Worker::new(self.client.raw(), number, writes);
                for _ in (0..CALLS_PER_KEY).take_while(|_| !session.is_over()) {
                    let result = worker.call(&key, random.random(), now).await;
                    session
                        .record(Workload::Register, result.map_err(Failure::from))
                        .await;
                }
                worker.operations
            };
            let operations = join_all((0..WORKERS_PER_KEY).map(work)).await.concat();
            match linearizable::check(&operations) {
                Verdict::Linearizable => {}
                Verdict::Violated(violation) => {
                    session.violate(Workload::Register, violation.to_string())
                }
                Verdict::Undecided(_) => session.leave_unchecked(
                    Workload::Register,
                    format!("{name} has too many calls with an unknown outcome"),
                ),
            }
        }
    }

    async fn bank(&self) {
        let session = &self.session;
        let mut tellers = self.bank.tellers();
        let transfers = async |teller: &mut Teller| {
            session
                .repeat(Workload::Bank, async |random| {
                    teller.transfer(random.random()).await
                })
                .await;
        };
        join(
            join_all(tellers.iter_mut().map(transfers)),
            session.repeat(Workload::Bank, async |_| self.bank.audit().await),
        )
        .await;
        // The last acknowledged transfers must have survived too.
        let audit = async || {
            for teller in &mut tellers {
                teller.audit().await?;
            }
            self.bank.audit().await
        };
        session.finish(Workload::Bank, audit).await;
    }

    async fn doctors(&self) {
        let Some(rota) = &self.rota else {
            return;
        };
        let doctor = |number| {
            self.session
                .repeat(Workload::WriteSkew, async move |random| {
                    rota.decide(number, random.random()).await
                })
        };
        join_all((0..DOCTORS).map(doctor)).await;
    }
}

/// Tells yadkv from TiKV by a key that expires at once. The SDK refuses that on TiKV, which would keep it for ever.
async fn is_yadkv(client: &Client, run: u64) -> Result<bool, TransactionError> {
    let transaction = client.transactions().begin().await?;
    let key = format!("{}probe", prefix(0, run));
    transaction.put_with_ttl(key, "", Duration::from_millis(1))?;
    match transaction.commit().await {
        Ok(_) => Ok(true),
        Err(TransactionError::Client(Error::NotServed { .. })) => Ok(false),
        Err(error) => Err(error),
    }
}
