//! Blind writes: transactions that only put and delete keys in one region, and have read nothing.
//!
//! Such a transaction could have started at any time before its commit, so the store commits it on top of a newer
//! version instead of reporting a conflict. The writers of a hot key then take turns, many in each Raft round.
//!
//! That takes away a guarantee on which the other protocols rely: a newer commit no longer stops a delayed request.
//! The permission therefore ends after [`WAIVER`], and a conflict counts only once no request can still commit.

use super::{COMMIT, Committer};
use crate::planted::{self, Planted};
use crate::routing::retry::Effect;
use crate::txn::{TransactionError, TransactionResult};
use std::time::Duration;
use yadkv_proto::kvrpcpb::{Assertion, BatchRollbackResponse, Mutation, Op};
use yadkv_proto::ts::Ts;

/// The time after its start timestamp for which a blind write may overwrite other commits.
pub(super) const WAIVER: Duration = Duration::from_secs(1);

/// Returns whether the mutations are the same whatever the keys hold.
pub(super) fn only_overwrites(mutations: &[Mutation]) -> bool {
    mutations
        .iter()
        .all(|one| matches!(one.op(), Op::Put | Op::Del) && one.assertion() == Assertion::None)
}

impl Committer {
    /// Returns the newest commit that a blind write may overwrite.
    pub(super) fn overwrites_until(&self) -> u64 {
        if planted::is(Planted::BlindWaiverUnbounded) {
            return u64::MAX;
        }
        Ts(self.start).after(WAIVER).0
    }

    /// Makes the error of a blind write true, although a request without a response may still arrive.
    pub(super) async fn settle_blind(&self, error: TransactionError) -> TransactionError {
        let error = match error {
            // A store also reports a conflict if it cannot reach PD, or is too old to know blind writes. The other
            // request may find better conditions, unless a rollback record stops it.
            TransactionError::Conflict { .. } if !planted::is(Planted::BlindConflictTrusted) => {
                match self.roll_back_primary().await {
                    Ok(()) => error,
                    Err(failure) => TransactionError::Undetermined {
                        last: failure.to_string(),
                    },
                }
            }
            error => error,
        };
        if matches!(error, TransactionError::Undetermined { .. }) {
            // What the application writes next must not be overwritten by the delayed request. The waiver is measured
            // on PD's clock, which can run slow, and stands still for up to half a second after a failover.
            let runtime = &self.shared.router.runtime;
            let open = runtime.now().since(self.began);
            runtime.sleep((2 * WAIVER).saturating_sub(open)).await;
        }
        error
    }

    /// A 1PC commits all its keys or none, so one rollback record decides it.
    async fn roll_back_primary(&self) -> TransactionResult<()> {
        let mut budget = self.shared.router.budget(COMMIT, Effect::Checked);
        let make = |context| self.rollback_request(context, vec![self.primary.clone()]);
        let response: BatchRollbackResponse =
            self.shared.point(&mut budget, &self.primary, make).await?;
        match response.error {
            Some(error) => Err(budget.refused(error.abort).into()),
            None => Ok(()),
        }
    }
}
