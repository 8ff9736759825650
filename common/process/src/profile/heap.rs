//! Heap profiles from jemalloc, including the allocations of RocksDB and other C libraries.
//!
//! A request activates sampling, at about one sample per 512 KiB allocated. At the end it dumps the
//! sampled allocations that are still live, with their stacks, then deactivates sampling and
//! discards the samples.
//!
//! Sampling is off by default (`cli/bin/src/allocator.rs`), because it makes allocation slower
//! and a leak also shows in a short window. With `MALLOC_CONF=prof_active:true` the process samples
//! from the start, and a request returns all live memory immediately. With `prof:false` a request
//! gets 501.

use super::{HttpError, Profile, internal};
use axum::http::StatusCode;
use jemalloc_pprof::PROF_CTL;
use std::time::Duration;

pub(super) async fn take(seconds: u64) -> Result<Profile, HttpError> {
    let Some(allocator) = PROF_CTL.as_ref() else {
        let reason = "heap profiling is disabled: the process was started with prof:false";
        return Err((StatusCode::NOT_IMPLEMENTED, reason.into()));
    };
    let always = allocator.lock().await.activated();
    if !always {
        allocator.lock().await.activate().map_err(internal)?;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
    let dump = || allocator.blocking_lock().dump_pprof();
    let dumped = tokio::task::spawn_blocking(dump).await;
    if !always {
        allocator.lock().await.deactivate().map_err(internal)?;
    }
    let profile = dumped.map_err(internal)?.map_err(internal)?;
    Ok(("application/octet-stream", profile))
}
