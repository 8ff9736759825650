//! The memory of the watches that a store runs for gRPC callers.
//!
//! A watch reserves what it needs while it is idle, and its sorting buffer if the request names a size. It takes
//! more only while it is busy, and only if that leaves room for new watches. Without it, a watch is slower, or waits
//! until it can sort its next transaction.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use yadkv_access_server::{PerTenant, Session};
use yadkv_client::watch::{Allowance, Purpose};

/// The largest `buffer_bytes`.
pub(super) const BUFFER_BYTES_MAX: usize = 64 << 20;
/// The memory of an idle watch, with its stream and its polls.
const IDLE_BYTES: usize = 28 << 10;

/// A number of bytes, with one permit for each.
#[derive(Clone)]
struct Pool {
    permits: Arc<Semaphore>,
    bytes: usize,
}

impl Pool {
    fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        self.permits.clone().try_acquire_many_owned(bytes).ok()
    }

    /// Takes memory for a watch that is already running. Stalled consumers keep their large pages, so those
    /// leave room for sorting, which in turn leaves room for new watches.
    fn take_spare(&self, bytes: usize, purpose: Purpose) -> Option<OwnedSemaphorePermit> {
        let kept_free = match purpose {
            Purpose::Speed => self.bytes / 4,
            Purpose::Sorting => self.bytes / 16,
        };
        let spare = self.permits.available_permits().saturating_sub(kept_free);
        if bytes > spare {
            return None;
        }
        self.take(bytes)
    }
}

pub(super) struct WatchMemory {
    all: Pool,
    /// Each tenant may take half of that, so that it cannot keep the others from watching. The largest watch
    /// always fits.
    shares: PerTenant<Semaphore>,
    share_bytes: usize,
}

impl WatchMemory {
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            all: Pool {
                permits: Arc::new(Semaphore::new(bytes)),
                bytes,
            },
            shares: PerTenant::default(),
            share_bytes: (bytes / 2).max(IDLE_BYTES + BUFFER_BYTES_MAX),
        }
    }

    /// Admits a watch, and reserves its sorting buffer unless `buffer_bytes` is 0.
    pub(super) fn admit(&self, caller: &Session, buffer_bytes: usize) -> Result<Holding, Status> {
        let mut accounts = Vec::new();
        let mut reserve = |pool: Pool, refusal: &str| {
            let reserved = pool.take(IDLE_BYTES + buffer_bytes);
            let permits = reserved.ok_or_else(|| Status::resource_exhausted(refusal))?;
            accounts.push(Account { pool, permits });
            Ok::<(), Status>(())
        };
        if caller.is_restricted() {
            let share = Pool {
                permits: self.shares.of(caller, || Semaphore::new(self.share_bytes)),
                bytes: self.share_bytes,
            };
            reserve(
                share,
                "this principal has used up its share of the store's memory for watches: use another store, or fewer watches",
            )?;
        }
        reserve(
            self.all.clone(),
            "this store's memory for watches is used up: use another store, or raise store.memory",
        )?;
        Ok(Holding {
            accounts: Mutex::new(accounts),
            buffer_bytes,
        })
    }
}

struct Account {
    pool: Pool,
    permits: OwnedSemaphorePermit,
}

/// The memory of one watch, which it holds in each pool until this is dropped.
pub(super) struct Holding {
    accounts: Mutex<Vec<Account>>,
    buffer_bytes: usize,
}

impl Allowance for Holding {
    fn resize(&self, bytes: usize, purpose: Purpose) -> bool {
        let wanted = IDLE_BYTES + self.buffer_bytes + bytes;
        let mut accounts = self.accounts.lock();
        let mut additions = Vec::new();
        for Account { pool, permits } in accounts.iter() {
            let missing = wanted.saturating_sub(permits.num_permits());
            match pool.take_spare(missing, purpose) {
                Some(addition) => additions.push(addition),
                None => return false,
            }
        }
        for (account, addition) in accounts.iter_mut().zip(additions) {
            account.permits.merge(addition);
            let excess = account.permits.num_permits() - wanted;
            drop(account.permits.split(excess));
        }
        true
    }

    fn has_buffer(&self) -> bool {
        self.buffer_bytes != 0
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_pages_leave_room_for_sorting_and_for_new_watches() {
        let pool = Pool {
            permits: Arc::new(Semaphore::new(80 * MIB)),
            bytes: 80 * MIB,
        };
        let admit = || Holding {
            accounts: Mutex::new(vec![Account {
                permits: pool.take(IDLE_BYTES).unwrap(),
                pool: pool.clone(),
            }]),
            buffer_bytes: 0,
        };
        let stalled: Vec<_> = (0..100).map(|_| admit()).collect();
        let grown = stalled.iter().filter(|one| one.resize(MIB, Purpose::Speed));
        assert_eq!(grown.count(), 57);
        let sorting = admit();
        assert!(sorting.resize(12 * MIB, Purpose::Sorting));
        assert!(!sorting.resize(16 * MIB, Purpose::Sorting));
        assert!(stalled[0].resize(0, Purpose::Speed));
        drop((admit(), sorting, stalled));
        assert_eq!(pool.permits.available_permits(), pool.bytes);
    }
}
