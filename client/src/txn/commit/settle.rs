//! Finds out the outcome of a commit after a request that could have committed it has got no response.
//!
//! The request is repeated first, because a store recognises its own earlier work. If that fails, the client
//! [decides](crate::txn::lock_resolver) the transaction in the last quarter of its timeout. Only if that fails too is the
//! result [`TransactionError::Undetermined`], and then nothing is rolled back.

use super::{COMMIT, Committed, Committer};
use crate::error::Error;
use crate::planted::{self, Planted};
use crate::routing::retry::RetryBudget;
use crate::tso::Timestamp;
use crate::txn::outcome::{CommitOutcome, CommitToken};
use crate::txn::{TransactionError, TransactionResult};

impl Committer {
    /// Returns the result of a commit whose prewrites were able to commit it, and have ended with `error`.
    pub(super) async fn settle_prewrites(
        &self,
        prewrites: &RetryBudget,
        error: TransactionError,
    ) -> TransactionResult<Committed> {
        let is_final = match error {
            // A request that is still in flight will fail for the same reason. A blind write also conflicts if the store
            // cannot reach PD, so its other request may find better conditions.
            TransactionError::Conflict { .. } => {
                !self.is_blind || planted::is(Planted::BlindConflictTrusted)
            }
            TransactionError::AlreadyExists { .. } | TransactionError::NotFound { .. } => true,
            _ => false,
        };
        if is_final {
            return Err(error);
        }
        let settled = self.settle(prewrites, error).await;
        if self.is_blind && matches!(settled, Err(TransactionError::Undetermined { .. })) {
            self.outlast_waiver().await;
        }
        settled.map(Committed::Async)
    }

    /// Returns the commit timestamp, or `error` once it is certain that none of the requests can commit.
    pub(super) async fn settle(
        &self,
        requests: &RetryBudget,
        error: TransactionError,
    ) -> TransactionResult<Timestamp> {
        if !requests.may_have_executed() {
            return Err(error);
        }
        let budget = self.budget(COMMIT).within(requests);
        let decided = self.shared.decide(budget, &self.primary, self.start).await;
        let last = match (decided, error) {
            (Ok(CommitOutcome::Committed(commit)), _) => return Ok(commit),
            (Ok(CommitOutcome::Aborted), TransactionError::Client(error)) => {
                return Err(requests.without_effect(error).into());
            }
            (Ok(CommitOutcome::Aborted), error) => return Err(error),
            (Ok(CommitOutcome::TooOldToKnow), _) => {
                "the transaction is older than the GC safe point".to_owned()
            }
            // The failure of the commit itself is the more useful cause.
            (
                Err(_),
                TransactionError::Client(
                    Error::Unavailable { last, .. } | Error::OutcomeUnknown { last, .. },
                ),
            ) => last,
            (Err(_), error) => error.to_string(),
        };
        let router = &self.shared.router;
        let token = CommitToken {
            cluster_id: router.pd.cluster_id(),
            keyspace: router.keyspace.space().keyspace,
            start: self.start,
            primary: self.shared.user_key(self.primary.clone()),
        };
        Err(TransactionError::Undetermined { last, token })
    }
}
