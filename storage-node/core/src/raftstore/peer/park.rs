//! Parks requests while a region has no leader or is merging. Most elections and merges end within
//! a client's timeout.
//!
//! Once a leader is known, a parked request is either served or rejected with a leader hint. A
//! request to a merge source is rejected after the merge, when the new route exists.
//! [`Config::parked_max`] and [`Config::park`] bound the number and the wait.

use super::peer_core::PeerCore;
use crate::config::Config;
use crate::raftstore::task::{ReadTask, WriteTask};
use std::collections::VecDeque;
use yadkv_proto::errorpb;
use yadkv_proto::time::Moment;

pub(super) enum ParkedRequest {
    Write(WriteTask),
    Read(ReadTask),
}

impl ParkedRequest {
    fn arrived(&self) -> Moment {
        match self {
            Self::Write(task) => task.arrived,
            Self::Read(task) => task.arrived,
        }
    }

    pub(super) fn reject(self, error: errorpb::Error) {
        match self {
            Self::Write(task) => task.responder.reject(error),
            Self::Read(task) => task.responder.reject(error),
        }
    }
}

/// Waiting requests, oldest first.
#[derive(Default)]
pub(super) struct Parked {
    requests: VecDeque<ParkedRequest>,
}

impl Parked {
    pub(super) fn push(&mut self, request: ParkedRequest) {
        self.requests.push_back(request);
    }

    pub(super) fn take_all(&mut self) -> VecDeque<ParkedRequest> {
        std::mem::take(&mut self.requests)
    }

    /// Removes the oldest request if it has waited for too long.
    pub(super) fn pop_expired(&mut self, now: Moment, config: &Config) -> Option<ParkedRequest> {
        self.requests
            .pop_front_if(|request| now.since(request.arrived()) >= config.park)
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn accepts(&self, core: &PeerCore, error: &errorpb::Error, config: &Config) -> bool {
        let leaderless = error.not_leader.is_some() && core.node.leader().is_none();
        let is_merging = error.proposal_in_merging_mode.is_some();
        (leaderless || is_merging) && self.requests.len() < config.parked_max
    }

    pub(super) fn reject_all(&mut self, error: &errorpb::Error) {
        for request in self.take_all() {
            request.reject(error.clone());
        }
    }
}
