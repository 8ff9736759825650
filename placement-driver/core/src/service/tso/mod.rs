//! The TSO service, which handles `Tso` and `GetMinTS`.
//!
//! Requests are served in arrival order, so the timestamps on a stream increase. A request gets a
//! block from the [`Oracle`] while the leader has a lease, and the response is held until the lease
//! also covers a later clock reading. At the timestamp bound, the whole queue waits until a higher
//! bound is applied.
//!
//! At most [`PARKED_MAX`] requests wait, each for at most 1.5 s and for 1 to 2^18 timestamps. See
//! `proto/README.md`.

pub mod oracle;

use super::call::{Call, ReadResponse};
use super::completion::Completion;
use super::context::Context;
use super::query::header;
use super::tso::oracle::{Allocation, Block, LOGICAL_MAX, Oracle};
use crate::config::PARKED_MAX;
use crate::error::RequestError;
use crate::replica::Replica;
use crate::replica::read::Read;
use crate::replica::write::Callback;
use std::collections::VecDeque;
use std::time::Duration;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::{GetMinTsResponse, Timestamp, TsoResponse};
use yadkv_proto::placementpb::RaiseTsoBound;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::{Moment, Now};

/// The time after the last request for which the bound is kept ahead. A longer one writes entries
/// in an idle cluster; a shorter one makes requests wait after a pause.
const KEEP_WARM: Duration = Duration::from_secs(10);

struct TimestampRequest {
    call: Call,
    count: u64,
    deadline: Moment,
}

pub(crate) struct TsoService {
    oracle: Oracle,
    /// The requests without timestamps, in arrival order and thus in deadline order.
    queue: VecDeque<TimestampRequest>,
    /// The responses that wait for the lease check of the next round.
    held: Vec<(TimestampRequest, ReadResponse)>,
    last_request: Moment,
}

impl TsoService {
    pub(crate) fn new(bound_ms: u64, now: Now) -> Self {
        Self {
            oracle: Oracle::new(bound_ms, now),
            queue: VecDeque::new(),
            held: Vec::new(),
            last_request: now.moment,
        }
    }

    pub(crate) fn enqueue(&mut self, ctx: &mut Context<'_>, call: Call, deadline: Moment) {
        let count = match &call {
            Call::Pd(PdRequest::Tso(request), _) => u64::from(request.count),
            _ => 1,
        };
        if !(1..=LOGICAL_MAX).contains(&count) {
            let reason = format!("{count} timestamps requested: use 1 to {LOGICAL_MAX}");
            return call.reject(RequestError::Invalid(reason));
        }
        if self.queue.len() >= PARKED_MAX {
            return call.reject(RequestError::Unavailable(
                "too many requests are waiting for timestamps",
            ));
        }
        self.last_request = ctx.now.moment;
        self.queue.push_back(TimestampRequest {
            call,
            count,
            deadline,
        });
        self.raise_bound(ctx);
    }

    /// Allocates timestamps to as many requests as the bound and the clock allow.
    pub(crate) fn allocate(&mut self, ctx: &mut Context<'_>) {
        // Without a lease, a successor may already issue higher timestamps.
        if self.queue.is_empty() || !ctx.replica.lease_covers(ctx.now.moment) {
            return;
        }
        // These requests have arrived before a pause, in which this PD may have been replaced.
        if !ctx.replica.is_confirmed() {
            return;
        }
        let cluster_id = ctx.cluster_id();
        while let Some(request) = self.queue.pop_front() {
            match self.oracle.allocate(request.count, ctx.now) {
                Allocation::Block(block) => {
                    let response = build_response(cluster_id, &request, block);
                    self.held.push((request, response));
                }
                Allocation::Wait => {
                    self.queue.push_front(request);
                    break;
                }
            }
        }
        self.raise_bound_if_blocked(ctx);
    }

    /// Sends the held responses if the lease covers `now`. Otherwise their timestamps are discarded
    /// and the requests return to the front of the queue.
    pub(crate) fn release(&mut self, replica: &Replica, now: Now) {
        let held = std::mem::take(&mut self.held);
        // The process may have paused since the allocation. A timestamp from before the pause could precede one
        // that a successor has issued.
        if replica.lease_covers(now.moment) {
            for (request, response) in held {
                request.call.respond(response);
            }
        } else {
            for (request, _) in held.into_iter().rev() {
                self.queue.push_front(request);
            }
        }
    }

    /// Keeps the bound ahead of the clock while timestamps are in demand.
    pub(crate) fn tick(&mut self, ctx: &mut Context<'_>) {
        if ctx.now.moment.since(self.last_request) < KEEP_WARM {
            self.raise_bound(ctx);
        }
    }

    /// Proposes a higher timestamp bound if one is due.
    pub(crate) fn raise_bound(&mut self, ctx: &mut Context<'_>) {
        if let Some(bound_ms) = self.oracle.next_bound(ctx.now) {
            let raise = Operation::RaiseTsoBound(RaiseTsoBound { bound_ms });
            ctx.propose(raise, Completion::TsoBound);
        }
    }

    fn raise_bound_if_blocked(&mut self, ctx: &mut Context<'_>) {
        if !self.queue.is_empty() {
            self.raise_bound(ctx);
        }
    }

    pub(crate) fn on_bound_applied(&mut self, ctx: &mut Context<'_>) {
        self.oracle.on_bound_applied(ctx.cluster.tso_bound_ms());
        self.raise_bound_if_blocked(ctx);
    }

    pub(crate) fn on_bound_dropped(&mut self) {
        self.oracle.on_bound_dropped();
    }

    /// Returns the physical time below which no leader will issue a timestamp.
    pub(crate) fn current_ms(&mut self, now: Now) -> u64 {
        self.oracle.current_ms(now)
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn expire(&mut self, now: Now) {
        let is_overdue = |request: &TimestampRequest| now.moment >= request.deadline;
        while self.queue.front().is_some_and(is_overdue)
            && let Some(request) = self.queue.pop_front()
        {
            let reason = "timed out waiting for a lease or a higher timestamp bound";
            request.call.reject(RequestError::Unavailable(reason));
        }
    }

    pub(crate) fn reject_all(self, error: &RequestError) {
        let held = self.held.into_iter().map(|(request, _)| request);
        for request in held.chain(self.queue) {
            request.call.reject(error.clone());
        }
    }
}

fn build_response(cluster_id: u64, request: &TimestampRequest, block: Block) -> ReadResponse {
    let header = header(cluster_id);
    let timestamp = Some(Timestamp {
        physical: block.physical as i64,
        logical: block.logical as i64,
        suffix_bits: 0,
    });
    ReadResponse::Pd(Box::new(match &request.call {
        Call::Pd(PdRequest::GetMinTs(_), _) => {
            PdResponse::GetMinTs(GetMinTsResponse { header, timestamp })
        }
        _ => PdResponse::Tso(TsoResponse {
            header,
            count: request.count as u32,
            timestamp,
        }),
    }))
}
