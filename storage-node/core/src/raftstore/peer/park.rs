//! Parks requests while a region has no leader or is merging. Most elections and merges end within
//! a client's timeout.
//!
//! Once a leader is known, a parked request is either served or rejected with a leader hint. A
//! request to a merge source is rejected after the merge, when the new route exists.
//! [`Config::parked_max`] and [`Config::park`] bound the number and the wait.

use super::Peer;
use crate::config::Config;
use crate::raftstore::task::{ReadTask, WriteTask};
use crate::request::responder::Responder;
use std::collections::VecDeque;
use yadkv_proto::errorpb;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

enum Request {
    Write(WriteTask),
    Read(ReadTask),
}

impl Request {
    fn arrived(&self) -> Moment {
        match self {
            Self::Write(task) => task.arrived,
            Self::Read(task) => task.arrived,
        }
    }

    fn reject(self, error: errorpb::Error) {
        match self {
            Self::Write(task) => task.responder.reject(error),
            Self::Read(task) => task.responder.reject(error),
        }
    }
}

/// Waiting requests, oldest first.
#[derive(Default)]
pub(super) struct Parked {
    requests: VecDeque<Request>,
}

impl Parked {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }
}

impl Peer {
    fn may_park(&self, error: &errorpb::Error, config: &Config) -> bool {
        let leaderless = error.not_leader.is_some() && self.node.leader().is_none();
        let is_merging = error.proposal_in_merging_mode.is_some();
        (leaderless || is_merging) && self.parked.requests.len() < config.parked_max
    }

    pub(super) fn reject_or_park_write(
        &mut self,
        task: WriteTask,
        error: errorpb::Error,
        config: &Config,
    ) {
        if self.may_park(&error, config) {
            self.parked.requests.push_back(Request::Write(task));
        } else {
            self.reject_or_delay(task.responder, error, config);
        }
    }

    pub(super) fn reject_or_park_read(
        &mut self,
        task: ReadTask,
        error: errorpb::Error,
        config: &Config,
    ) {
        if self.may_park(&error, config) {
            self.parked.requests.push_back(Request::Read(task));
        } else {
            self.reject_or_delay(task.responder, error, config);
        }
    }

    /// Rejects a request. After a split, the error is delayed until PD knows the new regions.
    fn reject_or_delay(&mut self, responder: Responder, error: errorpb::Error, config: &Config) {
        if let Some((responder, error)) = self.delay_rejection(responder, error, config) {
            responder.reject(error);
        }
    }

    /// Resubmits the parked requests once a leader is known.
    pub(super) fn unpark(&mut self, store: StoreId, config: &Config) {
        for request in std::mem::take(&mut self.parked.requests) {
            match request {
                Request::Write(task) => self.write(task, store, config),
                Request::Read(task) => self.read(task, store, config),
            }
        }
    }

    pub(super) fn reject_parked(&mut self, error: &errorpb::Error) {
        for request in std::mem::take(&mut self.parked.requests) {
            request.reject(error.clone());
        }
    }

    pub(super) fn expire_parked(&mut self, now: Moment, config: &Config) {
        let expired = |request: &Request| now.since(request.arrived()) >= config.park;
        while self.parked.requests.front().is_some_and(expired) {
            let error = self.merging_error().unwrap_or_else(|| self.not_leader());
            if let Some(request) = self.parked.requests.pop_front() {
                request.reject(error);
            }
        }
    }
}
