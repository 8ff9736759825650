//! Decides a transaction whose commit got no response.
//!
//! A read proves nothing, because a delayed request can still commit the transaction. It is therefore treated as expired:
//! unless it has committed, it gets a rollback record, which stops every such request.
//!
//! | state of the primary key | outcome |
//! |---|---|
//! | a commit record | It is committed. |
//! | nothing, or a lock of 2PC | It is rolled back. |
//! | a lock of an async commit | The [secondary keys](super::async_commit) decide. |
//!
//! GC removes commit records too, so a rollback counts only if the safe point has not passed the transaction afterwards.

use super::Status;
use super::async_commit::AsyncStatus;
use crate::error::Result;
use crate::planted::{self, Planted};
use crate::routing::retry::{Retry, RetryBudget, Wait};
use crate::tso::Timestamp;
use crate::txn::Shared;
use crate::txn::error::is_below_safe_point;
use crate::txn::outcome::CommitOutcome;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use yadkv_proto::kvrpcpb::{GetRequest, GetResponse, LockInfo};
use yadkv_proto::pdpb::{GetGcSafePointRequest, GetGcSafePointResponse};

/// The time at which every lock has expired.
const END_OF_TIME: u64 = u64::MAX;

impl Shared {
    /// Decides the transaction with this primary wire key, within the budget's deadline.
    pub(in crate::txn) fn decide<'a>(
        self: &'a Arc<Self>,
        mut budget: RetryBudget,
        primary: &'a Bytes,
        start: u64,
    ) -> BoxFuture<'a, Result<CommitOutcome>> {
        Box::pin(async move {
            let lock = LockInfo {
                key: primary.clone(),
                primary_lock: primary.clone(),
                lock_version: start,
                ..Default::default()
            };
            let commit = self
                .force_status(&mut budget, &lock)
                .await
                .map_err(|error| budget.without_effect(error))?;
            if commit != 0 {
                return Ok(CommitOutcome::Committed(Timestamp::from_version(commit)));
            }
            if self
                .may_be_collected(&mut budget, primary, start)
                .await
                .map_err(|error| budget.without_effect(error))?
            {
                return Ok(CommitOutcome::TooOldToKnow);
            }
            Ok(CommitOutcome::Aborted)
        })
    }

    /// Returns the commit timestamp, or 0 after a rollback.
    async fn force_status(
        self: &Arc<Self>,
        budget: &mut RetryBudget,
        lock: &LockInfo,
    ) -> Result<u64> {
        let mut is_two_phase = false;
        let now = if planted::is(Planted::OutcomeOnlyRead) {
            lock.lock_version
        } else {
            END_OF_TIME
        };
        loop {
            match self.status(budget, lock, 0, now, is_two_phase).await? {
                Status::Ended(commit) => return Ok(commit),
                Status::Alive(_) if planted::is(Planted::OutcomeOnlyRead) => return Ok(0),
                Status::AsyncCommit(primary) => {
                    match self.recover_async_commit(budget, &primary, true).await? {
                        AsyncStatus::Ended(commit) => return Ok(commit),
                        AsyncStatus::TwoPhase => is_two_phase = true,
                        AsyncStatus::Open => {}
                    }
                }
                Status::Alive(_) => {}
            }
            let retry =
                Retry::not_executed(Wait::None, "the transaction's primary key is still locked");
            budget.backoff(retry).await?;
        }
    }

    /// Returns whether the transaction's commit record may be gone.
    async fn may_be_collected(
        &self,
        budget: &mut RetryBudget,
        primary: &Bytes,
        start: u64,
    ) -> Result<bool> {
        // A restore raises only the safe point of the region, and TiKV keeps one only in PD.
        let request = |context| GetRequest {
            context: Some(context),
            key: primary.clone(),
            version: start,
            ..Default::default()
        };
        let response: GetResponse = self
            .point(budget, primary, |context| request(context).into())
            .await?;
        match response.error {
            Some(error) if is_below_safe_point(&error) => return Ok(true),
            Some(error) if error.locked.is_none() => return Err(budget.refused(error.abort)),
            _ => {}
        }
        let asked = self
            .router
            .pd
            .call(budget, |header| GetGcSafePointRequest { header }.into());
        let response: GetGcSafePointResponse = asked
            .await?
            .map_err(|error| budget.refused(error.message))?;
        Ok(start < response.safe_point)
    }
}
