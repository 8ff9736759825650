//! Linearizable reads through the leader lease, with ReadIndex as the fallback.
//!
//! The leader computes a response from applied state and holds it. The next round brings a later
//! clock reading, and the response is sent if the lease covers that reading. Checking the lease
//! first would be unsafe, because a pause between the check and the read could outlast the lease.
//!
//! Without a lease, the read is executed again after a ReadIndex round trip. At most [`PARKED_MAX`]
//! reads wait for one, each for at most 1.5 s. See also "Safety hazards" in the manual.

use super::Replica;
use super::write::Callback;
use crate::config::{HOLD_MAX, PARKED_MAX};
use crate::error::RequestError;
use std::collections::BTreeMap;
use yadkv_consensus::{ReadReady, ReadToken};
use yadkv_proto::id::Index;
use yadkv_proto::time::{Moment, Now};

/// A read-only request.
pub(crate) trait Read: Callback {
    type Output;

    fn respond(self, output: Self::Output);
}

/// The reads that wait for confirmation that this member still leads.
pub(crate) struct ReadQueue<R: Read> {
    /// Executed reads, which wait for the lease check of the next round.
    held: Vec<(R, R::Output)>,
    /// Reads that wait for a ReadIndex result, with their deadline.
    unconfirmed: BTreeMap<ReadToken, (Vec<R>, Moment)>,
    /// Reads that wait until their read index is applied.
    confirmed: Vec<(Index, Vec<R>)>,
    /// The number of reads in `unconfirmed` and `confirmed`.
    waiting: usize,
}

impl<R: Read> ReadQueue<R> {
    pub(crate) fn new() -> Self {
        Self {
            held: Vec::new(),
            unconfirmed: BTreeMap::new(),
            confirmed: Vec::new(),
            waiting: 0,
        }
    }

    pub(crate) fn hold(&mut self, read: R, output: R::Output) {
        self.held.push((read, output));
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    // ANCHOR: release
    /// Sends the held responses if the lease covers `now`, and otherwise falls back to ReadIndex.
    pub(crate) fn release(&mut self, replica: &mut Replica, now: Now) {
        let held = std::mem::take(&mut self.held);
        if replica.lease_covers(now.moment) {
            for (read, output) in held {
                read.respond(output);
            }
        } else {
            // Another leader may exist, so the responses could be stale and are discarded.
            let reads = held.into_iter().map(|(read, _)| read).collect();
            self.start_read_index(replica, reads, now);
        }
    }
    // ANCHOR_END: release

    fn start_read_index(&mut self, replica: &mut Replica, reads: Vec<R>, now: Now) {
        if reads.is_empty() {
            return;
        }
        let full = self.waiting + reads.len() > PARKED_MAX;
        match replica.read_index(now) {
            Ok(token) if !full => {
                self.waiting += reads.len();
                let deadline = now.moment.after(HOLD_MAX);
                self.unconfirmed.insert(token, (reads, deadline));
            }
            _ => fail(
                reads,
                "the leader has no lease and cannot start a ReadIndex",
            ),
        }
    }

    /// Handles ReadIndex results. Returns the reads that can now be executed and answered.
    pub(crate) fn advance(
        &mut self,
        ready: Vec<ReadReady>,
        lost: &[ReadToken],
        applied: Index,
    ) -> Vec<R> {
        for token in lost {
            fail(self.take_unconfirmed(*token), "leadership was lost");
        }
        for result in ready {
            let reads = self.take_unconfirmed(result.token);
            if !reads.is_empty() {
                self.waiting += reads.len();
                self.confirmed.push((result.index, reads));
            }
        }
        // A quorum has confirmed the leadership, but the state lacks acknowledged writes until the read index is
        // applied.
        let due = self
            .confirmed
            .extract_if(.., |(index, _)| *index <= applied);
        let due: Vec<_> = due.flat_map(|(_, reads)| reads).collect();
        self.waiting -= due.len();
        due
    }

    fn take_unconfirmed(&mut self, token: ReadToken) -> Vec<R> {
        let (reads, _) = self.unconfirmed.remove(&token).unwrap_or_default();
        self.waiting -= reads.len();
        reads
    }

    pub(crate) fn expire(&mut self, now: Now) {
        let overdue: Vec<_> = (self.unconfirmed.iter())
            .filter(|(_, (_, deadline))| now.moment >= *deadline)
            .map(|(token, _)| *token)
            .collect();
        for token in overdue {
            let reads = self.take_unconfirmed(token);
            fail(reads, "timed out confirming leadership with a quorum");
        }
    }

    /// Fails the reads that wait for the lease check.
    pub(crate) fn reject_held(&mut self, error: &RequestError) {
        for (read, _) in self.held.drain(..) {
            read.reject(error.clone());
        }
    }

    /// Fails all remaining reads after leadership is lost.
    pub(crate) fn reject_all(mut self, error: &RequestError) {
        self.reject_held(error);
        let unconfirmed = self.unconfirmed.into_values().flat_map(|(reads, _)| reads);
        let confirmed = self.confirmed.into_iter().flat_map(|(_, reads)| reads);
        for read in unconfirmed.chain(confirmed) {
            read.reject(error.clone());
        }
    }
}

fn fail(reads: Vec<impl Callback>, reason: &'static str) {
    for read in reads {
        read.reject(RequestError::Unavailable(reason));
    }
}
