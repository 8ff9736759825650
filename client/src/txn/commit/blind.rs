//! Blind writes: transactions that only put and delete keys in one region, and have read nothing.
//!
//! Such a transaction could have started at any time before its commit, so the store commits it on top of a newer
//! version instead of reporting a conflict. The writers of a hot key then take turns, many in each Raft round.
//!
//! That takes away a guarantee on which the other protocols rely: a newer commit no longer stops a delayed request.
//! The permission therefore ends after [`WAIVER`], and a conflict counts only once no request can still commit.

use super::Committer;
use crate::planted::{self, Planted};
use std::time::Duration;
use yadkv_proto::kvrpcpb::{Assertion, Mutation, Op};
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

    /// Waits until a delayed request can no longer overwrite what the application writes next.
    pub(super) async fn outlast_waiver(&self) {
        // The waiver is measured on PD's clock, which can run slow, and stands still for up to half a second after a
        // failover.
        let runtime = &self.shared.router.runtime;
        let open = runtime.now().since(self.began);
        runtime.sleep((2 * WAIVER).saturating_sub(open)).await;
    }
}
