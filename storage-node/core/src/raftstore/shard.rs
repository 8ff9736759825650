//! Assigns regions to the threads of a pool.

use yadkv_proto::id::RegionId;

/// The multiplier of the hash, as a fraction of 2^64.
///
/// PD takes the ids of a region and its peers from one sequence, so region ids advance by 2, 4 or
/// 6. The multiples of this constant are evenly spaced for all of those strides, whereas those of
/// the golden ratio form two clusters for a stride of 4.
const MULTIPLIER: u64 = 0x4DD8_1330_37EF_9401;

/// The subset of regions that one Raft worker or apply thread owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    /// This thread, from 0.
    pub number: u64,
    /// The number of threads, at least 1.
    pub of: u64,
}

impl Shard {
    /// The shard of a pool with one thread.
    pub const ONLY: Self = Self { number: 0, of: 1 };

    /// Returns the number of the shard that owns a region.
    pub fn owner(region: RegionId, of: u64) -> u64 {
        let fraction = u128::from(region.0.wrapping_mul(MULTIPLIER));
        ((fraction * u128::from(of)) >> 64) as u64
    }

    pub fn owns(self, region: RegionId) -> bool {
        Self::owner(region, self.of) == self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regions_per_shard(first: u64, stride: u64, regions: u64, of: u64) -> Vec<u64> {
        let mut counts = vec![0; of as usize];
        for number in 0..regions {
            counts[Shard::owner(RegionId(first + number * stride), of) as usize] += 1;
        }
        counts
    }

    #[test]
    fn two_regions_per_thread_use_every_thread() {
        for (first, stride) in (1..500).flat_map(|first| [(first, 4), (first, 6)]) {
            for of in [2, 3, 4, 6, 8, 12, 16, 32] {
                let counts = regions_per_shard(first, stride, 2 * of, of);
                assert!(!counts.contains(&0), "from {first} by {stride}: {counts:?}");
            }
        }
    }

    #[test]
    fn many_regions_are_spread_evenly() {
        for (stride, of) in (1..=8).flat_map(|stride| (1..=32).map(move |of| (stride, of))) {
            let counts = regions_per_shard(2, stride, 100 * of, of);
            assert!(
                counts.iter().all(|count| (85..=115).contains(count)),
                "by {stride}: {counts:?}"
            );
        }
    }
}
