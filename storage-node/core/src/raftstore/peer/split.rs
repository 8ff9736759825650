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

use super::Peer;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::apply::SplitResult;
use crate::raftstore::message::{Effects, SplitReport};
use crate::raftstore::split::split_key;
use crate::raftstore::task::{AllocatedSplit, SplitIdRequest, SplitTask};
use crate::request::region_error;
use crate::request::responder::{Outcome, Responder};
use prost::Message;
use std::time::Duration;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, StoreId};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, Split, SplitPart};

/// The longest that responses wait for the report to PD. Some clients query PD immediately and
/// would get the old boundaries again.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
/// The time after which an automatic split may request ids again.
const ID_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct SplitState {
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
}

impl Peer {
    /// Validates a split request and asks PD for ids.
    pub fn request_split(&mut self, task: SplitTask, store: StoreId, effects: &mut Effects) {
        let SplitTask {
            context,
            keys,
            responder,
        } = task;
        if let Err(error) = self.check_context(&context, store) {
            return responder.reject(error);
        }
        if let Err(invalid) = split_key::check(self.view.range(), &keys) {
            return responder.invalid(invalid.to_string());
        }
        effects.ids.push(SplitIdRequest {
            region: self.view.region().clone(),
            keys,
            responder: Some(responder),
        });
    }

    /// Starts a split by size or load, unless one is in progress.
    pub(super) fn request_auto_split(
        &mut self,
        keys: Vec<bytes::Bytes>,
        now: Moment,
        effects: &mut Effects,
    ) {
        let requested = self.splitting.requested;
        let waits = requested.is_some_and(|requested| now.since(requested) < ID_TIMEOUT);
        if waits || !self.is_leader() || self.splitting.proposed.is_some() {
            return;
        }
        self.splitting.requested = Some(now);
        effects.ids.push(SplitIdRequest {
            region: self.view.region().clone(),
            keys,
            responder: None,
        });
    }

    /// Proposes a split whose ids have arrived.
    pub fn on_split_ids(&mut self, task: AllocatedSplit, now: Now, config: &Config) {
        self.splitting.requested = None;
        match self.propose_split(&task.region, task.parts, now, config) {
            Ok(index) => {
                let caller = task.responder;
                self.splitting.proposed = Some(Proposed { index, caller });
            }
            Err(error) => {
                tracing::debug!(
                    region = self.id().0,
                    reason = error.message,
                    "split rejected"
                );
                if let Some(caller) = task.responder {
                    caller.reject(error);
                }
            }
        }
    }

    fn propose_split(
        &mut self,
        requested: &Region,
        parts: Vec<SplitPart>,
        now: Now,
        config: &Config,
    ) -> Result<Index, errorpb::Error> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        let epoch = self.view.region().region_epoch.unwrap_or_default();
        if requested.region_epoch != Some(epoch) {
            return Err(region_error::epoch_not_match(self.view.current_regions()));
        }
        if self.splitting.proposed.is_some() || self.merge.holds_writes() {
            return Err(region_error::busy("another split or merge is in progress"));
        }
        // Queued writes were validated under this epoch, so they go first.
        self.propose_queued(now, config);
        let command = Command {
            version: epoch.version,
            operation: Some(Operation::Split(Split {
                conf_ver: epoch.conf_ver,
                parts,
            })),
        };
        let entry = self.entry(vec![command], now);
        let proposed = self.node.propose(entry.encode_to_vec().into(), now.moment);
        let proposal = proposed.map_err(|error| {
            region_error::busy(&format!("the split cannot be proposed: {error}"))
        })?;
        Ok(proposal.index)
    }

    /// Returns whether queued writes must wait for a split or merge.
    pub(super) fn holds_writes(&self) -> bool {
        let splits = self.splitting.proposed.is_some();
        (splits && !planted::is(Planted::EpochUncheckedAtApply)) || self.merge.holds_writes()
    }

    /// Returns whether this leader's split is committed but not applied, which forbids renewing the
    /// lease.
    ///
    /// An entry from an earlier term is applied before this leader publishes a lease.
    pub(super) fn has_unapplied_split(&self) -> bool {
        let committed = |split: &Proposed| {
            split.index <= self.node.commit() && split.index > self.applied.index
        };
        !planted::is(Planted::LeaseRenewedDuringSplit)
            && self.splitting.proposed.as_ref().is_some_and(committed)
    }

    /// Fails a proposal that apply has passed without splitting.
    pub(super) fn clear_applied_split(&mut self) {
        let applied = self.applied.index;
        let finished = |split: &mut Proposed| split.index <= applied;
        if let Some(rejected) = self.splitting.proposed.take_if(finished)
            && let Some(caller) = rejected.caller
        {
            caller.reject(region_error::epoch_not_match(self.view.current_regions()));
        }
    }

    pub(super) fn on_split_applied(
        &mut self,
        done: SplitResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        tracing::info!(
            region = self.id().0,
            parts = done.children.len(),
            leader = self.is_leader(),
            "region split"
        );
        let regions = done.regions();
        let next = self
            .view
            .with_range(done.region.clone(), done.children.clone());
        self.view.retire(regions.clone());
        self.size = self
            .size
            .after_split(self.view.range(), regions.len() as u64);
        self.replace_view(next);
        let campaign = self.is_leader();
        let index = done.index;
        effects
            .split_peers
            .extend(done.created(campaign, self.size.clone()));
        self.splitting.unreported = !campaign;
        let own = |split: &mut Proposed| split.index == index;
        let caller = self.splitting.proposed.take_if(own);
        let caller = caller.and_then(|split| split.caller);
        // A leader reports it, and so does one that was deposed since the commit if its caller
        // still waits.
        if campaign {
            // The new peers can vote only after the followers have applied the split.
            self.node.announce_commit();
            effects.stats.splits += 1;
        } else if caller.is_none() {
            return;
        }
        let error = region_error::epoch_not_match(regions.clone());
        let queued = self.take_queued().into_iter();
        let rejected = queued.map(|responder| (responder, error.clone()));
        let report = self.split_report(regions.clone());
        self.splitting.reports.push(PendingReport {
            version: report.version,
            since: now,
            caller: caller.map(|caller| (caller, regions)),
            rejected: rejected.collect(),
        });
        effects.split_reports.push(report);
        self.heartbeat_pd(effects);
    }

    fn split_report(&self, regions: Vec<Region>) -> SplitReport {
        SplitReport {
            region: self.id(),
            version: self.view.region().region_epoch.unwrap_or_default().version,
            regions,
        }
    }

    /// Holds an `EpochNotMatch` until PD knows the last split. Returns the error if it need not
    /// wait.
    pub(super) fn delay_rejection(
        &mut self,
        responder: Responder,
        error: errorpb::Error,
        config: &Config,
    ) -> Option<(Responder, errorpb::Error)> {
        let reports = &mut self.splitting.reports;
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
    pub fn on_split_reported(&mut self, version: u64) {
        self.splitting.respond(|report| report.version == version);
    }

    pub(super) fn expire_split_reports(&mut self, now: Moment) {
        self.splitting
            .respond(|report| now.since(report.since) >= REPORT_TIMEOUT);
    }

    /// On becoming the leader, reports a split that was applied as a follower. The previous leader
    /// may have failed before reporting it.
    pub(super) fn report_missed_split(&mut self, effects: &mut Effects) {
        if std::mem::take(&mut self.splitting.unreported) {
            let report = self.split_report(self.view.current_regions());
            effects.split_reports.push(report);
        }
    }

    /// Returns whether a split is in any stage, including sampling.
    pub(super) fn is_splitting(&self) -> bool {
        let splitting = &self.splitting;
        splitting.requested.is_some()
            || splitting.proposed.is_some()
            || !splitting.reports.is_empty()
            || self.load.is_sampling()
    }

    /// Handles stepping down. Committed splits and reports are still awaited.
    pub(super) fn abandon_split(&mut self) {
        // A committed index that is not yet durable here may hold the next leader's entry instead.
        let is_unsure = |split: &Proposed| split.index > self.node.durable_commit();
        if self.splitting.proposed.as_ref().is_some_and(is_unsure) {
            self.splitting.give_up();
        }
        self.splitting.requested = None;
    }

    /// Responds to all waiting callers when the peer stops.
    pub(super) fn end_splits(&mut self) {
        self.splitting.give_up();
        self.splitting.respond(|_| true);
    }
}
