//! Flow control: slows client writes down before RocksDB would stall them.
//!
//! A write stall blocks apply for all regions, including commits, membership changes and follower
//! reads. Flow control instead delays only the requests that add data, before they are proposed.
//! The allowed rate starts at `store.background_rate` and falls exponentially with the engine's
//! pressure, so it settles at the rate that compaction sustains.
//!
//! It does not limit the entries that a store receives as a follower. RocksDB's own stalls bound
//! those.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_engine::rocks::Rocks;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::time::Moment;

/// A write that would wait longer gets `ServerIsBusy`. Together with the wait for admission, this
/// stays below the clients' 2 s timeout.
const DELAY_MAX: Duration = Duration::from_millis(500);
/// The allowed bytes per second at full pressure.
const RATE_MIN: f64 = (256 << 10) as f64;
/// Writes are released together at the start of each window. Evenly paced, each would get its own
/// Raft round and fsync, which would use the CPU time that compaction needs.
const WINDOW_NANOS: u64 = 100_000_000;
/// About what the rows of one range deletion take. Its request does not show that.
const RANGE_DELETION_BYTES: usize = 512 << 10;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// A rate limiter for the writes of one store. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct FlowControl(Arc<State>);

#[derive(Debug, Default)]
struct State {
    /// The allowed bytes per second, or 0 without a limit.
    rate: AtomicU64,
    /// The time up to which earlier writes have used the allowed rate.
    next: AtomicU64,
}

impl FlowControl {
    /// Follows the engine's pressure until it is dropped.
    pub async fn run(&self, rocks: &Arc<Rocks>, rate_max: u64) {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            // RocksDB's mutex may be held during disk I/O.
            let rocks = rocks.clone();
            if let Ok(pressure) = tokio::task::spawn_blocking(move || rocks.write_pressure()).await
            {
                self.adjust(pressure, rate_max as f64);
            }
        }
    }

    /// Returns the allowed bytes per second, or 0 without a limit.
    pub fn rate(&self) -> u64 {
        self.0.rate.load(Ordering::Relaxed)
    }

    /// Returns the time for which a request must wait, or `None` if it must be rejected.
    pub fn delay(&self, request: &StoreRequest, now: Moment) -> Option<Duration> {
        use StoreRequest::{Ingest, KvPrewrite, RawBatchPut, RawCompareAndSwap, RawPut};
        let rate = self.rate();
        if rate == 0
            || !matches!(
                request,
                RawPut(_) | RawBatchPut(_) | RawCompareAndSwap(_) | KvPrewrite(_) | Ingest(_)
            )
        {
            return Some(Duration::ZERO);
        }
        let bytes = match request {
            KvPrewrite(prewrite) if prewrite.range_deletion.is_some() => RANGE_DELETION_BYTES,
            request => request.encoded_len(),
        };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let window = |time: u64| Moment(time - time % WINDOW_NANOS);
        let reserve = |next: u64| {
            let start = Moment(next).max(window(now.0));
            (window(next).since(now) <= DELAY_MAX).then(|| start.after(cost).0)
        };
        let next = self
            .0
            .next
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, reserve)
            .ok()?;
        Some(window(next).since(now))
    }

    fn adjust(&self, pressure: f64, rate_max: f64) {
        let rate = if pressure > 0.0 {
            rate_max * (RATE_MIN / rate_max).powf(pressure)
        } else {
            0.0
        };
        self.0.rate.store(rate as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::kvrpcpb::{CommitRequest, PrewriteRequest, RawGetRequest, RawPutRequest};

    const RATE_MAX: f64 = (64 << 20) as f64;

    #[test]
    fn the_rate_falls_with_the_pressure() {
        let control = FlowControl::default();
        for (pressure, rate) in [(0.5, 4 << 20), (1.0, 256 << 10), (0.0, 0)] {
            control.adjust(pressure, RATE_MAX);
            assert_eq!(control.rate(), rate);
        }
    }

    #[test]
    fn writes_are_released_in_batches() {
        let control = FlowControl::default();
        control.adjust(1.0, RATE_MAX);
        let put = RawPutRequest {
            value: vec![0; 9 << 10].into(),
            ..Default::default()
        }
        .into();
        let now = Moment(0).after(Duration::from_millis(1040));
        let delays = [(); 7].map(|()| control.delay(&put, now).map(|delay| delay.as_millis()));
        assert_eq!(delays, [0, 0, 0, 60, 60, 60, 160].map(Some));
    }

    #[test]
    fn a_range_deletion_pays_for_its_rows() {
        let control = FlowControl::default();
        control.adjust(0.5, RATE_MAX);
        let deletion = PrewriteRequest {
            range_deletion: Some(Box::default()),
            ..Default::default()
        }
        .into();
        let delays = [(); 3].map(|()| {
            control
                .delay(&deletion, Moment(0))
                .map(|delay| delay.as_millis())
        });
        assert_eq!(delays, [0, 100, 200].map(Some));
    }

    #[test]
    fn only_new_data_is_delayed_and_then_rejected() {
        let control = FlowControl::default();
        let put = RawPutRequest {
            value: vec![0; 96 << 10].into(),
            ..Default::default()
        }
        .into();
        let delay_ms = |request: &StoreRequest, at_ms: u64| {
            let now = Moment(0).after(Duration::from_millis(at_ms));
            control.delay(request, now).map(|delay| delay.as_millis())
        };
        assert_eq!([0, 0, 0].map(|at| delay_ms(&put, at)), [Some(0); 3]);
        control.adjust(1.0, RATE_MAX);
        assert_eq!(
            [0, 0, 0, 700].map(|at| delay_ms(&put, at)),
            [Some(0), Some(300), None, Some(0)]
        );
        for other in [
            RawGetRequest::default().into(),
            CommitRequest::default().into(),
        ] {
            assert_eq!(delay_ms(&other, 700), Some(0));
        }
    }
}
