//! Admits as many writes as a store can finish in a short time. The others wait in a fair [`Admission`].
//!
//! Behind this point, writes share queues in which none can overtake and none may be dropped: the Raft worker's inbox, the
//! connections to the followers, the log and apply. Those queues must therefore stay short. By Little's law, a write spends
//! the time `T` in them if the writes in flight cost as much as those that have finished within the last `T`. That cost,
//! plus [`WINDOW_MIN`], is the **window**:
//!
//! ```text
//! the store finishes     T         the window
//! nothing                50 ms     1 MiB, which grows with every response
//! 40 MiB/s               50 ms     3 MiB
//! 1 GiB/s                50 ms     52 MiB
//! ```
//!
//! `T` is a multiple of a write's latency on the idle store, so slow disks and distant followers are still kept busy.
//!
//! While compaction is behind, the writes that add data are also [limited to a rate](WriteAdmission::limit_rate).
//!
//! Reads need no window, because each occupies a thread. They wait in an [`Admission`] in front of those threads.

use crate::request::describe;
use crate::request::stage::Stage;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use yadkv_fair::{Admission, Claim, ClientId, TokenBucket};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::time::Moment;

/// The cost of a write apart from its bytes.
const WRITE_COST: u64 = 512;
const WINDOW_MIN: u64 = 1 << 20;
/// The cost that each connection may have in flight beyond the window, so that another one's writes cannot stop it.
const OWN_COST: u64 = 8 << 10;
/// A write that starts behind no more than this shows the latency of the idle store.
const IDLE_COST: u64 = WINDOW_MIN / 8;
/// The number of such writes over which that latency is averaged.
const IDLE_SAMPLES: u32 = 8;
/// The time in the store is this multiple of the idle latency, within [`TARGET_RANGE`].
const TARGET_FACTOR: u32 = 4;
const TARGET_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_millis(250);
/// Further waiting writes displace one of the greediest connection.
const WAITING_MAX: usize = 65_536;
/// Rate-limited writes are released together at the start of each interval. Evenly paced, each would get its own Raft round
/// and fsync, which would use the CPU time that compaction needs.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// About what the rows of one range deletion take. Its request does not show that.
const RANGE_DELETION_BYTES: u64 = 512 << 10;

/// What a write asks of the store.
#[derive(Clone, Copy, Debug)]
pub struct WriteLoad {
    pub cost: u64,
    /// The bytes that compaction will have to rewrite.
    added_bytes: u64,
}

impl WriteLoad {
    /// Returns `None` unless the request is a write. `bytes` is its encoded size.
    pub fn of(request: &StoreRequest, bytes: usize) -> Option<Self> {
        use StoreRequest::{Ingest, KvPrewrite, RawBatchPut, RawCompareAndSwap, RawPut};
        if !describe(request)?.0.is_write() {
            return None;
        }
        let bytes = bytes as u64;
        let added_bytes = match request {
            KvPrewrite(prewrite) if prewrite.range_deletion.is_some() => RANGE_DELETION_BYTES,
            RawPut(_) | RawBatchPut(_) | RawCompareAndSwap(_) | KvPrewrite(_) | Ingest(_) => bytes,
            _ => 0,
        };
        Some(Self {
            cost: WRITE_COST + bytes.max(added_bytes),
            added_bytes,
        })
    }
}

/// A write's part of the window, which must be passed to [`WriteAdmission::release`].
#[derive(Debug)]
#[must_use]
pub struct Permit {
    client: ClientId,
    cost: u64,
    /// The time of its admission, if the store was idle then.
    idle_at: Option<Moment>,
}

/// Returns whether a write gives up its permit in a stage. It waits for others there, and loads no queue of this store.
pub fn releases_permit(stage: Stage) -> bool {
    matches!(stage, Stage::Lock | Stage::Pd | Stage::Election)
}

#[derive(Debug)]
pub struct WriteAdmission<T> {
    waiting: Admission<(WriteLoad, T)>,
    in_flight: u64,
    /// The cost in flight of each connection that has any.
    of_client: BTreeMap<ClientId, u64>,
    /// The cost of the finished writes, which decays over the target time.
    finished: f64,
    decayed_at: Moment,
    idle_latency: Duration,
    /// The bytes that writes may add, while compaction is behind.
    rate: Option<TokenBucket>,
}

impl<T> Default for WriteAdmission<T> {
    fn default() -> Self {
        Self {
            waiting: Admission::new(WAITING_MAX),
            in_flight: 0,
            of_client: BTreeMap::new(),
            finished: 0.0,
            decayed_at: Moment::default(),
            idle_latency: Duration::ZERO,
            rate: None,
        }
    }
}

impl<T> WriteAdmission<T> {
    /// Returns the number of waiting writes.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Admits a write that need not wait. Any other must be [pushed](Self::push).
    pub fn try_admit(&mut self, client: ClientId, load: WriteLoad, now: Moment) -> Option<Permit> {
        let may_start = (self.waiting.is_empty() && self.has_room(now)) || {
            let own = self.of_client.get(&client).copied().unwrap_or(0);
            own + load.cost <= OWN_COST && !self.waiting.has_requests_of(client)
        };
        let is_within_rate = load.added_bytes == 0 || self.is_within_rate(now);
        (may_start && is_within_rate).then(|| self.admit(client, load, now))
    }

    pub fn push(&mut self, claim: Claim, load: WriteLoad, write: T) {
        self.waiting.push(claim, (load, write));
    }

    /// Returns a waiting write that may start. Call this after each [`Self::push`], [`Self::release`] and [`Self::expire`].
    pub fn pop(&mut self, now: Moment) -> Option<(Permit, T)> {
        if self.waiting.is_empty() || !self.has_room(now) {
            return None;
        }
        let is_within_rate = self.is_within_rate(now);
        let (claim, (load, write)) = self
            .waiting
            .pop(now, |_, (load, _)| is_within_rate || load.added_bytes == 0)?;
        Some((self.admit(claim.client, load, now), write))
    }

    /// Ends a permit. Only a write that `has_finished` shows what the store can do.
    pub fn release(&mut self, permit: Permit, has_finished: bool, now: Moment) {
        self.in_flight -= permit.cost;
        if let Some(own) = self.of_client.get_mut(&permit.client) {
            *own -= permit.cost;
            if *own == 0 {
                self.of_client.remove(&permit.client);
            }
        }
        if !has_finished {
            return;
        }
        self.decay(now);
        self.finished += permit.cost as f64;
        if let Some(at) = permit.idle_at {
            let sample = now.since(at).min(*TARGET_RANGE.end());
            self.idle_latency = (self.idle_latency * (IDLE_SAMPLES - 1) + sample) / IDLE_SAMPLES;
        }
    }

    /// Refuses the writes that have waited too long. Call this about every 100 ms while any waits.
    pub fn expire(&mut self, now: Moment) {
        self.waiting.expire(now);
    }

    /// Returns the writes that must get `ServerIsBusy`.
    pub fn take_refused(&mut self) -> Vec<T> {
        let refused = self.waiting.take_refused().into_iter();
        refused.map(|(_, write)| write).collect()
    }

    /// Sets the bytes per second that writes may add, or lifts the limit.
    pub fn limit_rate(&mut self, rate: Option<f64>, now: Moment) {
        let now = interval_start(now);
        let Some(rate) = rate else {
            self.rate = None;
            return;
        };
        let burst = rate * RELEASE_INTERVAL.as_secs_f64();
        let bucket = self.rate.get_or_insert(TokenBucket::full(rate, burst));
        bucket.set_rate(rate, burst, now);
    }

    pub fn rate(&self) -> Option<f64> {
        self.rate.as_ref().map(TokenBucket::rate)
    }

    fn is_within_rate(&mut self, now: Moment) -> bool {
        let bucket = self.rate.as_mut();
        bucket.is_none_or(|bucket| bucket.balance(interval_start(now)) > 0.0)
    }

    /// The last write may exceed the window, so that none is too large for it.
    fn has_room(&mut self, now: Moment) -> bool {
        if self.in_flight < WINDOW_MIN {
            return true;
        }
        self.decay(now);
        self.in_flight < WINDOW_MIN + self.finished as u64
    }

    fn decay(&mut self, now: Moment) {
        let target =
            (self.idle_latency * TARGET_FACTOR).clamp(*TARGET_RANGE.start(), *TARGET_RANGE.end());
        let elapsed = now.since(self.decayed_at).div_duration_f64(target);
        // This is close to an exponential decay, and gives the same result on every machine.
        self.finished /= 1.0 + elapsed + elapsed * elapsed / 2.0;
        self.decayed_at = self.decayed_at.max(now);
    }

    fn admit(&mut self, client: ClientId, load: WriteLoad, now: Moment) -> Permit {
        let is_idle = self.in_flight <= IDLE_COST;
        self.in_flight += load.cost;
        *self.of_client.entry(client).or_default() += load.cost;
        if let Some(bucket) = &mut self.rate {
            bucket.charge(load.added_bytes as f64);
        }
        Permit {
            client,
            cost: load.cost,
            idle_at: is_idle.then_some(now),
        }
    }
}

fn interval_start(now: Moment) -> Moment {
    Moment(now.0 - now.0 % RELEASE_INTERVAL.as_nanos() as u64)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::request::urgency::Urgency;
    use std::collections::VecDeque;
    use yadkv_proto::kvrpcpb::{CommitRequest, PrewriteRequest, RawGetRequest, RawPutRequest};

    const GREEDY: ClientId = ClientId(1);
    const LIGHT: ClientId = ClientId(2);

    fn at(ms: u64) -> Moment {
        Moment(0).after(Duration::from_millis(ms))
    }

    fn put(kib: usize) -> WriteLoad {
        WriteLoad::of(&RawPutRequest::default().into(), kib << 10).unwrap()
    }

    /// Offers far more puts of 64 KiB than a store finishes, which is `per_ms` after `base_ms`. Returns the puts of the
    /// tenth second, and the longest time in the store among them.
    fn saturate(per_ms: usize, base_ms: u64) -> (usize, u64) {
        let mut admission = WriteAdmission::default();
        let mut in_flight = VecDeque::new();
        let mut finished = 0;
        let mut longest_ms = 0;
        for ms in 0..10_000 {
            while admission.waiting() < 1000 {
                let claim = Urgency::NONE.claim(GREEDY, put(64).cost, at(ms));
                admission.push(claim, put(64), ());
            }
            while let Some((permit, ())) = admission.pop(at(ms)) {
                in_flight.push_back((ms, permit));
            }
            for _ in 0..per_ms {
                let is_due = |(began, _): &mut (u64, Permit)| *began + base_ms <= ms;
                let Some((began, permit)) = in_flight.pop_front_if(is_due) else {
                    break;
                };
                admission.release(permit, true, at(ms));
                if ms >= 9000 {
                    finished += 1;
                    longest_ms = longest_ms.max(ms - began);
                }
            }
        }
        (finished, longest_ms)
    }

    #[test]
    fn the_window_keeps_a_store_busy_and_its_queues_short() {
        for (per_ms, base_ms) in [(1, 2), (20, 2), (1, 30), (20, 30)] {
            let (finished, longest_ms) = saturate(per_ms, base_ms);
            assert_eq!(finished, 1000 * per_ms, "after {base_ms} ms");
            assert!(longest_ms <= 100, "{longest_ms} ms");
        }
    }

    #[test]
    fn writes_that_are_stuck_stop_no_small_write_of_another_connection() {
        let mut admission = WriteAdmission::<()>::default();
        let stuck = admission.try_admit(GREEDY, put(4096), at(0)).unwrap();
        assert!(admission.try_admit(GREEDY, put(1), at(0)).is_none());
        assert!(admission.try_admit(LIGHT, put(64), at(0)).is_none());
        assert!(admission.try_admit(LIGHT, put(1), at(0)).is_some());
        admission.release(stuck, false, at(0));
        assert!(admission.try_admit(LIGHT, put(64), at(0)).is_some());
    }

    #[test]
    fn a_rate_releases_new_data_in_batches_and_holds_nothing_else_back() {
        let mut admission = WriteAdmission::<()>::default();
        admission.limit_rate(Some(f64::from(256 << 10)), at(1040));
        let mut admitted_at = |ms| {
            let admit = || admission.try_admit(GREEDY, put(9), at(ms));
            std::iter::from_fn(admit).count()
        };
        assert_eq!([1040, 1090, 1100].map(&mut admitted_at), [3, 0, 3]);

        let commit = WriteLoad::of(&CommitRequest::default().into(), 100).unwrap();
        assert!(admission.try_admit(GREEDY, commit, at(1100)).is_some());
        assert!(WriteLoad::of(&RawGetRequest::default().into(), 100).is_none());
    }

    #[test]
    fn a_range_deletion_pays_for_its_rows() {
        let deletion = PrewriteRequest {
            range_deletion: Some(Box::default()),
            ..Default::default()
        };
        let load = WriteLoad::of(&deletion.into(), 100).unwrap();
        assert_eq!(load.added_bytes, RANGE_DELETION_BYTES);
    }
}
