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
use crate::apply::SplitDone;
use crate::config::Config;
use crate::layout::FORMAT;
use crate::message::{Effects, SplitReport};
use crate::planted::{self, Planted};
use crate::refusal;
use crate::request::{CutTask, IdRequest, SplitTask};
use crate::respond::{Outcome, Responder};
use crate::split::border;
use prost::Message;
use std::time::Duration;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, StoreId};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, RegionEntry, Split, SplitPart};

/// The longest that responses wait for the report to PD. Some clients query PD immediately and
/// would get the old boundaries again.
const ANNOUNCE_MAX: Duration = Duration::from_millis(200);
/// The time after which an automatic split may request ids again.
const ASK_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Splitting {
    /// The time at which an automatic split requested ids.
    asked: Option<Moment>,
    proposed: Option<Proposed>,
    /// Reports in flight, oldest first. None is older than [`REPORT_TIMEOUT`] plus a tick.
    announcing: Vec<Announcing>,
    /// True if the last split was applied as a follower, so PD may not know of it.
    untold: bool,
}

/// A split that was proposed and is not applied.
struct Proposed {
    index: Index,
    caller: Option<Responder>,
}

/// A split report in flight, with the responses that wait for it.
struct Announcing {
    /// The epoch version after the split. It identifies the report, because reports can be
    /// reordered and each has only its own new regions.
    version: u64,
    since: Moment,
    caller: Option<(Responder, Vec<Region>)>,
    /// Requests that carried the old epoch.
    refused: Vec<(Responder, errorpb::Error)>,
}

impl Announcing {
    fn answer(self) {
        if let Some((caller, regions)) = self.caller {
            caller.done(Outcome::Split(regions));
        }
        for (responder, error) in self.refused {
            responder.refuse(error);
        }
    }
}

impl Splitting {
    /// Sends the responses of the matching reports.
    fn answer(&mut self, is_over: impl Fn(&Announcing) -> bool) {
        let over = self.announcing.extract_if(.., |told| is_over(told));
        over.for_each(Announcing::answer);
    }

    /// Reports an unknown outcome for the pending proposal.
    fn give_up(&mut self) {
        if let Some(caller) = self.proposed.take().and_then(|split| split.caller) {
            caller.refuse(refusal::outcome_unknown());
        }
    }
}

impl Peer {
    /// Validates a split request and asks PD for ids.
    pub fn cut(&mut self, task: CutTask, store: StoreId, effects: &mut Effects) {
        let CutTask {
            context,
            keys,
            responder,
        } = task;
        if let Err(error) = self.check(&context, store) {
            return responder.refuse(error);
        }
        if let Err(unfit) = border::check(self.view.range(), &keys) {
            return responder.invalid(unfit.to_string());
        }
        effects.ids.push(IdRequest {
            region: self.view.region().clone(),
            keys,
            responder: Some(responder),
        });
    }

    /// Starts a split by size or load, unless one is in progress.
    pub(super) fn cut_by_itself(
        &mut self,
        keys: Vec<bytes::Bytes>,
        now: Moment,
        effects: &mut Effects,
    ) {
        let asked = self.splitting.asked;
        let waits = asked.is_some_and(|asked| now.since(asked) < ASK_MAX);
        if waits || !self.is_leader() || self.splitting.proposed.is_some() {
            return;
        }
        self.splitting.asked = Some(now);
        effects.ids.push(IdRequest {
            region: self.view.region().clone(),
            keys,
            responder: None,
        });
    }

    /// Proposes a split whose ids have arrived.
    pub fn split(&mut self, task: SplitTask, now: Now, config: &Config) {
        self.splitting.asked = None;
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
                    caller.refuse(error);
                }
            }
        }
    }

    fn propose_split(
        &mut self,
        asked: &Region,
        parts: Vec<SplitPart>,
        now: Now,
        config: &Config,
    ) -> Result<Index, errorpb::Error> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        let epoch = self.view.region().region_epoch.unwrap_or_default();
        if asked.region_epoch != Some(epoch) {
            return Err(refusal::epoch_not_match(self.view.current_regions()));
        }
        if self.splitting.proposed.is_some() || self.merge.holds_writes() {
            return Err(refusal::busy("another split or merge is in progress"));
        }
        // Queued writes were validated under this epoch, so they go first.
        self.propose_queued(now, config, None);
        let command = Command {
            version: epoch.version,
            operation: Some(Operation::Split(Split {
                conf_ver: epoch.conf_ver,
                parts,
            })),
        };
        let entry = RegionEntry {
            format: FORMAT,
            now_ms: now.wall_ms,
            commands: vec![command],
        };
        let proposed = self.node.propose(entry.encode_to_vec().into(), now.moment);
        let proposal = proposed
            .map_err(|error| refusal::busy(&format!("the split cannot be proposed: {error}")))?;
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
    pub(super) fn splits_applied(&mut self) {
        let applied = self.applied.index;
        let over = |split: &mut Proposed| split.index <= applied;
        if let Some(rejected) = self.splitting.proposed.take_if(over)
            && let Some(caller) = rejected.caller
        {
            caller.refuse(refusal::epoch_not_match(self.view.current_regions()));
        }
    }

    pub(super) fn split_done(&mut self, done: SplitDone, now: Moment, effects: &mut Effects) {
        tracing::info!(
            region = self.id().0,
            parts = done.parts.len(),
            leader = self.is_leader(),
            "region split"
        );
        let regions = done.regions();
        let next = self
            .view
            .followed_by(done.region.clone(), done.parts.clone());
        self.view.retire(regions.clone());
        self.size = self.size.cut(self.view.range(), regions.len() as u64);
        self.replace_view(next);
        let (campaign, index) = (self.is_leader(), done.index);
        effects
            .adopt
            .extend(done.created(campaign, self.size.clone()));
        self.splitting.untold = !campaign;
        let own = |split: &mut Proposed| split.index == index;
        let caller = self.splitting.proposed.take_if(own);
        let caller = caller.and_then(|split| split.caller);
        // A leader reports it, and so does one that was deposed since the commit if its caller still waits.
        if campaign {
            // The new peers can vote only after the followers have applied the split.
            self.node.announce_commit();
            effects.tally.splits += 1;
        } else if caller.is_none() {
            return;
        }
        let error = refusal::epoch_not_match(regions.clone());
        let queued = self.take_queued().into_iter();
        let refused = queued.map(|responder| (responder, error.clone()));
        let report = self.split_report(regions.clone());
        self.splitting.announcing.push(Announcing {
            version: report.version,
            since: now,
            caller: caller.map(|caller| (caller, regions)),
            refused: refused.collect(),
        });
        effects.split_reports.push(report);
        self.report(effects);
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
    pub(super) fn hold_refusal(
        &mut self,
        responder: Responder,
        error: errorpb::Error,
        config: &Config,
    ) -> Option<(Responder, errorpb::Error)> {
        let announcing = &mut self.splitting.announcing;
        let held: usize = announcing.iter().map(|told| told.refused.len()).sum();
        match announcing.last_mut() {
            Some(last) if error.epoch_not_match.is_some() && held < config.parked_max => {
                last.refused.push((responder, error));
                None
            }
            _ => Some((responder, error)),
        }
    }

    /// Handles the success or failure of the report for `version`.
    pub fn split_announced(&mut self, version: u64) {
        self.splitting.answer(|told| told.version == version);
    }

    pub(super) fn expire_announcements(&mut self, now: Moment) {
        self.splitting
            .answer(|told| now.since(told.since) >= ANNOUNCE_MAX);
    }

    /// On becoming the leader, reports a split that was applied as a follower. The previous leader
    /// may have failed before reporting it.
    pub(super) fn tell_split(&mut self, effects: &mut Effects) {
        if std::mem::take(&mut self.splitting.untold) {
            let report = self.split_report(self.view.current_regions());
            effects.split_reports.push(report);
        }
    }

    /// Returns whether a split is in any stage, including sampling.
    pub(super) fn is_being_cut(&self) -> bool {
        let splitting = &self.splitting;
        splitting.asked.is_some()
            || splitting.proposed.is_some()
            || !splitting.announcing.is_empty()
            || self.load.is_watched()
    }

    /// Handles stepping down. Committed splits and reports are still awaited.
    pub(super) fn abandon_split(&mut self) {
        // A committed index that is not yet durable here may hold the next leader's entry instead.
        let is_unsure = |split: &Proposed| split.index > self.node.durable_commit();
        if self.splitting.proposed.as_ref().is_some_and(is_unsure) {
            self.splitting.give_up();
        }
        self.splitting.asked = None;
    }

    /// Responds to all waiting callers when the peer stops.
    pub(super) fn end_splits(&mut self) {
        self.splitting.give_up();
        self.splitting.answer(|_| true);
    }
}
