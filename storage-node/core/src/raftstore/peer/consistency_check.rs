//! The peer's part of [`crate::raftstore::consistency_check`]: proposes checks and exchanges
//! digests.
//!
//! A leader runs one check at a time, and each replica keeps only its latest snapshot. A check is
//! cancelled if its entry is rejected or its leader steps down; the caller may retry.

use super::Peer;
use crate::config::Config;
use crate::raftstore::consistency_check::compare::{Comparison, DigestReply, Next};
use crate::raftstore::consistency_check::digest::{Digest, Scope};
use crate::raftstore::consistency_check::report::Report;
use crate::raftstore::consistency_check::{CheckSnapshot, DigestTask};
use crate::raftstore::message::Effects;
use crate::raftstore::task::CheckTask;
use crate::request::region_error;
use crate::request::responder::Responder;
use prost::Message;
use std::time::Duration;
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::check_message::What;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Check, CheckMessage, Command, Digests, Envelope};

/// The time for which a replica keeps its snapshot for the second stage.
const HOLD_MAX: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct Checks {
    running: Option<Box<Comparison>>,
    held: Option<(Moment, Box<CheckSnapshot>)>,
    /// The time of the next periodic check, once scheduled.
    due: Option<Moment>,
}

impl Peer {
    /// Starts a check on request.
    pub fn check_replicas(&mut self, task: CheckTask, store: StoreId, now: Now) {
        match self.check_context(&task.context, store) {
            Ok(()) => self.propose_check(Some(task.responder), now),
            Err(error) => task.responder.reject(error),
        }
    }

    /// Advances the running check and starts the periodic one when it is due.
    pub(super) fn check_if_due(&mut self, now: Now, config: &Config, effects: &mut Effects) {
        self.expire_check_snapshot(now.moment);
        self.advance_check(now.moment, effects);
        // Stagger the first check by region.
        let first = now
            .moment
            .after(stagger(config.check_interval, self.id().0));
        let due = self.checks.due.get_or_insert(first);
        if *due <= now.moment {
            *due = now.moment.after(config.check_interval);
            if self.is_leader() && self.checks.running.is_none() {
                self.propose_check(None, now);
            }
        }
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.checks.running.is_some()
    }

    pub(super) fn expire_check_snapshot(&mut self, now: Moment) {
        let is_expired = |(since, _): &mut (Moment, _)| now.since(*since) >= HOLD_MAX;
        self.checks.held.take_if(is_expired);
    }

    /// Returns the time of this leader's next periodic check.
    pub(super) fn next_check(&self) -> Option<Moment> {
        self.checks.due.filter(|_| self.is_leader())
    }

    /// Reschedules the next check after the interval has changed.
    pub fn check_interval_changed(&mut self) {
        self.checks.due = None;
    }

    /// Handles timeouts, and stops waiting for peers that are down.
    fn advance_check(&mut self, now: Moment, effects: &mut Effects) {
        let down = match self.checks.running {
            Some(_) => self.down_peers(),
            None => return,
        };
        for stats in down {
            let peer = PeerId(stats.peer.unwrap_or_default().id);
            let reason = format!("unresponsive for {} s", stats.down_seconds);
            let running = self.checks.running.as_deref_mut();
            let Some(running) = running.filter(|running| running.has_started()) else {
                return;
            };
            let is_pairs = running.lists_pairs();
            let next = running.on_reply(peer, is_pairs, Err(reason), now);
            self.continue_check(next, effects);
        }
        if let Some(running) = &mut self.checks.running {
            let next = running.advance(now);
            self.continue_check(next, effects);
        }
    }

    fn propose_check(&mut self, caller: Option<Responder>, now: Now) {
        let busy = self.checks.running.is_some() || self.holds_writes();
        if busy {
            let error = region_error::busy("a consistency check, split or merge is in progress");
            return caller
                .into_iter()
                .for_each(|caller| caller.reject(error.clone()));
        }
        let own = PeerId(self.view.peer().id);
        let command = Command {
            version: self.view.version(),
            operation: Some(Operation::Check(Check { asked_by: own.0 })),
        };
        let entry = self.entry(vec![command], now);
        match self.node.propose(entry.encode_to_vec().into(), now.moment) {
            Ok(proposal) => {
                let comparison = Comparison::new(proposal.index, own, caller, now.moment);
                self.checks.running = Some(Box::new(comparison));
            }
            Err(error) => {
                let error = region_error::busy(&error.to_string());
                caller
                    .into_iter()
                    .for_each(|caller| caller.reject(error.clone()));
            }
        }
    }

    /// Starts hashing if apply took a snapshot, or cancels a check whose entry had no effect.
    pub(super) fn check_applied(
        &mut self,
        snapshot: Option<Box<CheckSnapshot>>,
        now: Moment,
        effects: &mut Effects,
    ) {
        if let Some(snapshot) = snapshot {
            let running = self.checks.running.as_deref_mut();
            if let Some(running) = running.filter(|running| running.index() == snapshot.index) {
                running.start(snapshot.region.clone(), now);
                self.node.announce_commit();
            }
            effects.digests.push(DigestTask {
                snapshot: CheckSnapshot::clone(&snapshot),
                scope: None,
            });
            self.checks.held = Some((now, snapshot));
        }
        let applied = self.applied.index;
        let is_rejected =
            |running: &mut Box<Comparison>| running.index() <= applied && !running.has_started();
        if let Some(caller) = self
            .checks
            .running
            .take_if(is_rejected)
            .and_then(|running| running.abandon())
        {
            caller.reject(region_error::epoch_not_match(self.view.current_regions()));
        }
    }

    /// Delivers the local digests to the comparing peer.
    pub fn on_digested(
        &mut self,
        task: &DigestTask,
        reply: DigestReply,
        now: Moment,
        effects: &mut Effects,
    ) {
        let asked_by = task.snapshot.asked_by;
        let own = self.view.peer().id;
        let is_pairs = task.scope.is_some();
        if asked_by.0 == own {
            let from = PeerId(own);
            return self.on_digest_reply(
                task.snapshot.index,
                (from, is_pairs, reply),
                now,
                effects,
            );
        }
        let what = match reply {
            Ok(parts) => {
                let parts = parts.into_iter().map(Digest::into_message).collect();
                if is_pairs {
                    What::Pairs(Digests { parts })
                } else {
                    What::Whole(Digests { parts })
                }
            }
            Err(reason) => What::Failed(reason),
        };
        self.send_check(asked_by, task.snapshot.index, what, effects);
    }

    /// Handles a digest request or reply from another peer.
    pub fn on_check_message(
        &mut self,
        from: PeerId,
        message: CheckMessage,
        now: Moment,
        effects: &mut Effects,
    ) {
        let index = Index(message.index);
        let list = |digests: Digests| {
            digests
                .parts
                .into_iter()
                .map(Digest::from_message)
                .collect()
        };
        let (is_pairs, reply) = match message.what {
            Some(What::List(scope)) => {
                return self.list(from, index, Scope::from_message(scope), effects);
            }
            Some(What::Whole(digests)) => (false, list(digests)),
            Some(What::Pairs(digests)) => (true, list(digests)),
            Some(What::Failed(reason)) => {
                let running = self.checks.running.as_deref();
                (running.is_some_and(Comparison::lists_pairs), Err(reason))
            }
            None => return,
        };
        self.on_digest_reply(index, (from, is_pairs, reply), now, effects);
    }

    fn list(&mut self, from: PeerId, index: Index, scope: Option<Scope>, effects: &mut Effects) {
        let held = self.checks.held.as_ref();
        let held =
            held.filter(|(_, snapshot)| snapshot.index == index && snapshot.asked_by == from);
        match (held, scope) {
            (Some((_, snapshot)), Some(scope)) => effects.digests.push(DigestTask {
                snapshot: CheckSnapshot::clone(snapshot),
                scope: Some(scope),
            }),
            _ => {
                let reason = "the check's snapshot has been released".to_owned();
                self.send_check(from, index, What::Failed(reason), effects);
            }
        }
    }

    fn on_digest_reply(
        &mut self,
        index: Index,
        (from, is_pairs, reply): (PeerId, bool, DigestReply),
        now: Moment,
        effects: &mut Effects,
    ) {
        let running = self.checks.running.as_deref_mut();
        if let Some(running) = running.filter(|running| running.index() == index) {
            let next = running.on_reply(from, is_pairs, reply, now);
            self.continue_check(next, effects);
        }
    }

    fn continue_check(&mut self, next: Next, effects: &mut Effects) {
        match next {
            Next::Wait => {}
            Next::List(scope, peers) => self.ask_for_pairs(&scope, &peers, effects),
            Next::Done(report) => {
                if let Some(running) = self.checks.running.take() {
                    running.respond(&report);
                }
                log_report(&report);
                effects.checks.push(report);
            }
        }
    }

    fn ask_for_pairs(&mut self, scope: &Scope, peers: &[metapb::Peer], effects: &mut Effects) {
        let Some(index) = self.checks.running.as_deref().map(Comparison::index) else {
            return;
        };
        let own = PeerId(self.view.peer().id);
        for peer in peers.iter().map(|peer| PeerId(peer.id)) {
            if peer == own {
                self.list(own, index, Some(scope.clone()), effects)
            } else {
                let what = What::List(scope.clone().into_message());
                self.send_check(peer, index, what, effects);
            }
        }
    }

    fn send_check(&self, to: PeerId, index: Index, what: What, effects: &mut Effects) {
        let region = self.view.region();
        let Some(to) = region.peers.iter().find(|peer| peer.id == to.0) else {
            return;
        };
        effects.send.push(Envelope {
            region_id: region.id,
            from: Some(*self.view.peer()),
            to: Some(*to),
            epoch: region.region_epoch,
            check: Some(Box::new(CheckMessage {
                index: index.0,
                what: Some(what),
            })),
            ..Envelope::default()
        });
    }

    /// Cancels the running check when the peer steps down or stops.
    pub(super) fn abandon_check(&mut self) {
        if let Some(caller) = self
            .checks
            .running
            .take()
            .and_then(|running| running.abandon())
        {
            caller.reject(self.not_leader());
        }
    }
}

/// Returns a region's offset within the interval, by Fibonacci hashing.
fn stagger(interval: Duration, region: u64) -> Duration {
    let part = region.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 48;
    interval.mul_f64(part as f64 / 65536.0)
}

fn log_report(report: &Report) {
    let region = report.region.0;
    for (peer, reason) in &report.unresponsive {
        tracing::warn!(
            region,
            peer = peer.id,
            store = peer.store_id,
            reason,
            "a replica was not compared"
        );
    }
    if let Some(difference) = &report.difference {
        let stores = |peers: &Vec<metapb::Peer>| -> Vec<u64> {
            peers.iter().map(|peer| peer.store_id).collect()
        };
        let groups: Vec<_> = difference.groups.iter().map(stores).collect();
        tracing::error!(
            region,
            index = report.index.0,
            key = %difference.key.escape_ascii(),
            stores_that_agree = ?groups,
            "the replicas of a region differ: move the wrong ones to other stores"
        );
    }
}
