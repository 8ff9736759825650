//! One-phase commits of more keys than the primary lock of an async commit can list.
//!
//! The request asks for 1PC alone. If the keys span regions, or the store declines, the transaction continues with 2PC.

use super::prewrite::Locking;
use super::{Committed, Committer, OnePhase};
use crate::error::Error;
use crate::routing::shard::ShardLimits;
use crate::txn::{TransactionError, TransactionResult};
use yadkv_proto::kvrpcpb::Mutation;

/// Half of a default Raft entry, which leaves room for the encoding of the keys.
const LIMITS: ShardLimits = ShardLimits {
    items: 16_384,
    bytes: 4 << 20,
};

impl Committer {
    pub(super) async fn commit_large(
        &self,
        mutations: Vec<Mutation>,
        has_read: bool,
    ) -> TransactionResult<Committed> {
        let min_commit_ts = self.min_commit_ts(has_read).await?;
        let locking = Locking::OnePhase { min_commit_ts };
        let mut budget = self.commit_budget();
        let attempt = self
            .try_one_phase(&mut budget, &mutations, locking, LIMITS)
            .await;
        let ended = match attempt {
            Ok(OnePhase::Committed(committed)) => return Ok(committed),
            Ok(OnePhase::Prewritten) => self.commit_primary().await,
            // An earlier attempt without a response has either committed, which the prewrites then find, or has an
            // outdated epoch and never will.
            Ok(OnePhase::DoesNotFit) => self.commit_two_phase(mutations).await,
            // The operator has lowered `region.entry_size`. An earlier attempt may have been sent before that.
            Err(TransactionError::Client(Error::TooLarge { .. }))
                if !budget.may_have_executed() =>
            {
                self.commit_two_phase(mutations).await
            }
            Err(error) => Err(error),
        };
        match ended {
            Ok(commit) => Ok(Committed::TwoPhase(commit)),
            Err(error @ TransactionError::Undetermined { .. }) => Err(error),
            Err(error) => self.settle_prewrites(&budget, error).await,
        }
    }
}
