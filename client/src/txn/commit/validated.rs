//! The commit of a serializable transaction whose reads need [validation](crate::txn::validation).

use super::prewrite::Locking;
use super::{Committer, PREWRITE, Pushes, is_small};
use crate::planted::{self, Planted};
use crate::tso::Timestamp;
use crate::txn::read_set::ReadSet;
use crate::txn::snapshot::Snapshot;
use crate::txn::validation::Validation;
use crate::txn::{TransactionError, TransactionResult};
use yadkv_proto::extensionpb;
use yadkv_proto::kvrpcpb::Mutation;

/// The number of commit timestamps that a serializable transaction tries on a store that cannot stop the pushes of
/// readers. It then reports a conflict.
const VALIDATIONS_MAX: usize = 16;

impl Committer {
    /// Commits with 2PC at a timestamp at which `reads` have the same results as in `snapshot`.
    ///
    /// Async commit is not possible, because a resolver would commit the complete locks although the validation
    /// has failed.
    pub(super) async fn commit_validated(
        &self,
        mutations: Vec<Mutation>,
        snapshot: &Snapshot,
        reads: &ReadSet,
    ) -> TransactionResult<Timestamp> {
        if is_small(&mutations) {
            // Readers wait for these locks, as for those of an async commit. If they could push, those of a
            // hot key would do so during every validation.
            let mut budget = self.budget(PREWRITE);
            self.prewrite(&mut budget, mutations, Locking::Unpushable)
                .await?;
        } else {
            self.prewrite_primary_first(mutations).await?;
        }
        let own = extensionpb::Transaction {
            start_ts: self.start,
            primary: self.primary.clone(),
        };
        for round in 0..VALIDATIONS_MAX {
            let commit = self.shared.tso.timestamp().await?;
            // A key's last commit can be one above the timestamps that PD has issued, and locks without a
            // `min_commit_ts` do not keep this commit above it.
            if commit.version() <= self.for_update_ts() {
                continue;
            }
            let validation = Validation {
                start: snapshot.timestamp().version(),
                at_commit: snapshot.for_validation(commit, own.clone(), self.lock_waiter(false)),
            };
            // The reads are valid only at this timestamp, so they are checked again after a push.
            if round == 0 || !planted::is(Planted::PushedWithoutValidation) {
                validation.check(reads).await?;
            }
            let mut budget = self.commit_budget();
            if let Some(commit) = self.commit_primary_at(&mut budget, commit).await? {
                return Ok(commit);
            }
            // The readers of a hot key would push the commit during every validation, so they wait for the next one.
            self.heartbeat(Pushes::Stopped).await;
        }
        let key = self.shared.user_key(self.primary.clone());
        Err(TransactionError::Conflict { key })
    }
}
