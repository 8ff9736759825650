//! The peer's part of [`crate::raftstore::consistency_check`]: proposes checks and exchanges
//! digests.
//!
//! A leader runs one check at a time, and each replica keeps only its latest snapshot. A check is
//! cancelled if its entry is rejected or its leader steps down; the caller may retry.

use super::peer_core::PeerCore;
use crate::config::Config;
use crate::raftstore::consistency_check::compare::{Comparison, DigestReply, Next};
use crate::raftstore::consistency_check::digest::{Digest, Scope};
use crate::raftstore::consistency_check::report::Report;
use crate::raftstore::consistency_check::{CheckSnapshot, DigestTask};
use crate::raftstore::message::Effects;
use crate::request::region_error;
use crate::request::responder::Responder;
use std::time::Duration;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::metapb;
use yadkv_proto::pdpb::PeerStats;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::check_message::What;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Check, CheckMessage, Digests, Envelope};

/// The time for which a replica keeps its snapshot for the second stage.
const HOLD_MAX: Duration = Duration::from_secs(120);

/// One replica's digests.
struct Answer {
    from: PeerId,
    /// True in the second stage, which lists single pairs.
    is_pairs: bool,
    reply: DigestReply,
}

#[derive(Default)]
pub(crate) struct Checks {
    running: Option<Box<Comparison>>,
    held: Option<(Moment, Box<CheckSnapshot>)>,
    /// The time of the next periodic check, once scheduled.
    due: Option<Moment>,
}

impl Checks {
    /// Returns whether the periodic check should start now, and schedules the next one.
    pub(super) fn take_due(&mut self, core: &PeerCore, now: Now, config: &Config) -> bool {
        // Stagger the first check by region.
        let first = now
            .moment
            .after(stagger(config.check_interval, core.id().0));
        let due = self.due.get_or_insert(first);
        if now.moment < *due {
            return false;
        }
        *due = now.moment.after(config.check_interval);
        core.is_leader() && self.running.is_none()
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn expire_snapshot(&mut self, now: Moment) {
        let is_expired = |(since, _): &mut (Moment, _)| now.since(*since) >= HOLD_MAX;
        self.held.take_if(is_expired);
    }

    /// Returns the time of this leader's next periodic check.
    pub(super) fn next_check(&self, core: &PeerCore) -> Option<Moment> {
        self.due.filter(|_| core.is_leader())
    }

    /// Reschedules the next check after the interval has changed.
    pub(crate) fn on_interval_changed(&mut self) {
        self.due = None;
    }

    /// Handles timeouts, and stops waiting for peers that are down.
    pub(super) fn advance(
        &mut self,
        core: &PeerCore,
        down: Vec<PeerStats>,
        now: Moment,
        effects: &mut Effects,
    ) {
        for stats in down {
            let peer = PeerId(stats.peer.unwrap_or_default().id);
            let reason = format!("unresponsive for {} s", stats.down_seconds);
            let running = self.running.as_deref_mut();
            let Some(running) = running.filter(|running| running.has_started()) else {
                return;
            };
            let is_pairs = running.lists_pairs();
            let next = running.on_reply(peer, is_pairs, Err(reason), now);
            self.continue_check(core, next, effects);
        }
        if let Some(running) = &mut self.running {
            let next = running.advance(now);
            self.continue_check(core, next, effects);
        }
    }

    pub(super) fn propose(&mut self, core: &mut PeerCore, caller: Option<Responder>, now: Now) {
        let own = PeerId(core.view.peer().id);
        match core.propose_command(Operation::Check(Check { asked_by: own.0 }), now) {
            Ok(proposal) => {
                let comparison = Comparison::new(proposal.index, own, caller, now.moment);
                self.running = Some(Box::new(comparison));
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
    pub(super) fn on_applied(
        &mut self,
        core: &mut PeerCore,
        snapshot: Option<Box<CheckSnapshot>>,
        now: Moment,
        effects: &mut Effects,
    ) {
        if let Some(snapshot) = snapshot {
            let running = self.running.as_deref_mut();
            if let Some(running) = running.filter(|running| running.index() == snapshot.index) {
                running.start(snapshot.region.clone(), now);
                core.node.announce_commit();
            }
            effects.digests.push(DigestTask {
                snapshot: CheckSnapshot::clone(&snapshot),
                scope: None,
            });
            self.held = Some((now, snapshot));
        }
        let applied = core.applied.index;
        let is_rejected =
            |running: &mut Box<Comparison>| running.index() <= applied && !running.has_started();
        if let Some(caller) = self
            .running
            .take_if(is_rejected)
            .and_then(|running| running.abandon())
        {
            caller.reject(region_error::epoch_not_match(core.view.current_regions()));
        }
    }

    /// Delivers the local digests to the comparing peer.
    pub(crate) fn on_digested(
        &mut self,
        core: &PeerCore,
        task: &DigestTask,
        reply: DigestReply,
        now: Moment,
        effects: &mut Effects,
    ) {
        let asked_by = task.snapshot.asked_by;
        let own = core.view.peer().id;
        let is_pairs = task.scope.is_some();
        if asked_by.0 == own {
            let from = PeerId(own);
            return self.on_digest_reply(
                core,
                task.snapshot.index,
                Answer {
                    from,
                    is_pairs,
                    reply,
                },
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
        send_check(core, asked_by, task.snapshot.index, what, effects);
    }

    /// Handles a digest request or reply from another peer.
    pub(crate) fn on_message(
        &mut self,
        core: &PeerCore,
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
                return self.list(core, from, index, Scope::from_message(scope), effects);
            }
            Some(What::Whole(digests)) => (false, list(digests)),
            Some(What::Pairs(digests)) => (true, list(digests)),
            Some(What::Failed(reason)) => {
                let running = self.running.as_deref();
                (running.is_some_and(Comparison::lists_pairs), Err(reason))
            }
            None => return,
        };
        self.on_digest_reply(
            core,
            index,
            Answer {
                from,
                is_pairs,
                reply,
            },
            now,
            effects,
        );
    }

    fn list(
        &mut self,
        core: &PeerCore,
        from: PeerId,
        index: Index,
        scope: Option<Scope>,
        effects: &mut Effects,
    ) {
        let held = self.held.as_ref();
        let held =
            held.filter(|(_, snapshot)| snapshot.index == index && snapshot.asked_by == from);
        match (held, scope) {
            (Some((_, snapshot)), Some(scope)) => effects.digests.push(DigestTask {
                snapshot: CheckSnapshot::clone(snapshot),
                scope: Some(scope),
            }),
            _ => {
                let reason = "the check's snapshot has been released".to_owned();
                send_check(core, from, index, What::Failed(reason), effects);
            }
        }
    }

    fn on_digest_reply(
        &mut self,
        core: &PeerCore,
        index: Index,
        answer: Answer,
        now: Moment,
        effects: &mut Effects,
    ) {
        let running = self.running.as_deref_mut();
        if let Some(running) = running.filter(|running| running.index() == index) {
            let next = running.on_reply(answer.from, answer.is_pairs, answer.reply, now);
            self.continue_check(core, next, effects);
        }
    }

    fn continue_check(&mut self, core: &PeerCore, next: Next, effects: &mut Effects) {
        match next {
            Next::Wait => {}
            Next::List(scope, peers) => self.ask_for_pairs(core, &scope, &peers, effects),
            Next::Done(report) => {
                if let Some(running) = self.running.take() {
                    running.respond(&report);
                }
                log_report(&report);
                effects.checks.push(report);
            }
        }
    }

    fn ask_for_pairs(
        &mut self,
        core: &PeerCore,
        scope: &Scope,
        peers: &[metapb::Peer],
        effects: &mut Effects,
    ) {
        let Some(index) = self.running.as_deref().map(Comparison::index) else {
            return;
        };
        let own = PeerId(core.view.peer().id);
        for peer in peers.iter().map(|peer| PeerId(peer.id)) {
            if peer == own {
                self.list(core, own, index, Some(scope.clone()), effects)
            } else {
                let what = What::List(scope.clone().into_message());
                send_check(core, peer, index, what, effects);
            }
        }
    }

    /// Cancels the running check when the peer steps down or stops.
    pub(super) fn abandon(&mut self, core: &PeerCore) {
        if let Some(caller) = self.running.take().and_then(|running| running.abandon()) {
            caller.reject(core.not_leader());
        }
    }
}

fn send_check(core: &PeerCore, to: PeerId, index: Index, what: What, effects: &mut Effects) {
    let region = core.view.region();
    let Some(to) = region.peers.iter().find(|peer| peer.id == to.0) else {
        return;
    };
    effects.send.push(Envelope {
        region_id: region.id,
        from: Some(*core.view.peer()),
        to: Some(*to),
        epoch: region.region_epoch,
        check: Some(Box::new(CheckMessage {
            index: index.0,
            what: Some(what),
        })),
        ..Envelope::default()
    });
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
