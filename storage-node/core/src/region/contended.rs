//! The set of regions that have lock waiters or locks queued for the lock resolver.
//!
//! The store polls these regions ten times a second, so it need not scan all others. A region
//! leaves the set once it has nothing pending.

use super::contended_keys::ContendedKeys;
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use yadkv_proto::id::RegionId;

/// The contended regions of a store. A region must record its pending work before it inserts
/// itself.
#[derive(Debug, Default)]
pub struct ContendedRegions {
    regions: Mutex<BTreeSet<RegionId>>,
    /// The keys for which requests have competed recently, in any region.
    pub keys: ContendedKeys,
}

impl ContendedRegions {
    fn regions(&self) -> MutexGuard<'_, BTreeSet<RegionId>> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn insert(&self, region: RegionId) {
        self.regions().insert(region);
    }

    /// Maps each region and removes those for which the function returns `None`.
    pub fn retain_map<T>(&self, mut visit: impl FnMut(RegionId) -> Option<T>) -> Vec<T> {
        let mut seen = Vec::new();
        self.regions().retain(|region| {
            let found = visit(*region);
            let stays = found.is_some();
            seen.extend(found);
            stays
        });
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_regions_are_removed() {
        let contended = ContendedRegions::default();
        for region in [4, 2, 4, 6] {
            contended.insert(RegionId(region));
        }
        let by_four = |region: RegionId| region.0.is_multiple_of(4).then_some(region.0);
        assert_eq!(contended.retain_map(by_four), [4]);
        assert_eq!(contended.retain_map(|region| Some(region.0)), [4]);
    }
}
