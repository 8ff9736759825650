//! An estimate of when a region's raw values expire, which decides when to reclaim their space.

use std::collections::BTreeMap;

/// A bucket spans up to `1 / RESOLUTION` of its values' remaining lifetime.
const RESOLUTION: u64 = 16;
const BUCKET_MS_MIN: u64 = 1024;
/// Beyond this number, the two earliest buckets are joined.
const BUCKETS_MAX: usize = 256;

/// A histogram of bytes by expiry time. It also counts values that were overwritten or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expirations {
    buckets: BTreeMap<u64, Bucket>,
    /// The size of the values without a TTL at the last scan, or `None` before the first one.
    pub(crate) permanent_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bucket {
    bytes: u64,
    last_expiry_ms: u64,
}

impl Expirations {
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    pub(crate) fn record(&mut self, bytes: u64, expires_ms: u64, clock_ms: u64) {
        // A value that has expired must not share a bucket with one that has not.
        let key = match expires_ms.saturating_sub(clock_ms) {
            0 => 0,
            left_ms => expires_ms | ((1 << (left_ms / RESOLUTION).max(BUCKET_MS_MIN).ilog2()) - 1),
        };
        self.add(
            key,
            Bucket {
                bytes,
                last_expiry_ms: expires_ms,
            },
        );
    }

    pub(crate) fn absorb(&mut self, other: Self) {
        self.permanent_bytes = other.permanent_bytes.or(self.permanent_bytes);
        for (key, bucket) in other.buckets {
            self.add(key, bucket);
        }
    }

    /// Returns the size of all values, with or without a TTL.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.permanent_bytes.unwrap_or(0) + self.expired_bytes(u64::MAX)
    }

    pub(crate) fn expired_bytes(&self, clock_ms: u64) -> u64 {
        let expired = self
            .buckets
            .values()
            .filter(|bucket| bucket.last_expiry_ms <= clock_ms);
        expired.map(|bucket| bucket.bytes).sum()
    }

    pub(crate) fn remove_expired(&mut self, clock_ms: u64) {
        self.buckets
            .retain(|_, bucket| bucket.last_expiry_ms > clock_ms);
    }

    fn add(&mut self, key: u64, added: Bucket) {
        let bucket = self.buckets.entry(key).or_default();
        bucket.bytes += added.bytes;
        bucket.last_expiry_ms = bucket.last_expiry_ms.max(added.last_expiry_ms);
        if self.buckets.len() > BUCKETS_MAX
            && let Some((_, earliest)) = self.buckets.pop_first()
            && let Some(&next) = self.buckets.keys().next()
        {
            self.add(next, earliest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_ttl_does_not_delay_a_short_one() {
        let mut expirations = Expirations::default();
        expirations.record(100, 10_000, 0);
        expirations.record(1, 31_536_000_000, 0);
        let times = [9999, 10_000, 31_535_999_999, 31_536_000_000];
        assert_eq!(
            times.map(|time| expirations.expired_bytes(time)),
            [0, 100, 100, 101]
        );
    }

    #[test]
    fn the_histogram_is_bounded_and_loses_nothing() {
        let mut expirations = Expirations::default();
        for second in 0..10_000 {
            expirations.record(1, (second + 5) * 1000, second * 1000);
        }
        assert_eq!(
            (expirations.buckets.len(), expirations.total_bytes()),
            (BUCKETS_MAX, 10_000)
        );
    }
}
