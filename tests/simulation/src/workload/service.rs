//! The SDK's counters, expiry, skipped locks and leases. Each task checks its own promises.

use super::ClientTask;
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{
    Bytes, Client, Isolation, Lease, Timestamp, Transaction, TransactionClient, TransactionError,
    TransactionResult,
};
use yadkv_proto::key::KeyRange;

const LEASE: &str = "leader";
const LEASE_TOKEN: &str = "leader\0token";
const TTL: Duration = Duration::from_millis(300);

/// The changes of one counter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub done: i64,
    /// Those that have ended with an error, and may have happened.
    pub failed: i64,
}

/// What the tasks of one run have done.
#[derive(Debug, Default)]
pub struct Progress {
    pub adds: Tally,
    pub increments: Tally,
    pub requests: i64,
    pub jobs: usize,
    pub expiries: usize,
    pub acquisitions: usize,
}

#[derive(Default)]
pub struct Service {
    pub progress: Progress,
    /// True once no fault can make a live transaction lose its lock.
    pub is_calm: bool,
    raw_results: BTreeSet<i64>,
    held_jobs: BTreeSet<Bytes>,
    leases: Vec<Arc<Lease>>,
    next_id: u64,
}

pub struct ServiceClient {
    task: ClientTask,
    client: Client,
    db: TransactionClient,
    shared: Arc<Mutex<Service>>,
}

#[derive(Clone, Copy)]
pub enum Role {
    Add,
    Increment,
    Request,
    Consume,
    Expire,
    Lead,
}

impl Tally {
    fn count<T, E>(&mut self, result: &Result<T, E>) {
        if result.is_ok() {
            self.done += 1;
        } else {
            self.failed += 1;
        }
    }

    fn check(self, name: &str, value: Option<Bytes>) -> Result<(), String> {
        let number = value.map_or(Ok(0), |value| String::from_utf8_lossy(&value).parse());
        match number {
            Ok(number) if (self.done..=self.done + self.failed).contains(&number) => Ok(()),
            number => Err(format!(
                "the counter of {name} is {number:?} after {self:?}"
            )),
        }
    }
}

impl ServiceClient {
    pub async fn connect(task: ClientTask, shared: Arc<Mutex<Service>>) -> Self {
        let client = task.connect(|| task.runtime()).await;
        Self {
            task,
            db: client.transactions(),
            client,
            shared,
        }
    }

    pub async fn work(mut self, role: Role) {
        while !self.task.history.lock().stop {
            let id = {
                let mut shared = self.shared.lock();
                shared.next_id += 1;
                shared.next_id
            };
            let ended = match role {
                Role::Add => self.add(id).await,
                Role::Increment => self.increment().await,
                Role::Request => self.request(id).await,
                Role::Consume => self.consume(id).await,
                Role::Expire => self.expire(id).await,
                Role::Lead => self.lead(id).await,
            };
            // Faults make calls fail.
            let pause_max = if ended.is_ok() { 40 } else { 200 };
            let pause = self.task.random.below(pause_max);
            self.task.sleep(pause).await;
        }
        self.task.history.lock().working -= 1;
    }

    fn require(&self, holds: bool, violation: &str) {
        if !holds {
            self.task.scheduler.lock().violated(violation.to_owned());
        }
    }

    /// The other key is in the counter's region, where the store computes the sum, or in another.
    async fn add(&self, id: u64) -> TransactionResult<()> {
        let other = format!(
            "{}/{}",
            if id.is_multiple_of(3) { "q" } else { "a" },
            id % 16
        );
        let work = |transaction: Transaction| {
            std::future::ready(
                transaction
                    .put(&other, "order")
                    .and(transaction.add("adds", 1)),
            )
        };
        let ended = self.db.run(work).await;
        self.shared.lock().progress.adds.count(&ended);
        ended
    }

    async fn increment(&self) -> TransactionResult<()> {
        let ended = self.client.raw().increment("increments", 1).await;
        self.shared.lock().progress.increments.count(&ended);
        let is_new = self.shared.lock().raw_results.insert(ended?);
        self.require(
            is_new,
            "two increments of the counter return the same number",
        );
        Ok(())
    }

    /// Repeats a request until it has had two results.
    async fn request(&self, id: u64) -> TransactionResult<()> {
        let work = |transaction: Transaction| async move {
            transaction.add("requests", 1)?;
            transaction.start().await.map(Timestamp::version)
        };
        let mut results = Vec::new();
        while results.len() < 2 {
            match self
                .db
                .run_once(format!("id/{id}"), Duration::from_secs(3600), work)
                .await
            {
                Ok(result) => results.push(result),
                Err(_) => self.task.sleep(100).await,
            }
        }
        self.require(
            results[0] == results[1],
            "a repeated request gets another result",
        );
        self.shared.lock().progress.requests += 1;
        Ok(())
    }

    async fn consume(&self, id: u64) -> TransactionResult<()> {
        let job = &format!("job/{id:06}");
        self.db
            .run(|transaction| std::future::ready(transaction.insert(job, "work")))
            .await?;
        let is_calm = self.shared.lock().is_calm;
        let transaction = self.db.begin().await?;
        let Some(job) = transaction.scan_skip_locked("job/", 1).await?.pop() else {
            return Ok(());
        };
        if is_calm {
            let is_free = self.shared.lock().held_jobs.insert(job.key.clone());
            self.require(is_free, "two consumers hold the same job");
            self.task.sleep(30).await;
            self.shared.lock().held_jobs.remove(&job.key);
        }
        transaction.delete(&job.key)?;
        transaction.insert([b"done/", &job.key[..]].concat(), "")?;
        let ended = transaction.commit().await;
        self.require(
            !matches!(ended, Err(TransactionError::AlreadyExists { .. })),
            "a job is done twice",
        );
        ended?;
        self.shared.lock().progress.jobs += 1;
        Ok(())
    }

    async fn expire(&mut self, id: u64) -> TransactionResult<()> {
        let key = &format!("login/{id}/");
        let value = vec![b'x'; if id.is_multiple_of(2) { 1 } else { 300 }];
        let put = |transaction: Transaction| {
            std::future::ready(transaction.put_with_ttl(key, value.clone(), TTL))
        };
        let written = self.db.run_with_timestamp(put).await?.timestamp;
        let mut rows = self
            .db
            .snapshot(written)
            .rows(KeyRange::prefix(key.clone()));
        // A slow commit may have outlasted the TTL.
        let Some(row) = rows.try_next().await? else {
            return Ok(());
        };
        let renewal = self.db.begin().await?;
        let is_seen = renewal.get(key).await?.is_some();
        let is_live = renewal.start().await?.physical_ms < row.expires_ms;
        self.require(is_seen == is_live, "a read disagrees with the key's expiry");
        let pause = self.task.random.below(2 * TTL.as_millis() as u64);
        self.task.sleep(pause).await;
        if is_seen && id.is_multiple_of(3) {
            renewal.put(key, "renewed")?;
            let renewed = renewal.commit().await?;
            self.require(
                renewed.physical_ms < row.expires_ms,
                "a key is renewed after its expiry",
            );
            return Ok(());
        }
        let before = self.client.timestamp().await?;
        let is_seen = self.db.get(key).await?.is_some();
        let after = self.client.timestamp().await?;
        let is_right = if is_seen {
            before.physical_ms < row.expires_ms
        } else {
            after.physical_ms >= row.expires_ms
        };
        self.require(is_right, "a read disagrees with the key's expiry");
        self.shared.lock().progress.expiries += usize::from(!is_seen);
        Ok(())
    }

    async fn lead(&self, id: u64) -> TransactionResult<()> {
        let lease = Arc::new(
            self.db
                .acquire_lease(LEASE, "", Duration::from_secs(1))
                .await?,
        );
        let others = std::mem::replace(&mut self.shared.lock().leases, vec![lease.clone()]);
        self.require(
            others.iter().all(|other| !other.is_held()),
            "two clients hold the lease",
        );
        self.require(
            others.iter().all(|other| other.token() < lease.token()),
            "a lease's token does not rise",
        );
        drop(others);
        self.shared.lock().progress.acquisitions += 1;

        let token = lease.token();
        let fenced = async {
            let transaction = self.db.with_isolation(Isolation::Snapshot).begin().await?;
            lease.fence(&transaction).await?;
            self.task.sleep(400).await;
            Ok::<_, TransactionError>(transaction)
        };
        let fenced = fenced.await;
        self.shared
            .lock()
            .leases
            .retain(|held| held.token() != token);
        // The transaction now stands for that of a holder which is paused until another has taken over.
        drop(lease);
        self.task.sleep(id % 3 * 300).await;
        let transaction = fenced?;
        transaction.put(format!("report/{id}"), "")?;
        let committed = transaction.commit().await?;
        let current = self.db.snapshot(committed).get(LEASE_TOKEN).await?;
        self.require(
            current == Some(token.to_string().into()),
            "a fenced transaction commits after a takeover",
        );
        Ok(())
    }

    /// Checks the counters, once all tasks have ended.
    pub async fn verify(self) -> Result<(), String> {
        let adds = self
            .db
            .get("adds")
            .await
            .map_err(|error| error.to_string())?;
        let requests = self
            .db
            .get("requests")
            .await
            .map_err(|error| error.to_string())?;
        let increments = self
            .client
            .raw()
            .get("increments")
            .await
            .map_err(|error| error.to_string())?;
        let progress = &self.shared.lock().progress;
        progress.adds.check("adds", adds)?;
        progress.increments.check("increments", increments)?;
        Tally {
            done: progress.requests,
            failed: 0,
        }
        .check("requests", requests)
    }
}
