//! The life of a front.

use super::large_revisions::LargeRevisions;
use super::page_counts::PageCounts;
use crate::auth::token;
use crate::config::Config;
use crate::error::Fatal;
use crate::ids::{Position, Term};
use crate::node::{self, Node, Peers, Requester};
use crate::proto::frontpb::{ForwardRequest, ForwardResponse, Identity};
use crate::tasks::until;
use futures::future::join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_client::runtime::Runtime;
use yadkv_fair::Outbox;

/// A server of etcd's API on one keyspace. It is cheap to clone.
///
/// Its calls make progress only while [`Front::run`] is polled.
#[derive(Clone)]
pub struct Front {
    pub(super) node: Arc<Node>,
    pub(super) page_counts: Arc<Mutex<PageCounts>>,
    pub(super) large_revisions: Arc<LargeRevisions>,
    /// The caller, who is anonymous unless [`Front::called_with`] has made this handle.
    pub(super) identity: Arc<Identity>,
    pub(super) requester: Requester,
}

impl Front {
    /// Loads the log of the client's keyspace, which is created if the keyspace is empty. It waits for as long as the
    /// cluster is unavailable.
    pub async fn open(
        config: Config,
        client: Client,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, Fatal> {
        Ok(Self {
            node: Arc::new(node::open(config, client, runtime).await?),
            page_counts: Arc::default(),
            identity: Arc::default(),
            requester: Requester::default(),
            large_revisions: Arc::default(),
        })
    }

    pub fn config(&self) -> &Config {
        &self.node.config
    }

    /// Returns the caller's connection.
    pub fn client(&self) -> &yadkv_fair::Client {
        &self.requester.client
    }

    /// Opens a connection's share of the memory for responses. The connection is closed if it holds on to that.
    pub fn outbox(&self, client: &yadkv_fair::Client) -> Arc<Outbox> {
        self.node.unsent.open(client)
    }

    /// Follows or leads the log, until the front must stop serving.
    pub async fn run(&self, peers: &dyn Peers) -> Fatal {
        node::run(&self.node, peers).await
    }

    /// Lets another front take over at once, if this one leads. It keeps serving as a follower.
    pub async fn resign(&self) {
        node::resign(&self.node).await;
    }

    /// Executes the commands of a follower, and passes on the batches that it asks for.
    pub async fn forwarded(&self, request: ForwardRequest) -> ForwardResponse {
        let term = Term(request.term);
        // The commands name their callers, and the rows have every key. A front of another log gets the same response.
        if !token::is_proof(&self.node.state.read().head.secret, term, &request.proof) {
            return ForwardResponse {
                replies: vec![node::not_leader(); request.commands.len()],
                rows: Vec::new(),
            };
        }
        let commands = request.commands.into_iter();
        let replies = commands.map(|command| node::execute_forwarded(&self.node, term, command));
        let replies = join_all(replies).await;
        let rows = match request.rows_after {
            Some(head) => node::rows_after(&self.node, term, Position(head)).await,
            None => Vec::new(),
        };
        ForwardResponse { replies, rows }
    }

    /// Returns whether the log has grown lately, as it does at least twice a second under a leader.
    pub fn has_leader(&self) -> bool {
        self.node.has_leader()
    }

    /// Waits until a front leads.
    pub async fn leader_found(&self) {
        until(&self.node.applied, || self.has_leader().then_some(())).await;
    }

    /// Waits until there is no leader.
    pub async fn leader_lost(&self) {
        let node = &self.node;
        until(&node.flags_changed, || {
            let has_lost_leader = node.flags.lock().has_lost_leader;
            (has_lost_leader && !node.has_leader()).then_some(())
        })
        .await;
    }
}
