//! Percolator-style transactions, serializable or with snapshot isolation.
//!
//! A transaction gets its start timestamp at its first read, buffers its writes in memory, and
//! commits them with one of the protocols in [`commit`]. The commit is atomic even if the client or
//! a server crashes, because any client can resolve the locks that are left.
//!
//! See Peng and Dabek, "Large-scale incremental processing using distributed transactions and
//! notifications", 2010.

mod background;
mod buffer;
mod change;
mod commit;
mod counter;
mod error;
mod escalation;
mod expiry;
mod isolation;
mod latest;
mod lease;
mod lock_resolver;
mod lock_wait;
mod locks;
mod once;
mod outcome;
mod pages;
mod pessimistic;
mod range;
mod read_set;
mod run;
mod scan;
mod skip_locked;
mod snapshot;
mod transaction;
mod validation;

pub use background::BackgroundError;
pub use buffer::Savepoint;
pub use error::{TransactionError, TransactionResult};
pub use isolation::Isolation;
pub use lease::{Lease, LeaseHolder};
pub use outcome::{CommitOutcome, CommitToken};
pub use run::Committed;
pub use snapshot::Snapshot;
pub use transaction::Transaction;

use crate::error::Result;
use crate::key::{Prefix, owned};
use crate::keyspace::Keyspace;
#[cfg(feature = "internal")]
use crate::routing::WhenFull;
use crate::routing::expect;
use crate::routing::retry::{Effect, RetryBudget};
use crate::routing::{Router, Target};
use crate::tso::{Timestamp, Tso};
use crate::watch::WatchBuilder;
use background::Background;
use bytes::Bytes;
use lock_resolver::StatusCache;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use transaction::Mode;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::time::Moment;

/// A client that starts transactions. Clones are cheap and share connections and caches.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// let bank = client.transactions();
/// // The closure runs again if a concurrent transaction writes the same accounts.
/// bank.run(|transaction| async move {
///     let balance = |value: Option<yadkv_client::Bytes>| value.map_or(0, |value| value[0]);
///     let (ada, bob) = (balance(transaction.get("ada").await?), balance(transaction.get("bob").await?));
///     transaction.put("ada", vec![ada - 1])?;
///     transaction.put("bob", vec![bob + 1])
/// })
/// .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TransactionClient {
    shared: Arc<Shared>,
    mode: Mode,
    escalates: bool,
}

/// The state that all transactions of a client share.
struct Shared {
    router: Arc<Router>,
    tso: Arc<Tso>,
    statuses: StatusCache,
    background: Background,
    /// The time at which each of some lease records was first seen, by the timestamp that identifies it.
    lease_sightings: Mutex<BTreeMap<u64, Moment>>,
    /// The same state for the renewals of leases, once there is one.
    renewals: OnceLock<Arc<Self>>,
}

impl TransactionClient {
    pub(crate) fn new(router: Router, tso: Arc<Tso>) -> Self {
        let shared = Shared {
            router: Arc::new(router),
            tso,
            statuses: StatusCache::default(),
            background: Background::default(),
            lease_sightings: Mutex::default(),
            renewals: OnceLock::new(),
        };
        Self {
            shared: Arc::new(shared),
            mode: Mode::default(),
            escalates: true,
        }
    }

    /// Returns a client whose transactions have this isolation level. It shares everything else with this one.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let relaxed = client.transactions().with_isolation(yadkv_client::Isolation::Snapshot);
    /// let transaction = relaxed.begin().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> Self {
        let mut client = self.clone();
        client.mode.isolation = isolation;
        client
    }

    /// Returns a client whose transactions commit in one phase with up to 16,384 keys and 4 MiB, if those lie in one
    /// region. It shares everything else with this one.
    ///
    /// Such a commit takes one round of Raft instead of three or more, but the region's other writes wait behind it.
    /// Use it for a region that has a single writer.
    ///
    /// ```no_run
    /// # fn example(client: yadkv_client::Client) {
    /// let appender = client.transactions().with_large_one_phase_commits();
    /// # }
    /// ```
    #[must_use]
    pub fn with_large_one_phase_commits(&self) -> Self {
        let mut client = self.clone();
        client.mode.allows_large_one_phase = true;
        client
    }

    /// Returns a client whose requests go before this one's at an overloaded store.
    fn for_renewals(&self) -> Self {
        let old = &self.shared.router;
        let shared = self.shared.renewals.get_or_init(|| {
            let mut router = Router::new(
                old.runtime.clone(),
                old.pd.clone(),
                old.keyspace.clone(),
                old.options.clone(),
            );
            router.source = old.source;
            router.when_full = old.when_full;
            router.is_urgent = true;
            Self::new(router, self.shared.tso.clone()).shared
        });
        Self {
            shared: shared.clone(),
            ..self.clone()
        }
    }

    /// Returns a client with caches of its own, which writes as an etcd front and treats a full disk in a given way.
    #[cfg(feature = "internal")]
    #[must_use]
    pub fn of_etcd_front(&self, when_full: WhenFull) -> Self {
        let old = &self.shared.router;
        let mut router = Router::new(
            old.runtime.clone(),
            old.pd.clone(),
            old.keyspace.clone(),
            old.options.clone(),
        );
        router.source = yadkv_proto::access::ETCD_FRONT;
        router.when_full = when_full;
        Self {
            shared: Self::new(router, self.shared.tso.clone()).shared,
            ..self.clone()
        }
    }

    /// Returns a client whose [`run`](Self::run) takes no locks, and backs off between attempts instead. It
    /// shares everything else with this one.
    ///
    /// Use it for work that is slow, or that writes its own keys through another transaction. On a hot key such a call
    /// may lose every attempt.
    ///
    /// ```no_run
    /// # fn example(client: yadkv_client::Client) {
    /// let optimistic = client.transactions().without_escalation();
    /// # }
    /// ```
    #[must_use]
    pub fn without_escalation(&self) -> Self {
        Self {
            escalates: false,
            ..self.clone()
        }
    }

    /// Begins a transaction. Its snapshot is taken at its first read.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let transaction = client.transactions().begin().await?;
    /// transaction.put("greeting", "hello")?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn begin(&self) -> TransactionResult<Transaction> {
        Ok(Transaction::new(self.shared.clone(), self.mode, false))
    }

    /// Returns a read-only snapshot of the data that was committed at `timestamp`.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let before = client.timestamp().await?;
    /// // …
    /// let then = client.transactions().snapshot(before);
    /// println!("{:?}", then.get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn snapshot(&self, timestamp: Timestamp) -> Snapshot {
        Snapshot::new(self.shared.clone(), timestamp, None)
    }

    /// Returns a [stale](Snapshot::stale) snapshot of the data as it was about `age` ago. Followers are
    /// usually up to date after 4 s. Most calls need no request to PD.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let recent = client.transactions().stale_snapshot(std::time::Duration::from_secs(5)).await?;
    /// println!("{:?}", recent.get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn stale_snapshot(&self, age: Duration) -> TransactionResult<Snapshot> {
        Ok(self.snapshot(self.shared.tso.ago(age).await?).stale())
    }

    /// Prepares a [watch](crate::watch) of the keys with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::watch::WatchError> {
    /// let changes = client.transactions().watch("a", "n").ordered().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> WatchBuilder {
        WatchBuilder::new(
            self.shared.router.clone(),
            self.shared.tso.clone(),
            KeyRange::new(owned(start), owned(end)),
        )
    }

    /// Prepares a [watch](crate::watch) of the keys that begin with `prefix`.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::watch::WatchError> {
    /// let changes = client.transactions().watch_prefix("user/").with_snapshot().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_prefix(&self, prefix: impl Prefix) -> WatchBuilder {
        let KeyRange { start, end } = prefix.range();
        self.watch(start, end)
    }

    /// Decides a commit that has ended as [`Undetermined`](TransactionError::Undetermined), in any keyspace of the
    /// cluster. Unless the transaction has committed, this rolls it back, so that no delayed request can commit it.
    ///
    /// The call may be repeated. Make it within `gc.life` of the transaction's start, after which the outcome may be
    /// [too old to know](CommitOutcome::TooOldToKnow).
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client, token: yadkv_client::CommitToken) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::CommitOutcome;
    ///
    /// match client.transactions().outcome(&token).await? {
    ///     CommitOutcome::Committed(at) => println!("paid at {}", at.version()),
    ///     CommitOutcome::Aborted => println!("not paid, so it is safe to pay again"),
    ///     CommitOutcome::TooOldToKnow => println!("look for the payment's keys"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn outcome(&self, token: &CommitToken) -> Result<CommitOutcome> {
        let router = &self.shared.router;
        let budget = router.budget("transaction outcome", Effect::Checked);
        let cluster_id = router.pd.cluster_id();
        if token.cluster_id != cluster_id {
            return Err(budget.refused(format!(
                "the token belongs to cluster {}, but this is cluster {cluster_id}: connect to that one",
                token.cluster_id
            )));
        }
        let keyspace = token
            .keyspace
            .map_or(Keyspace::V1, Keyspace::v2)
            .transactional();
        let primary = keyspace.wire_key(&token.primary);
        let shared = if keyspace == router.keyspace {
            self.shared.clone()
        } else {
            let router = Router::new(
                router.runtime.clone(),
                router.pd.clone(),
                keyspace,
                router.options.clone(),
            );
            Self::new(router, self.shared.tso.clone()).shared
        };
        shared.decide(budget, &primary, token.start).await
    }
}

impl Shared {
    /// Sends a request to the region of a wire key.
    async fn point<T: TryFrom<StoreResponse, Error = StoreResponse>>(
        &self,
        budget: &mut RetryBudget,
        key: &Bytes,
        make: impl Fn(Box<Context>) -> StoreRequest,
    ) -> Result<T> {
        let target = Target::At(self.router.keyspace.routing_key(key));
        let (_, response) = self
            .router
            .send(budget, &target, |context, _| make(context))
            .await?;
        expect(budget, response)
    }

    fn user_key(&self, key: Bytes) -> Bytes {
        self.router.keyspace.user_key(key).unwrap_or_default()
    }
}
