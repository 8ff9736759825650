//! The `yadkv-bench` program. Its code is in `benches/`.

mod allocator;

use yadkv_bench::ClusterBenchmarks;

#[cfg(feature = "cluster-benchmarks")]
const CLUSTER_BENCHMARKS: Option<ClusterBenchmarks> = Some(yadkv_cluster_benches::run);
#[cfg(not(feature = "cluster-benchmarks"))]
const CLUSTER_BENCHMARKS: Option<ClusterBenchmarks> = None;

fn main() -> std::process::ExitCode {
    yadkv_bench::main(CLUSTER_BENCHMARKS)
}
