//! Reclaims the space of expired raw values. Each replica does so independently, without Raft.
//!
//! Reads, size checks and consistency checks skip expired values, so their removal is invisible.
//! [`find_expired`] selects the regions worth compacting, and [`ExpiryFilter`] tells a compaction
//! which values to drop.

use crate::region::expirations::Expirations;
use crate::region::layout::{self, RAW_FAMILIES, RawValue};
use crate::region::records::{self, StoreError};
use crate::region::registry::RegionRegistry;
use crate::region::view::RegionView;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_engine::{Direction, Engine};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{AppliedRecord, RegionRecord};

/// A region is compacted once `1 / EXPIRED_DIVISOR` of its raw data has expired. A smaller share
/// would save space but rewrite the live values more often.
const EXPIRED_DIVISOR: u64 = 4;

/// The durable clocks of the regions that have had values with a TTL, sorted by key range.
///
/// A later clock would be unsafe: after a crash, apply replays a compare-and-swap at its original
/// time, and must find the value that the other replicas found.
pub struct ExpiryFilter(Vec<(KeyRange, u64)>);

impl ExpiryFilter {
    /// Reads the current clocks. Engine snapshots from before this call must not be filtered,
    /// because their readers use older clocks.
    pub fn load(kv: &dyn Engine, registry: &RegionRegistry) -> Result<Self, StoreError> {
        let mut clocks = Vec::new();
        for view in registry.all() {
            // Read the clock first. A flush in between could otherwise pair the range from before
            // a split with a time that only the parent has reached.
            let applied: Option<AppliedRecord> =
                layout::load_durable(kv, &layout::applied_key(view.id()))?;
            let Some(applied) = applied.filter(|applied| applied.latest_expiry_ms > 0) else {
                continue;
            };
            let record: Option<RegionRecord> =
                layout::load_durable(kv, &layout::region_key(view.id()))?;
            if let Some(region) = record
                .filter(layout::is_active)
                .and_then(|record| record.region)
            {
                // Readers learn the clock only after the write that advances it.
                clocks.push((
                    KeyRange::of(&region),
                    applied.clock_ms.min(view.applied().clock_ms()),
                ));
            }
        }
        clocks.sort_by(|left, right| left.0.start.cmp(&right.0.start));
        Ok(Self(clocks))
    }

    /// Returns whether a compaction may drop a pair of a raw column family.
    pub fn drops(&self, key: &[u8], stored: &[u8]) -> bool {
        RawValue::expiry(stored).is_some_and(|expires_ms| {
            let before = &self.0[..self.0.partition_point(|(range, _)| range.start <= key)];
            before
                .last()
                .is_some_and(|(range, clock_ms)| range.contains(key) && expires_ms <= *clock_ms)
        })
    }
}

/// Reports once that much of a region has expired. Returns the size of the values that are worth
/// compacting, which is 0 if a compaction has dropped them already.
///
/// This scans the region if its estimate says so, or if it has TTLs but no estimate yet.
pub fn find_expired(kv: &Arc<dyn Engine>, view: &RegionView) -> Result<Option<u64>, StoreError> {
    let clock_ms = view.applied().clock_ms();
    let mut estimate = view.expirations();
    let expected = reclaimable(&estimate, clock_ms);
    if estimate.permanent_bytes.is_some() && expected.is_none() {
        return Ok(None);
    }
    // Apply keeps recording new values during the scan.
    *estimate = Expirations::default();
    drop(estimate);

    let applied = records::load_apply_state(&**kv, view.id())?;
    let mut found = Expirations::default();
    let mut permanent_bytes = 0;
    if applied.is_some_and(|applied| applied.latest_expiry_ms > 0) {
        let snapshot = kv.clone().owned_snapshot();
        let KeyRange { start, end } = view.range();
        for family in RAW_FAMILIES {
            snapshot.scan(
                family,
                start,
                end,
                Direction::Forward,
                &mut |key, stored| {
                    let bytes = (key.len() + stored.len()) as u64;
                    match RawValue::expiry(stored) {
                        Some(expires_ms) => found.record(bytes, expires_ms, clock_ms),
                        None => permanent_bytes += bytes,
                    }
                    ControlFlow::Continue(())
                },
            )?;
        }
    }
    found.permanent_bytes = Some(permanent_bytes);
    let some_are_dropped = expected.is_some_and(|bytes| found.expired_bytes(clock_ms) < bytes);
    let expired = reclaimable(&found, clock_ms);
    if expired.is_some() {
        found.remove_expired(clock_ms);
    }
    view.expirations().absorb(found);
    // The region's size counts dropped values until the next size check, and on an idle region only
    // this report causes one.
    Ok(expired.or(some_are_dropped.then_some(0)))
}

fn reclaimable(expirations: &Expirations, clock_ms: u64) -> Option<u64> {
    let expired = expirations.expired_bytes(clock_ms);
    (expired > expirations.total_bytes() / EXPIRED_DIVISOR).then_some(expired)
}
