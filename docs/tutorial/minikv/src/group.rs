//! A client that finds a group's leader, and retries through crashes and elections.
// FILE OF STEP 3

use crate::api::{Error, Reply, Request};
use crate::message::NodeId;
use crate::transport::{GROUP_SIZE, Transport};
use std::collections::BTreeMap;

/// After this many attempts, a request fails as unavailable.
pub const MAX_ATTEMPTS: usize = 150;

pub struct GroupClient<T> {
    pub transport: T,
    /// For each group, the node to ask first.
    leaders: BTreeMap<String, NodeId>,
}

impl<T: Transport> GroupClient<T> {
    pub fn new(transport: T) -> Self {
        Self {
            transport,
            leaders: BTreeMap::new(),
        }
    }

    /// Sends a request to the nodes of a group in turn, until the leader answers it.
    pub async fn call(&mut self, group: &str, request: Request) -> Result<Reply, Error> {
        // TASK 3.4: find the leader and retry
        let node = self.leaders.entry(group.to_owned()).or_insert(1);
        for _ in 0..MAX_ATTEMPTS {
            // Every attempt has the same write id, by which the store recognizes it.
            match self.transport.send(group, *node, request.clone()).await {
                Err(Error::NotLeader | Error::Unavailable(_)) => *node = *node % GROUP_SIZE + 1,
                result => return result,
            }
            // Without a pause, all attempts would be spent before an election ends.
            self.transport.pause().await;
        }
        Err(Error::Unavailable(
            "no leader answered; are two nodes running?".into(),
        ))
        // END TASK
    }
}
