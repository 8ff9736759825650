//! The quota for the rows that a transactional command adds without putting a value, such as rollback records.

use super::{Allowance, Denial, OVER_RATE};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_access::quota::{self, Trickle};
use yadkv_proto::errorpb;
use yadkv_proto::time::Moment;
use yadkv_storage_core::request::responder::GrowthLimit;

pub enum Growth {
    /// The keyspace is full or not enabled, as `reason` explains.
    Trickle {
        trickle: Arc<Mutex<Trickle>>,
        reason: String,
    },
    /// The keyspace's rate quota pays, if it has one.
    Rate(Arc<Allowance>),
}

impl GrowthLimit for Growth {
    fn is_closed(&self) -> bool {
        matches!(self, Self::Trickle { .. })
    }

    fn admit(
        &self,
        bytes: usize,
        is_status_check: bool,
        now: Moment,
    ) -> Result<(), errorpb::Error> {
        match self {
            Self::Trickle { trickle, reason } => {
                if !trickle.lock().admit(bytes, is_status_check, now) {
                    return Err(Denial::refused(reason).into_region_error());
                }
            }
            Self::Rate(allowance) => {
                if allowance.is_exhausted(now) {
                    return Err(Denial::Busy(OVER_RATE).into_region_error());
                }
                allowance.charge(1.0 + quota::units_of(bytes));
            }
        }
        Ok(())
    }
}

/// The trickle of each keyspace that has needed one. There are at most 65,536 keyspaces.
#[derive(Default)]
pub(super) struct Trickles(Mutex<BTreeMap<u32, Arc<Mutex<Trickle>>>>);

impl Trickles {
    pub(super) fn of(&self, keyspace: u32) -> Arc<Mutex<Trickle>> {
        self.0.lock().entry(keyspace).or_default().clone()
    }
}
