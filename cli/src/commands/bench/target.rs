//! Starts and stops benchmark targets.
//!
//! Dropping a target without stopping it kills its processes and removes their temporary directory.

use crate::connection::{Endpoints, http};
use crate::error::{CliResult, Context};
use crate::server::playground::{Playground, PlaygroundArgs, store_config};
use clap::ValueEnum;
use hyper::Method;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_admin_api::store::{StoreState, Stores};
use yadkv_client::{Api, DEFAULT_KEYSPACE, Isolation, Options, TlsFiles};
use yadkv_load::Keys;
use yadkv_load::data_set::LocalStore;
use yadkv_load::targets::Target;
use yadkv_load::targets::transactions::{ReadMode, Transactions};
use yadkv_load::targets::yadkv::Yadkv;
use yadkv_storage_node::config::Config;

/// The longest wait for the clients of an aborted workload to release the target.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);
/// The timeout for scraping one store's metrics.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
/// The shutdown timeout. Servers instrumented by `xtask/scripts/optimise` each take seconds to
/// write their profile on exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The values of `--target`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TargetName {
    /// Use a yadkv cluster through the SDK's raw API.
    Yadkv,
    /// Use a yadkv cluster with one transaction per operation.
    YadkvTxn,
    /// Use transactions, but share one snapshot between point reads for a second.
    YadkvSnapshot,
    /// Use a yadkv cluster through the upstream Rust tikv-client.
    TikvClient,
    /// Use tikv-client against a no-op store, to measure the client alone.
    TikvClientNull,
    /// Use a three-member etcd cluster.
    Etcd,
    /// Use one unreplicated Redis server that syncs its log on every write.
    Redis,
    /// Use an echo service with one unary call per message.
    Echo,
    /// Use an echo service with batched messages on one stream.
    EchoStream,
    /// Perform only the storage writes of three replicas, without Raft or network.
    Floor,
}

/// The yadkv cluster to benchmark.
pub struct Cluster {
    /// An existing cluster. Without one, a playground is started as the other fields describe.
    pub(super) running: Option<Endpoints>,
    pub(super) keyspace: String,
    pub(super) set: Vec<String>,
    pub(super) tls: bool,
    /// The servers' binary, if it is not the running one.
    pub(super) binary: Option<PathBuf>,
    /// The isolation level of the targets that use transactions.
    pub(super) isolation: Isolation,
}

impl Cluster {
    /// Describes a playground without TLS, whose servers run `binary` with these settings.
    pub fn playground(set: Vec<String>, binary: &Path) -> Self {
        Self {
            running: None,
            keyspace: DEFAULT_KEYSPACE.into(),
            set,
            tls: false,
            binary: Some(binary.to_path_buf()),
            isolation: Isolation::default(),
        }
    }

    /// Returns the configuration of the stores. An existing cluster is assumed to have the
    /// playground's defaults.
    pub fn store_config(&self) -> CliResult<Config> {
        if self.running.is_some() {
            store_config(&[])
        } else {
            store_config(&self.set)
        }
    }

    async fn start_playground(&self) -> CliResult<Playground> {
        let args = PlaygroundArgs {
            etcd: 0,
            pd: 3,
            stores: 3,
            data_dir: None,
            temporary: true,
            port_base: Some(0),
            tls: self.tls,
            set: self.set.clone(),
            binary: self.binary.clone(),
        };
        let mut playground = Playground::start(&args)?;
        playground.wait_until_ready().await?;
        Ok(playground)
    }
}

/// A cluster that is ready for a client to connect.
pub struct ReadyCluster {
    /// The addresses of the PD members, separated by commas.
    pub pd: String,
    /// The process ids of the servers, if they belong to a playground.
    pub servers: Vec<u32>,
    pub tls: Option<TlsFiles>,
    pub keyspace: String,
}

impl ReadyCluster {
    fn options(&self) -> Options {
        Options {
            api: Api::V2 {
                keyspace: self.keyspace.clone(),
            },
            tls: self.tls.clone(),
            ..Options::default()
        }
    }
}

/// A started target and the processes behind it.
pub struct Running {
    pub(super) target: Arc<dyn Target>,
    playground: Option<Playground>,
    /// The PD endpoints, if the target is a yadkv cluster.
    pd_endpoints: Option<Endpoints>,
}

impl Running {
    /// Starts a target that uses the SDK's raw API.
    pub async fn raw(cluster: &Cluster) -> CliResult<Self> {
        Self::on_cluster(cluster, async |ready| {
            let options = ready.options();
            Yadkv::connect(&ready.pd, ready.servers, options).await
        })
        .await
    }

    /// Starts a target that uses the SDK's transactions.
    pub async fn transactions(cluster: &Cluster, mode: ReadMode) -> CliResult<Self> {
        Self::on_cluster(cluster, async |ready| {
            let options = ready.options();
            let target = Transactions::connect(&ready.pd, ready.servers, options, mode).await?;
            Ok(target.with_isolation(cluster.isolation))
        })
        .await
    }

    /// Starts a playground unless the cluster exists already, and then connects a client to it.
    pub async fn on_cluster<T: Target + 'static>(
        cluster: &Cluster,
        connect: impl AsyncFnOnce(ReadyCluster) -> Result<T, yadkv_load::Error>,
    ) -> CliResult<Self> {
        let (pd, playground) = match &cluster.running {
            Some(pd) => {
                pd.check_one_cluster().await?;
                (pd.clone(), None)
            }
            None => {
                let playground = cluster.start_playground().await?;
                (playground.pd.clone(), Some(playground))
            }
        };
        let servers = playground.as_ref().map(Playground::processes);
        let ready = ReadyCluster {
            pd: pd.addresses.clone(),
            servers: servers.unwrap_or_default(),
            tls: pd.files.clone(),
            keyspace: cluster.keyspace.clone(),
        };
        let target = connect(ready).await.context("benchmark")?;
        Ok(Self {
            target: Arc::new(target),
            playground,
            pd_endpoints: Some(pd),
        })
    }

    /// Wraps a target that has started its own servers.
    pub fn standalone(target: impl Target + 'static) -> Self {
        Self {
            target: Arc::new(target),
            playground: None,
            pd_endpoints: None,
        }
    }

    /// Returns the concatenated metrics of all stores that are up, or `None` if any scrape fails.
    pub(super) async fn metrics(&self) -> Option<String> {
        let pd = self.pd_endpoints.as_ref()?;
        let stores: Stores = http::request_json(pd, Method::GET, "/pd/api/v1/stores", None)
            .await
            .ok()?;
        let stores = stores.stores.iter().map(|shown| &shown.store);
        let mut pages = String::new();
        for store in stores.filter(|store| store.state_name == StoreState::Up) {
            let store = pd.at(&store.status_address);
            let page = http::fetch(&store, "/metrics", SCRAPE_TIMEOUT).await.ok()?;
            pages += &String::from_utf8_lossy(&page);
        }
        Some(pages)
    }

    /// Returns the stores of the playground, if there is one.
    pub(super) fn local_stores(&self) -> Vec<LocalStore> {
        let stores = self.playground.iter().flat_map(Playground::stores);
        stores
            .map(|(process, data_dir)| LocalStore { process, data_dir })
            .collect()
    }

    /// Stops the playground, if there is one, and then the target.
    pub async fn stop(mut self) {
        if let Some(playground) = &mut self.playground {
            playground.stop(STOP_TIMEOUT).await;
        }
    }
}

impl Drop for Running {
    /// Waits until this is the last reference to the target, because dropping that reference kills
    /// the target's servers. Aborted client tasks hold theirs for a moment longer.
    fn drop(&mut self) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Arc::strong_count(&self.target) > 1 && Instant::now() < deadline {
            std::thread::sleep(POLL);
        }
    }
}

/// Returns the setting that pre-splits the workload's keys evenly in keyspace DEFAULT. `mode` is
/// the API V2 prefix byte: `r` for raw keys, `x` for transactional keys.
pub fn presplit_setting(mode: u8, regions: u32, keys: Keys, records: u64) -> String {
    let boundary = |number: u32| {
        let digits = digits(number, regions, keys, records);
        let key = [&[mode], &b"\0\0\0user"[..], digits.as_bytes()].concat();
        let hex: String = yadkv_proto::codec::encode(&key)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!("\"hex:{hex}\"")
    };
    let presplit_setting: Vec<_> = (1..regions).map(boundary).collect();
    format!("bootstrap.borders=[{}]", presplit_setting.join(","))
}

/// Returns the hexadecimal key digits at which region `number` starts. Hashed keys differ in their
/// leading digits, sequential keys in their trailing digits.
fn digits(number: u32, regions: u32, keys: Keys, records: u64) -> String {
    match keys {
        Keys::Sequential => {
            let before = u128::from(number) * u128::from(records) / u128::from(regions);
            format!("{before:016x}")
        }
        _ => format!("{:04x}", number * 0x1_0000 / regions),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(keys: Keys, records: u64) -> [String; 3] {
        [1, 2, 3].map(|number| digits(number, 4, keys, records))
    }

    #[test]
    fn regions_get_the_same_share_of_the_keys() {
        assert_eq!(all(Keys::Uniform, 10), ["4000", "8000", "c000"]);
        assert_eq!(
            all(Keys::Sequential, 100),
            ["0000000000000019", "0000000000000032", "000000000000004b"]
        );
        assert_eq!(
            all(Keys::Sequential, u64::MAX),
            ["3fffffffffffffff", "7fffffffffffffff", "bfffffffffffffff"]
        );
    }

    #[test]
    fn n_regions_need_n_minus_one_split_keys() {
        assert_eq!(
            presplit_setting(b'r', 1, Keys::Uniform, 1),
            "bootstrap.borders=[]"
        );
        let two = presplit_setting(b'r', 2, Keys::Uniform, 1);
        let expected = "7200000075736572ff3830303000000000fb";
        assert_eq!(two, format!("bootstrap.borders=[\"hex:{expected}\"]"));
    }
}
