//! A store's part in a disaster recovery, and the offline [`dump`] of its data.
//!
//! A coordinator freezes all stores, plans from their inventories, and has them execute the plan. A
//! **frozen** store has restarted without its Raft workers, so its replicas cannot change meanwhile.
//!
//! ```text
//! Serving ─freeze─▶ Frozen ─stage─▶ Staged ─execute─▶ Replaying ─▶ Rebuilt ─▶ Executed
//!    ▲                 │                                                          │
//!    └─────────────────┴─────────────────── thaw ─────────────────────────────────┘
//! ```
//!
//! A plan is decided once every store has staged it, so a store with a staged plan never thaws before
//! it has executed that plan or a later one. "Disaster recovery" in the manual's internals explains
//! the whole protocol.

pub mod dump;
mod inventory;
mod rebuild;
pub mod witness;

use crate::raftstore::apply::offline::{Limit, Replay};
use crate::raftstore::apply::replay;
use crate::raftstore::snapshot::install::{Engines, LifecycleJob, advance};
use crate::region::log_sequence::{LogSequences, next_epoch};
use crate::region::records::{self, StoreError};
use std::time::Duration;
use yadkv_engine::{Engine, WriteBatch};
use yadkv_proto::recoverypb::{
    Inventory, Phase, RecoverRequest, RecoverResponse, RecoveryRecord, Step, WitnessRequest,
    WitnessResponse,
};
use yadkv_proto::storagepb::StoreRecord;

/// The time without a request after which a frozen store gives up on its coordinator.
pub const FREEZE_TIMEOUT: Duration = Duration::from_secs(150);

/// Executes a coordinator's requests, one at a time.
pub struct Participant {
    engines: Engines,
    identity: StoreRecord,
    record: RecoveryRecord,
    /// True if the store was frozen when this was opened, so that no Raft worker runs.
    is_frozen: bool,
}

/// Records that the Raft log is about to be replaced with a salvaged copy. The store stays frozen
/// until a recovery has retired all its replicas.
pub fn mark_log_salvaged(kv: &dyn Engine) -> Result<(), StoreError> {
    distrust_log(kv, records::recovery_record(kv)?)
}

/// Records that the directory is an old copy. Like a salvaged log, it lacks votes and acknowledged entries.
pub fn mark_outdated(kv: &dyn Engine, sequences: &LogSequences) -> Result<(), StoreError> {
    let mut record = records::recovery_record(kv)?;
    record.outdated = true;
    record.has_served = sequences.has_written();
    record.sequence_floor = record.sequence_floor.max(sequences.highest());
    distrust_log(kv, record)
}

fn distrust_log(kv: &dyn Engine, mut record: RecoveryRecord) -> Result<(), StoreError> {
    // An earlier plan keeps replicas whose votes are now in doubt, so it must not be executed.
    record.plan = None;
    record.set_phase(Phase::Frozen);
    record.log_salvaged = true;
    record.sequence_floor = next_epoch(record.sequence_floor);
    records::write_recovery_record(kv, &record, WriteBatch::new())
}

/// Completes the snapshot installations that a crash has interrupted.
fn finish_installations(engines: &Engines) -> Result<(), StoreError> {
    let regions = records::load_regions(&*engines.kv)?;
    let mut jobs: Vec<_> = regions.iter().filter_map(LifecycleJob::resume).collect();
    while !jobs.is_empty() {
        advance(&mut jobs, engines)?;
    }
    Ok(())
}

impl Participant {
    /// Loads the record, and completes a frozen store's pending work. Call this before any worker opens,
    /// and open none if [`Self::is_frozen`].
    pub fn open(engines: Engines, identity: StoreRecord) -> Result<Self, StoreError> {
        let mut record = records::recovery_record(&*engines.kv)?;
        let Engines { kv, log, .. } = &engines;
        match record.phase() {
            Phase::Serving | Phase::Executed => {}
            Phase::Replaying | Phase::Rebuilt => {
                rebuild::execute(&engines, identity.store_id, &mut record)?
            }
            Phase::Frozen | Phase::Staged if record.log_salvaged => finish_installations(&engines)?,
            Phase::Frozen | Phase::Staged => {
                replay::restore_splits(kv, log)?;
                finish_installations(&engines)?;
                Replay {
                    kv,
                    log,
                    limit: Limit::Committed,
                    metadata_only: false,
                }
                .all()?;
            }
        }
        Ok(Self {
            is_frozen: record.phase() != Phase::Serving,
            engines,
            identity,
            record,
        })
    }

    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Returns whether the store has been told to freeze or thaw, which takes a restart.
    pub fn must_restart(&self) -> bool {
        self.is_frozen == (self.record.phase() == Phase::Serving)
    }

    pub fn record(&self) -> &RecoveryRecord {
        &self.record
    }

    /// Answers another store while this one is frozen.
    pub fn witness(&self, request: &WitnessRequest) -> Result<WitnessResponse, StoreError> {
        let mut response = WitnessResponse {
            cluster_id: self.identity.cluster_id,
            store_id: self.identity.store_id,
            ..WitnessResponse::default()
        };
        if request.cluster_id != self.identity.cluster_id {
            return Ok(response);
        }
        // A store with a salvaged log is frozen even though no recovery runs.
        if !self.record.log_salvaged || self.record.phase() == Phase::Staged {
            response.frozen_for = self.record.ballot;
        }
        response.declared_lost = self.record.lost_stores.contains(&request.store_id);
        let others = self.engines.log.sequences()?.others;
        response.yours = others
            .into_iter()
            .find(|one| one.store_id == request.store_id);
        Ok(response)
    }

    /// Returns the generation of PD that the last recovery has established.
    pub fn generation(&self) -> u64 {
        self.record.generation
    }

    /// Handles a request. `observed` has the fields of an inventory that do not come from the engines.
    pub fn handle(
        &mut self,
        request: RecoverRequest,
        observed: Inventory,
    ) -> Result<RecoverResponse, StoreError> {
        if let Some(error) = self.objection(&request) {
            return Ok(RecoverResponse {
                error,
                inventory: None,
            });
        }
        let step = request.step();
        let mut next = self.record.clone();
        match step {
            Step::Inspect => {}
            Step::Freeze => {
                next.ballot = request.ballot;
                next.set_phase(next.phase().max(Phase::Frozen));
                self.save(next)?;
            }
            Step::Stage if next.executed == request.ballot => {}
            Step::Stage => {
                next.plan = request.plan.map(|plan| *plan);
                next.set_phase(Phase::Staged);
                self.save(next)?;
            }
            Step::Execute => {
                rebuild::execute(&self.engines, self.identity.store_id, &mut self.record)?
            }
            Step::Thaw => self.thaw()?,
        }
        let mut response = RecoverResponse::default();
        if step == Step::Inspect || (step == Step::Freeze && self.is_frozen) {
            let (replicas, survivors) = inventory::take(&self.engines, self.record.log_salvaged)?;
            response.inventory = Some(Box::new(Inventory {
                cluster_id: self.identity.cluster_id,
                store_id: self.identity.store_id,
                record: Some(self.record.clone()),
                replicas,
                survivors,
                known_regions: inventory::known_regions(&*self.engines.kv, &self.record)?,
                ..observed
            }));
        }
        Ok(response)
    }

    /// Ends the freeze, unless the store has a plan to execute or a salvaged log.
    pub fn thaw(&mut self) -> Result<(), StoreError> {
        if self.record.log_salvaged
            || !matches!(self.record.phase(), Phase::Frozen | Phase::Executed)
        {
            return Ok(());
        }
        self.save(RecoveryRecord {
            phase: Phase::Serving.into(),
            plan: None,
            ..self.record.clone()
        })
    }

    fn objection(&self, request: &RecoverRequest) -> Option<String> {
        let StoreRecord {
            cluster_id,
            store_id,
            ..
        } = self.identity;
        let ballot = self.record.ballot;
        let is_serving = self.record.phase() == Phase::Serving;
        Some(match request.step() {
            Step::Inspect => return None,
            _ if (request.cluster_id, request.store_id) != (cluster_id, store_id) => {
                format!("this is store {store_id} of cluster {cluster_id}")
            }
            Step::Freeze if request.ballot > ballot => return None,
            _ if request.ballot != ballot => "another recovery command has taken over".into(),
            Step::Thaw => return None,
            Step::Freeze if !is_serving => return None,
            _ if is_serving || !self.is_frozen => {
                "the store is not frozen: repeat the command".into()
            }
            Step::Stage if request.plan.is_none() => "the request has no plan".into(),
            _ => return None,
        })
    }

    fn save(&mut self, record: RecoveryRecord) -> Result<(), StoreError> {
        if record != self.record {
            records::write_recovery_record(&*self.engines.kv, &record, WriteBatch::new())?;
            self.record = record;
        }
        Ok(())
    }
}
