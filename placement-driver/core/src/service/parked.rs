//! Calls that wait for a leader, an id reservation or another change.
//!
//! They are dispatched again whenever something relevant may have changed. A call keeps its
//! original deadline, however often it is parked.

use super::call::Call;
use crate::config::PARKED_MAX;
use crate::error::RequestError;
use crate::replica::write::Callback;
use std::collections::VecDeque;
use yadkv_proto::time::{Moment, Now};

#[derive(Default)]
pub(crate) struct ParkedCalls {
    /// The calls with their deadlines, oldest first.
    calls: VecDeque<(Call, Moment)>,
    retry: bool,
    retry_in_round: bool,
}

impl ParkedCalls {
    /// Parks a call, or rejects it if the queue is full.
    pub(crate) fn park(&mut self, call: Call, deadline: Moment) {
        if self.calls.len() >= PARKED_MAX {
            return call.reject(RequestError::Unavailable(
                "too many requests are waiting; retry later",
            ));
        }
        self.calls.push_back((call, deadline));
    }

    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<(Call, Moment)> {
        self.calls.pop_front()
    }

    /// Requests a retry after the current input.
    pub(crate) fn wake(&mut self) {
        self.retry = true;
    }

    /// Requests a retry in the next round, so that thousands of heartbeats cause only one.
    pub(crate) fn wake_in_round(&mut self) {
        self.retry_in_round = true;
    }

    pub(crate) fn needs_round(&self) -> bool {
        self.retry_in_round
    }

    pub(crate) fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.retry)
    }

    pub(crate) fn take_round_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.retry_in_round)
    }

    /// Fails the calls whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Now, error: &RequestError) {
        let (overdue, waiting) = std::mem::take(&mut self.calls)
            .into_iter()
            .partition::<VecDeque<_>, _>(|(_, deadline)| now.moment >= *deadline);
        self.calls = waiting;
        for (call, _) in overdue {
            call.reject(error.clone());
        }
    }
}
