//! Flow control: slows client writes down before RocksDB would stall them.
//!
//! A write stall blocks apply for all regions, including commits, membership changes and follower
//! reads. The [admission](super::writes) instead delays only the requests that add data, before they are proposed.
//! The allowed rate starts at `store.background_rate` and falls exponentially with the engine's
//! pressure, so it settles at the rate that compaction sustains.
//!
//! It does not limit the entries that a store receives as a follower. RocksDB's own stalls bound
//! those.

use super::writes::Writes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::rocks::Rocks;

/// The allowed bytes per second at full pressure.
const RATE_MIN: f64 = (256 << 10) as f64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Follows the engine's pressure until it is dropped.
pub async fn run(writes: &Writes, rocks: &Arc<Rocks>, rate_max: u64) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        // RocksDB's mutex may be held during disk I/O.
        let rocks = rocks.clone();
        if let Ok(pressure) = tokio::task::spawn_blocking(move || rocks.write_pressure()).await {
            writes.limit_rate(rate(pressure, rate_max as f64));
        }
    }
}

fn rate(pressure: f64, rate_max: f64) -> Option<f64> {
    (pressure > 0.0).then(|| rate_max * (RATE_MIN / rate_max).powf(pressure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_falls_with_the_pressure() {
        let rate_at = |pressure| rate(pressure, f64::from(64 << 20)).map(|rate| rate as u64);
        assert_eq!(
            [0.0, 0.5, 1.0].map(rate_at),
            [None, Some(4 << 20), Some(256 << 10)]
        );
    }
}
