//! Starts the target that a name selects: a baseline, or one of yadkv's own.

use crate::baselines::echo::{Streamed, Unary};
use crate::baselines::etcd::Etcd;
use crate::baselines::floor::{EngineSizes, Floor};
use crate::baselines::redis::Redis;
use crate::baselines::tikv::Tikv;
use yadkv_cli::bench::{Cluster, Running, TargetName};
use yadkv_cli::{CliResult, Context};
use yadkv_load::targets::Target;
use yadkv_load::targets::transactions::ReadMode;

/// Starts a target. The echo services respond to a read with `value_bytes` bytes.
pub(crate) async fn start(
    name: TargetName,
    cluster: &Cluster,
    value_bytes: usize,
) -> CliResult<Running> {
    match name {
        TargetName::Yadkv => Running::raw(cluster).await,
        TargetName::YadkvTxn => Running::transactions(cluster, ReadMode::PerTransaction).await,
        TargetName::YadkvSnapshot => Running::transactions(cluster, ReadMode::Shared).await,
        TargetName::TikvClient => {
            Running::on_cluster(cluster, async |ready| {
                Tikv::connect(&ready.pd, ready.servers, ready.tls, &ready.keyspace).await
            })
            .await
        }
        TargetName::TikvClientNull => standalone(Tikv::null().await),
        TargetName::Etcd => standalone(Etcd::start().await),
        TargetName::Redis => standalone(Redis::start().await),
        TargetName::Echo => standalone(Unary::start(value_bytes).await),
        TargetName::EchoStream => standalone(Streamed::start(value_bytes).await),
        TargetName::Floor => standalone(Floor::start(engine_sizes(cluster)?)),
    }
}

fn standalone(started: Result<impl Target + 'static, yadkv_load::Error>) -> CliResult<Running> {
    started.map(Running::standalone).context("benchmark")
}

/// Returns the engine sizes of a store of the cluster.
fn engine_sizes(cluster: &Cluster) -> CliResult<EngineSizes> {
    let config = cluster.store_config()?;
    Ok(EngineSizes {
        cache_bytes: config.cache_bytes(),
        memtable_bytes: config.data_memtable_bytes(),
        segment_bytes: config.log_segment_bytes(),
        kept_bytes: config.log_kept_bytes(),
        background_rate: config.store.background_rate.as_u64(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn floor_uses_the_engine_sizes_of_a_store() {
        let of = |set: &[&str]| {
            let set: Vec<_> = set.iter().map(ToString::to_string).collect();
            let cluster = Cluster::playground(set, Path::new("yadkv"));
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
}
