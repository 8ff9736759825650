//! Region split on the peer. One split runs at a time.
//!
//! 1. The leader gets ids from PD and proposes the split with the current epoch. Further writes
//!    stay queued.
//! 2. From commit until apply, it does not renew its lease: other stores may apply the split first,
//!    and elect leaders for the new regions once the old lease expires (Raft thesis, section
//!    6.4.1).
//! 3. On apply, the peer replaces its view and starts the new peers. On the leader's store, they
//!    campaign immediately.
//! 4. The leader reports the split to PD. It then responds to the caller and rejects the queued
//!    writes.
//!
//! A split whose epoch has changed is rejected as a whole. The caller gets an unknown outcome only
//! if leadership is lost before the entry is committed and locally durable, or if the peer stops
//! before applying it.

use super::peer_core::PeerCore;
use super::propose::Writes;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::{Effects, SplitReport};
use crate::raftstore::task::SplitIdRequest;
use crate::request::region_error;
use crate::request::responder::{Outcome, Responder};
use std::time::Duration;
use yadkv_proto::errorpb;
use yadkv_proto::id::Index;
use yadkv_proto::metapb::Region;
use yadkv_proto::time::Moment;

/// The longest that responses wait for the report to PD. Some clients query PD immediately and
/// would get the old boundaries again.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
/// The time after which an automatic split may request ids again.
const ID_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct SplitState {
    /// The time at which an automatic split requested ids.
    requested: Option<Moment>,
    proposed: Option<Proposed>,
    /// Reports in flight, oldest first. None is older than [`REPORT_TIMEOUT`] plus a tick.
    reports: Vec<PendingReport>,
    /// True if the last split was applied as a follower, so PD may not know of it.
    unreported: bool,
}

/// A split that was proposed and is not applied.
struct Proposed {
    index: Index,
    caller: Option<Responder>,
}

/// A split report in flight, with the responses that wait for it.
struct PendingReport {
    /// The epoch version after the split. It identifies the report, because reports can be
    /// reordered and each has only its own new regions.
    version: u64,
    since: Moment,
    caller: Option<(Responder, Vec<Region>)>,
    /// Requests that carried the old epoch.
    rejected: Vec<(Responder, errorpb::Error)>,
}

impl PendingReport {
    fn respond(self) {
        if let Some((caller, regions)) = self.caller {
            caller.done(Outcome::Split(regions));
        }
        for (responder, error) in self.rejected {
            responder.reject(error);
        }
    }
}

impl SplitState {
    pub(super) fn is_proposed(&self) -> bool {
        self.proposed.is_some()
    }

    /// Sends the responses of the matching reports.
    fn respond(&mut self, is_finished: impl Fn(&PendingReport) -> bool) {
        let finished = self.reports.extract_if(.., |report| is_finished(report));
        finished.for_each(PendingReport::respond);
    }

    /// Reports an unknown outcome for the pending proposal.
    fn give_up(&mut self) {
        if let Some(caller) = self.proposed.take().and_then(|split| split.caller) {
            caller.reject(region_error::outcome_unknown());
        }
    }

    /// Starts a split by size or load, unless one is in progress.
    pub(super) fn request_auto_split(
        &mut self,
        core: &PeerCore,
        keys: Vec<bytes::Bytes>,
        now: Moment,
        effects: &mut Effects,
    ) {
        let requested = self.requested;
        let waits = requested.is_some_and(|requested| now.since(requested) < ID_TIMEOUT);
        if waits || !core.is_leader() || self.proposed.is_some() {
            return;
        }
        self.requested = Some(now);
        effects.ids.push(SplitIdRequest {
            region: core.view.region().clone(),
            keys,
            responder: None,
        });
    }

    /// Records the index of a proposed split, or rejects its caller.
    pub(super) fn on_proposed(
        &mut self,
        core: &PeerCore,
        proposed: Result<Index, errorpb::Error>,
        caller: Option<Responder>,
    ) {
        self.requested = None;
        match proposed {
            Ok(index) => {
                self.proposed = Some(Proposed { index, caller });
            }
            Err(error) => {
                tracing::debug!(
                    region = core.id().0,
                    reason = error.message,
                    "split rejected"
                );
                if let Some(caller) = caller {
                    caller.reject(error);
                }
            }
        }
    }

    /// Returns whether this leader's split is committed but not applied, which forbids renewing the
    /// lease.
    ///
    /// An entry from an earlier term is applied before this leader publishes a lease.
    pub(super) fn is_committed(&self, core: &PeerCore) -> bool {
        let committed = |split: &Proposed| {
            split.index <= core.node.commit() && split.index > core.applied.index
        };
        !planted::is(Planted::LeaseRenewedDuringSplit)
            && self.proposed.as_ref().is_some_and(committed)
    }

    /// Fails a proposal that apply has passed without splitting.
    pub(super) fn clear_applied(&mut self, core: &PeerCore) {
        let applied = core.applied.index;
        let finished = |split: &mut Proposed| split.index <= applied;
        if let Some(rejected) = self.proposed.take_if(finished)
            && let Some(caller) = rejected.caller
        {
            caller.reject(region_error::epoch_not_match(core.view.current_regions()));
        }
    }

    /// Reports an applied split to PD, and holds back the responses that depend on it.
    pub(super) fn on_applied(
        &mut self,
        core: &mut PeerCore,
        writes: &mut Writes,
        index: Index,
        regions: Vec<Region>,
        now: Moment,
        effects: &mut Effects,
    ) {
        self.unreported = !core.is_leader();
        // The applied split may be an earlier leader's, whose result must not go to the caller of this peer's own.
        let own = |split: &mut Proposed| split.index == index;
        let caller = self.proposed.take_if(own);
        let caller = caller.and_then(|split| split.caller);
        // A leader reports it, and so does one that was deposed since the commit if its caller
        // still waits.
        if core.is_leader() {
            // The new peers can vote only after the followers have applied the split.
            core.node.announce_commit();
            effects.stats.splits += 1;
        } else if caller.is_none() {
            return;
        }
        let error = region_error::epoch_not_match(regions.clone());
        // The queued writes carry the old version, which apply would reject. They are not in the log, so a retry is
        // safe.
        let queued = writes.take_queued().into_iter();
        let rejected = queued.map(|responder| (responder, error.clone()));
        let report = split_report(core, regions.clone());
        self.reports.push(PendingReport {
            version: report.version,
            since: now,
            caller: caller.map(|caller| (caller, regions)),
            rejected: rejected.collect(),
        });
        effects.split_reports.push(report);
    }

    /// Holds an `EpochNotMatch` until PD knows the last split. Returns the error if it need not
    /// wait.
    pub(super) fn delay_rejection(
        &mut self,
        responder: Responder,
        error: errorpb::Error,
        config: &Config,
    ) -> Option<(Responder, errorpb::Error)> {
        let reports = &mut self.reports;
        let held: usize = reports.iter().map(|report| report.rejected.len()).sum();
        match reports.last_mut() {
            Some(last) if error.epoch_not_match.is_some() && held < config.parked_max => {
                last.rejected.push((responder, error));
                None
            }
            _ => Some((responder, error)),
        }
    }

    /// Handles the success or failure of the report for `version`.
    pub(crate) fn on_reported(&mut self, version: u64) {
        self.respond(|report| report.version == version);
    }

    pub(super) fn expire_reports(&mut self, now: Moment) {
        self.respond(|report| now.since(report.since) >= REPORT_TIMEOUT);
    }

    /// On becoming the leader, reports a split that was applied as a follower. The previous leader
    /// may have failed before reporting it.
    pub(super) fn report_missed_split(&mut self, core: &PeerCore, effects: &mut Effects) {
        if std::mem::take(&mut self.unreported) {
            let report = split_report(core, core.view.current_regions());
            effects.split_reports.push(report);
        }
    }

    /// Returns whether a split is in any stage.
    pub(super) fn is_in_progress(&self) -> bool {
        self.requested.is_some() || self.proposed.is_some() || !self.reports.is_empty()
    }

    /// Handles stepping down. Committed splits and reports are still awaited.
    pub(super) fn abandon(&mut self, core: &PeerCore) {
        // A committed index that is not yet durable here may hold the next leader's entry instead.
        let is_unsure = |split: &Proposed| split.index > core.node.durable_commit();
        if self.proposed.as_ref().is_some_and(is_unsure) {
            self.give_up();
        }
        self.requested = None;
    }

    /// Responds to all waiting callers when the peer stops.
    pub(super) fn end(&mut self) {
        self.give_up();
        self.respond(|_| true);
    }
}

fn split_report(core: &PeerCore, regions: Vec<Region>) -> SplitReport {
    SplitReport {
        region: core.id(),
        version: core.view.region().region_epoch.unwrap_or_default().version,
        regions,
    }
}
