//! Finds out whether a replica has caught up with its leader.
//!
//! A heartbeat does not show a follower how far behind it is, because its commit index never exceeds the follower's
//! log. The replica therefore asks once with ReadIndex, and waits until it has applied the result.

use super::peer_core::PeerCore;
use yadkv_consensus::{ReadReady, ReadToken};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum CatchUpTarget {
    #[default]
    Unknown,
    Requested(ReadToken),
    Known(Index),
}

impl CatchUpTarget {
    pub(super) fn on_reads(&mut self, ready: &[ReadReady], lost: &[ReadToken]) {
        let Self::Requested(token) = *self else {
            return;
        };
        if let Some(read) = ready.iter().find(|read| read.token == token) {
            *self = Self::Known(read.index);
        } else if lost.contains(&token) {
            *self = Self::Unknown;
        }
    }

    /// Returns whether the replica has applied all that was committed at the first call. It may need a round.
    pub(crate) fn has_caught_up(&mut self, core: &mut PeerCore, now: Moment) -> bool {
        // Only a replica that has applied the leader's whole log hibernates.
        if core.is_hibernating() {
            return true;
        }
        match *self {
            CatchUpTarget::Unknown => {
                // This fails until the leader has committed in its term, and the next call repeats it.
                if let Ok(token) = core.node.read_index(now) {
                    *self = CatchUpTarget::Requested(token);
                }
                false
            }
            CatchUpTarget::Requested(_) => false,
            CatchUpTarget::Known(index) => core.applied.index >= index,
        }
    }
}
