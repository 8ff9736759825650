//! The SDK's entry point, which connects to a cluster.

use crate::admin::AdminClient;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::observer::Observed;
use crate::options::{Api, DEFAULT_KEYSPACE, Options};
use crate::raw::RawClient;
use crate::routing::Router;
use crate::routing::pd::{self, PdClient, PdResult};
use crate::routing::retry::{Effect, RetryBudget};
use crate::runtime::Runtime;
use crate::tso::{Timestamp, Tso};
use crate::txn::TransactionClient;
use std::sync::Arc;
use yadkv_proto::{keyspacepb, pdpb};

/// A connection to a cluster. It is cheap to clone, and a process should share one among its tasks.
///
/// ```no_run
/// # async fn example() -> Result<(), yadkv_client::Error> {
/// use yadkv_client::{Client, Options};
///
/// let client = Client::connect(["127.0.0.1:2379", "127.0.0.1:2381"], Options::default()).await?;
/// println!("cluster {}", client.cluster_id());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    raw: RawClient,
    pub(crate) admin: AdminClient,
    transactions: TransactionClient,
    /// The raw keys of [`Options::api`].
    #[cfg_attr(not(feature = "internal"), expect(dead_code))]
    pub(crate) keyspace: Keyspace,
    pub(crate) tso: Arc<Tso>,
    cluster_id: u64,
}

impl Client {
    /// Connects over gRPC, given the `host:port` addresses of one or more PD members. Each may also be a list with
    /// commas. A malformed address is refused at once, and so are the members of different clusters, and those of a
    /// yadkv before 0.5.0.
    ///
    /// It must be called within a tokio runtime, which runs the client's background tasks. If that runtime shuts down,
    /// the client continues on the one that calls it next. With
    /// [`Options::tls`], every connection is encrypted and verifies the server's certificate.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::{Client, Options};
    ///
    /// let client = Client::connect(["127.0.0.1:2379"], Options::default()).await?;
    /// let raw = client.raw();
    /// raw.put("greeting", "hello").await?;
    /// assert_eq!(raw.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "grpc")]
    pub async fn connect(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self> {
        let lists = Vec::from_iter(endpoints.into_iter().map(Into::<String>::into));
        let mut urls = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
        // Only the options turn TLS on, and data must not travel in plain text against the word of a URL.
        if options.tls.is_none()
            && let Some(url) = urls.find(|url| url.starts_with("https://"))
        {
            return Err(Error::Options(format!(
                "{url} needs TLS: set `Options::tls`, or omit https://"
            )));
        }
        let endpoints = addresses(lists)?;
        endpoints
            .iter()
            .try_for_each(|address| crate::grpc::check_address(address))?;
        let tls = match &options.tls {
            Some(files) => crate::grpc::Tls::load(files)?,
            None => crate::grpc::Tls::off(),
        };
        let runtime = Arc::new(crate::grpc::GrpcRuntime::new(tls));
        Self::connect_with(runtime, endpoints, options).await
    }

    /// Connects over any [`Runtime`].
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), yadkv_client::Error> {
    /// use std::sync::Arc;
    /// use yadkv_client::grpc::{GrpcRuntime, Tls};
    /// use yadkv_client::{Client, Options};
    ///
    /// // This is equivalent to `Client::connect`.
    /// let runtime = Arc::new(GrpcRuntime::new(Tls::off()));
    /// let client = Client::connect_with(runtime, ["127.0.0.1:2379"], Options::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect_with(
        runtime: Arc<dyn Runtime>,
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self> {
        let runtime = match &options.observer {
            Some(observer) => Arc::new(Observed::new(runtime, observer.clone())),
            None => runtime,
        };
        let pd = Arc::new(PdClient::new(runtime.clone(), addresses(endpoints)?));
        let mut budget = RetryBudget::new(&runtime, &options, "connect", Effect::Read);
        pd.connect(&mut budget).await?;
        let keyspace = match &options.api {
            Api::V1 => Keyspace::V1,
            Api::V2 { keyspace } if keyspace == DEFAULT_KEYSPACE => Keyspace::v2(0),
            Api::V2 { keyspace } => load_keyspace(&pd, &mut budget, keyspace).await?,
        };
        let tso = Tso::new(runtime.clone(), pd.clone(), options.clone());
        let router = Router::new(
            runtime.clone(),
            pd.clone(),
            keyspace.transactional(),
            options.clone(),
        );
        let transactions = TransactionClient::new(router, tso.clone());
        let router = Router::new(
            runtime.clone(),
            pd.clone(),
            keyspace.clone(),
            options.clone(),
        );
        Ok(Self {
            keyspace,
            transactions,
            raw: RawClient::new(Arc::new(router), tso.clone()),
            admin: AdminClient::new(runtime, pd.clone(), options),
            cluster_id: pd.cluster_id(),
            tso,
        })
    }

    /// Returns a raw key-value client for the keyspace in [`Options::api`].
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
    /// client.raw().put("greeting", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn raw(&self) -> RawClient {
        self.raw.clone()
    }

    /// Returns a transactional client for the keyspace in [`Options::api`].
    ///
    /// Transactional keys are separate from raw keys. In API V1 only one of the two modes can be
    /// used, and the cluster's first V1 write decides which.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let transaction = client.transactions().begin().await?;
    /// transaction.put("greeting", "hello")?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn transactions(&self) -> TransactionClient {
        self.transactions.clone()
    }

    /// Returns a client for cluster administration.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
    /// println!("{} stores", client.admin().stores(false).await?.len());
    /// # Ok(())
    /// # }
    /// ```
    pub fn admin(&self) -> AdminClient {
        self.admin.clone()
    }

    /// Returns a timestamp greater than all that PD issued before this call. Concurrent calls are
    /// batched into one request.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
    /// let (first, second) = (client.timestamp().await?, client.timestamp().await?);
    /// assert!(first < second);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn timestamp(&self) -> Result<Timestamp> {
        self.tso.timestamp().await
    }

    /// Returns the cluster id, which is never 0.
    ///
    /// ```no_run
    /// # fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::Error> {
    /// println!("cluster {}", client.cluster_id());
    /// # Ok(())
    /// # }
    /// ```
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }
}

#[cfg(feature = "internal")]
impl Client {
    /// Makes the checks of [`Client::connect`] that the addresses belong to one cluster whose release is recent enough, for
    /// a caller that uses PD's HTTP API. Unreachable members pass them.
    pub async fn check_one_cluster(runtime: &dyn Runtime, endpoints: &str) -> Result<()> {
        crate::routing::one_cluster::ask_members(runtime, &addresses([endpoints])?).await?;
        Ok(())
    }
}

/// Returns the `host:port` of each address or URL in some lists.
fn addresses(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Vec<String>> {
    let mut addresses = Vec::new();
    for list in endpoints {
        addresses.extend(list.into().split(',').map(pd::address));
    }
    addresses.retain(|address| !address.is_empty());
    if addresses.is_empty() {
        return Err(Error::Options(
            "no PD address is given: name a member as host:port".into(),
        ));
    }
    Ok(addresses)
}

async fn load_keyspace(pd: &PdClient, budget: &mut RetryBudget, name: &str) -> Result<Keyspace> {
    let answer: PdResult<keyspacepb::LoadKeyspaceResponse> = pd
        .call(budget, |header| {
            keyspacepb::LoadKeyspaceRequest {
                header,
                name: name.to_owned(),
                ..Default::default()
            }
            .into()
        })
        .await?;
    match answer {
        Ok(response) => {
            let id = response.keyspace.and_then(|meta| meta.keyspace);
            match id {
                Some(keyspacepb::keyspace_meta::Keyspace::Id(id)) if id < 1 << 24 => {
                    Ok(Keyspace::v2(id))
                }
                _ => Err(budget.refused(format!("keyspace {name:?} has no usable id"))),
            }
        }
        // PD reports a keyspace that is not enabled as missing, because some clients ignore the state.
        Err(error) if error.message == format!("keyspace {name} is DISABLED") => Err(budget
            .refused(format!(
                "keyspace {name} is disabled: an admin can run `yadkv ctl keyspace enable {name}`"
            ))),
        Err(error) if error.message == format!("keyspace {name} is ARCHIVED") => {
            Err(budget.refused(format!("keyspace {name} is archived: use another one")))
        }
        Err(error) if error.r#type() == pdpb::ErrorType::EntryNotFound => {
            Err(Error::UnknownKeyspace(name.to_owned()))
        }
        Err(error) => Err(budget.refused(error.message)),
    }
}
