//! Removes a transaction's locks in the background, once its outcome is decided. A failure only leaves locks for a
//! resolver.

use super::Committer;
use crate::error::Result;
use crate::routing::retry::Effect;
use crate::tso::Timestamp;
use bytes::Bytes;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::{BatchRollbackRequest, CommitRequest, Context};

const CALL: &str = "transaction follow-up";

impl Committer {
    pub(super) fn commit_in_background(&self, keys: Vec<Bytes>, commit: Timestamp) {
        if keys.is_empty() {
            return;
        }
        let this = self.clone();
        self.shared.in_background(async move {
            let make = |context, keys| {
                CommitRequest {
                    context: Some(context),
                    start_version: this.start,
                    keys,
                    commit_version: commit.version(),
                    ..Default::default()
                }
                .into()
            };
            this.shared
                .router
                .send_sharded(CALL, Effect::Checked, keys, make)
                .await
        });
    }

    /// Rolls back the keys that have a lock or may still get one.
    pub(super) fn roll_back_in_background(&self) {
        let keys = self.reached.to_roll_back(|key| self.held.contains_key(key));
        if keys.is_empty() {
            return;
        }
        // Whoever has met one of the locks asks the primary. client-go keeps asking until the TTL is over if it
        // finds nothing there. That key may be one that access control refuses, so it gets a request of its own.
        if !keys.contains(&self.primary) {
            let this = self.clone();
            self.shared.in_background(async move {
                // The key has no lock, so a failure leaves nothing behind.
                let _ = this.roll_back(vec![this.primary.clone()]).await;
                Ok(())
            });
        }
        let this = self.clone();
        self.shared
            .in_background(async move { this.roll_back(keys).await });
    }

    async fn roll_back(&self, keys: Vec<Bytes>) -> Result<()> {
        let make = |context, keys| self.rollback_request(context, keys);
        self.shared
            .router
            .send_sharded(CALL, Effect::Checked, keys, make)
            .await?;
        Ok(())
    }

    fn rollback_request(&self, context: Box<Context>, keys: Vec<Bytes>) -> StoreRequest {
        BatchRollbackRequest {
            context: Some(context),
            start_version: self.start,
            keys,
            ..Default::default()
        }
        .into()
    }
}
