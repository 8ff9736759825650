//! Compacts the history that is older than the configured age.
//!
//! The log has no times, so a leader knows only the age of what it has seen in its own term. A takeover therefore delays
//! the next compaction by one retention time.

use crate::ids::Term;
use crate::node::command::execute_forwarded;
use crate::node::shared::Node;
use crate::proto::etcdserverpb::CompactionRequest;
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{Command, Identity};
use std::collections::VecDeque;
use std::convert::Infallible;

/// The number of compactions in one retention time.
const SAMPLES: u32 = 10;

pub(super) async fn run(node: &Node, term: Term) -> Infallible {
    let Some(retention) = node.config.retention else {
        return std::future::pending().await;
    };
    let mut revisions = VecDeque::new();
    loop {
        revisions.push_back(node.state.read().head.revision);
        node.runtime.sleep(retention / SAMPLES).await;
        if revisions.len() < SAMPLES as usize {
            continue;
        }
        let compacted = node.state.read().head.compacted;
        let Some(revision) = revisions.pop_front().filter(|old| *old > compacted) else {
            continue;
        };
        let kind = Some(Kind::Compact(CompactionRequest {
            revision: revision.0,
            physical: false,
        }));
        let identity = Some(Identity::of_front());
        // The next sample makes up for a failure.
        if let Some(Body::Failure(failure)) =
            execute_forwarded(node, term, Command { kind, identity })
                .await
                .body
        {
            tracing::warn!(reason = failure.message, "cannot compact old history");
        }
    }
}
