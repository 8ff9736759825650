//! The parts of a region's apply state that readers need, as apply publishes them.
//!
//! Readers take no lock, so each value has an order relative to the engine that makes a race harmless:
//!
//! | value | apply publishes it | a reader loads it | otherwise a read could |
//! |---|---|---|---|
//! | region clock | after its write | before reading | hide an old value by a clock at which it had been replaced |
//! | safe point | before its write | after reading | miss a version that GC has just deleted |
//! | fence | before its write | before and after | return a range that a restore has half cleared |

use super::fence::Fence;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_proto::ts::{AtomicTs, Ts};

#[derive(Debug, Default)]
pub struct PublishedApplyState {
    clock_ms: AtomicU64,
    safe_point: AtomicTs,
    restored_ts: AtomicTs,
    garbage: AtomicU64,
    /// A packed [`Fence`].
    fence: AtomicU64,
}

impl PublishedApplyState {
    pub(super) fn new(clock_ms: u64) -> Self {
        Self {
            clock_ms: clock_ms.into(),
            ..Self::default()
        }
    }

    /// Returns the applied region clock in Unix milliseconds. Load it before reading the engine.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms.load(Ordering::SeqCst)
    }

    /// Advances the region clock. Call this after the write that carried it and before any
    /// response.
    pub fn advance_clock(&self, clock_ms: u64) {
        self.clock_ms.fetch_max(clock_ms, Ordering::SeqCst);
    }

    /// Returns the GC safe point. Load it after reading the engine.
    pub fn safe_point(&self) -> Ts {
        self.safe_point.load(Ordering::SeqCst)
    }

    /// Returns the safe point that the last restore or import has set.
    pub fn restored_ts(&self) -> Ts {
        self.restored_ts.load(Ordering::SeqCst)
    }

    /// Returns the number of rows that GC will delete, now or at a later safe point.
    pub fn garbage(&self) -> u64 {
        self.garbage.load(Ordering::Relaxed)
    }

    /// Publishes the safe point and the garbage count. Call this before deleting any version.
    pub fn set_gc_state(&self, safe_point: Ts, restored_ts: Ts, garbage: u64) {
        let known = &self.safe_point;
        // The values rarely change. Skipping the write keeps the cache line shared between CPUs.
        if known.load(Ordering::Relaxed) < safe_point {
            // This comes first, so that a read that fails at the new safe point blames the restore rather than GC.
            self.restored_ts.fetch_max(restored_ts, Ordering::SeqCst);
            known.fetch_max(safe_point, Ordering::SeqCst);
        }
        if self.garbage() != garbage {
            self.garbage.store(garbage, Ordering::Relaxed);
        }
    }

    /// Returns the fence. A read must find the same one before and after it reads the engine.
    pub fn fence(&self) -> Fence {
        Fence::unpack(self.fence.load(Ordering::SeqCst))
    }

    /// Publishes the fence. Call this before writing the batch that has changed it.
    pub fn set_fence(&self, fence: Fence) {
        // As in `set_gc_state`, skipping the write keeps the cache line shared.
        if self.fence.load(Ordering::Relaxed) != fence.pack() {
            self.fence.store(fence.pack(), Ordering::SeqCst);
        }
    }
}
