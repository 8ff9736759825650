//! A store's clearance: its permission to take part in Raft and to serve clients.
//!
//! While a store is stopped or paused, a recovery may declare it lost, or a copy of its directory may take its
//! place. The clearance therefore lasts only for [`PAUSE_MIN`]. A task renews it while the process runs, and after a
//! start or a pause that task first asks PD and the other stores. The workers compare it with the clock for each
//! input, so they need not wait for the task to notice the pause.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

/// The pause that ends a clearance. A recovery waits this long for a store before it accepts that it is lost.
pub const PAUSE_MIN: Duration = Duration::from_secs(2);

/// What a store has read from its disk at startup.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub boot_id: u64,
    /// The highest ballot of a recovery that the store has seen.
    pub ballot: u64,
    /// The stores that recoveries have declared lost.
    pub lost_stores: BTreeSet<StoreId>,
}

/// The default is always valid, which suits a driver that runs no task to renew it.
#[derive(Debug, Default)]
pub struct Clearance {
    is_required: AtomicBool,
    until: AtomicU64,
    is_outdated: AtomicBool,
    origin: OnceLock<Origin>,
}

impl Clearance {
    /// Holds the store back until the first [`Self::grant`]. Call this before a worker opens.
    pub fn require(&self) {
        self.is_required.store(true, Ordering::SeqCst);
    }

    pub fn is_required(&self) -> bool {
        self.is_required.load(Ordering::Relaxed)
    }

    pub fn is_valid(&self, now: Moment) -> bool {
        !self.is_required() || (now.0 < self.until.load(Ordering::SeqCst) && !self.is_outdated())
    }

    /// Lets the store serve, based on what was true at `as_of`.
    pub fn grant(&self, as_of: Moment) {
        // Counting from the present instead would clear a store that was paused between its check and this call.
        self.until.store(as_of.after(PAUSE_MIN).0, Ordering::SeqCst);
    }

    /// Ends the clearance for good, because the store has forgotten votes or entries.
    pub fn set_outdated(&self) {
        self.is_outdated.store(true, Ordering::SeqCst);
    }

    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::SeqCst)
    }

    /// Records the origin. All workers read the same one.
    pub(crate) fn set_origin(&self, origin: Origin) {
        self.origin.get_or_init(|| origin);
    }

    /// Returns `None` until a worker has opened.
    pub fn origin(&self) -> Option<&Origin> {
        self.origin.get()
    }
}
