//! Starts and stops benchmark targets.
//!
//! Dropping a target without stopping it kills its processes and removes their temporary directory.

use crate::connection::{Endpoints, http};
use crate::error::{CliResult, Context};
use crate::server::playground::{Playground, PlaygroundArgs, store_config};
use clap::ValueEnum;
use hyper::Method;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_admin_api::store::{StoreState, Stores};
use yadkv_benches::Keys;
use yadkv_benches::data_set::LocalStore;
use yadkv_benches::targets::Target;
use yadkv_benches::targets::echo::{Streamed, Unary};
use yadkv_benches::targets::etcd::Etcd;
use yadkv_benches::targets::floor::{EngineSizes, Floor};
use yadkv_benches::targets::redis::Redis;
use yadkv_benches::targets::tikv::Tikv;
use yadkv_benches::targets::transactions::{ReadMode, Transactions};
use yadkv_benches::targets::yadkv::Yadkv;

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
pub(super) enum TargetName {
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
pub(super) enum Cluster<'a> {
    /// An existing cluster.
    Running(Endpoints),
    /// A new playground.
    Playground {
        set: &'a [String],
        tls: bool,
        binary: Option<&'a Path>,
    },
}

/// A started target and the processes behind it.
pub(super) struct Running {
    pub(super) target: Arc<dyn Target>,
    playground: Option<Playground>,
    /// The PD endpoints, if the target is a yadkv cluster.
    pd_endpoints: Option<Endpoints>,
}

impl Running {
    /// Starts a target. The echo services respond to a read with `value_bytes` bytes.
    pub(super) async fn start(
        name: TargetName,
        cluster: &Cluster<'_>,
        value_bytes: usize,
    ) -> CliResult<Self> {
        let wanted = matches!(
            name,
            TargetName::Yadkv
                | TargetName::YadkvTxn
                | TargetName::YadkvSnapshot
                | TargetName::TikvClient
        );
        let playground = match cluster {
            Cluster::Playground { set, tls, binary } if wanted => {
                Some(start_playground(set, *tls, *binary).await?)
            }
            _ => None,
        };
        let servers = playground.as_ref().map(Playground::processes);
        let servers = servers.unwrap_or_default();
        let pd = match (&playground, cluster) {
            (Some(playground), _) => Some(playground.pd.clone()),
            (None, Cluster::Running(servers)) => Some(servers.clone()),
            (None, Cluster::Playground { .. }) => None,
        };
        let pd_endpoints = pd.clone().filter(|_| wanted);
        let (pd, tls) = pd.map_or_else(Default::default, |pd| (pd.addresses, pd.files));
        let target: Arc<dyn Target> = match name {
            TargetName::Yadkv => Arc::new(
                Yadkv::connect(&pd, servers, tls)
                    .await
                    .context("benchmark")?,
            ),
            TargetName::YadkvTxn => Arc::new(
                Transactions::connect(&pd, servers, tls, ReadMode::PerTransaction)
                    .await
                    .context("benchmark")?,
            ),
            TargetName::YadkvSnapshot => Arc::new(
                Transactions::connect(&pd, servers, tls, ReadMode::Shared)
                    .await
                    .context("benchmark")?,
            ),
            TargetName::TikvClient => Arc::new(
                Tikv::connect(&pd, servers, tls)
                    .await
                    .context("benchmark")?,
            ),
            TargetName::TikvClientNull => Arc::new(Tikv::null().await.context("benchmark")?),
            TargetName::Etcd => Arc::new(Etcd::start().await.context("benchmark")?),
            TargetName::Redis => Arc::new(Redis::start().await.context("benchmark")?),
            TargetName::Echo => Arc::new(Unary::start(value_bytes).await.context("benchmark")?),
            TargetName::EchoStream => {
                Arc::new(Streamed::start(value_bytes).await.context("benchmark")?)
            }
            TargetName::Floor => {
                Arc::new(Floor::start(engine_sizes(cluster)?).context("benchmark")?)
            }
        };
        Ok(Self {
            target,
            playground,
            pd_endpoints,
        })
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

    pub(super) async fn stop(mut self) {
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

/// Returns the engine sizes of a store. An existing cluster is assumed to have the playground's
/// defaults.
fn engine_sizes(cluster: &Cluster<'_>) -> CliResult<EngineSizes> {
    let config = match cluster {
        Cluster::Playground { set, .. } => store_config(set)?,
        Cluster::Running(_) => store_config(&[])?,
    };
    Ok(EngineSizes {
        cache_bytes: config.cache_bytes(),
        memtable_bytes: config.data_memtable_bytes(),
        segment_bytes: config.log_segment_bytes(),
        kept_bytes: config.log_kept_bytes(),
        background_rate: config.store.background_rate.as_u64(),
    })
}

/// Returns the setting that pre-splits the workload's keys evenly in keyspace DEFAULT. `mode` is
/// the API V2 prefix byte: `r` for raw keys, `x` for transactional keys.
pub(super) fn presplit_setting(mode: u8, regions: u32, keys: Keys, records: u64) -> String {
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

async fn start_playground(
    set: &[String],
    tls: bool,
    binary: Option<&Path>,
) -> CliResult<Playground> {
    let args = PlaygroundArgs {
        pd: 3,
        stores: 3,
        data_dir: None,
        port_base: Some(0),
        tls,
        set: set.to_vec(),
        binary: binary.map(Path::to_path_buf),
    };
    let mut playground = Playground::start(&args)?;
    playground.wait_until_ready().await?;
    Ok(playground)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_uses_the_engine_sizes_of_a_store() {
        let of = |set: &[&str]| {
            let set: Vec<_> = set.iter().map(ToString::to_string).collect();
            let cluster = Cluster::Playground {
                set: &set,
                tls: false,
                binary: None,
            };
            engine_sizes(&cluster).map_err(|failure| failure.to_string())
        };
        let rate = "store.background_rate=32MiB";
        let small = of(&[rate]).expect("valid settings");
        assert_eq!(
            (small.cache_bytes, small.memtable_bytes),
            (48 << 20, 96 << 20)
        );
        assert_eq!(
            (small.segment_bytes, small.kept_bytes),
            (8 << 20, 256 << 20)
        );
        assert_eq!(small.background_rate, 32 << 20);
        let large = of(&["store.memory=1GiB"]).expect("valid settings");
        assert_eq!(large.memtable_bytes, 4 * small.memtable_bytes);
        for refused in ["store.memory=much", "store.memory=1MiB"] {
            let reason = of(&[refused]).expect_err("invalid setting");
            assert!(reason.contains("memory"), "{reason}");
        }
    }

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
