//! A simulated store's part in a disaster recovery, its clearance, and its copy of PD's metadata.

use super::StoreHost;
use crate::model::event::{Event, RpcResult};
use crate::model::fault::{Action, Step};
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use futures::future::{Either, select};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_consensus::LogStore;
use yadkv_engine::memory::{Fault, Memory};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::recoverypb::{Inventory, MetadataCopy, RecoverRequest, WitnessRequest};
use yadkv_storage_core::recovery::mark_outdated;
use yadkv_storage_core::region::records;
use yadkv_storage_node_pd::LocalStore;
use yadkv_storage_node_pd::clearance::{Renewal, save_sequences};
use yadkv_storage_node_pd::metadata_copy::{self, Holder};
use yadkv_storage_node_pd::register::RegisterError;

const RESTART_TIME: Duration = Duration::from_millis(50);

/// A copy of a store's data directory.
pub struct Directory {
    kv: Memory,
    raft: Memory,
    metadata: MetadataCopy,
}

fn exit(scheduler: &Shared, machine: Machine) {
    let crash = Action::Crash(machine, RESTART_TIME);
    scheduler
        .lock()
        .after(Duration::ZERO, Event::Nemesis(Step::Follow(crash)));
}

impl StoreHost {
    /// Ends the process, which restarts unless its machine is destroyed.
    pub(super) fn exit(&self, scheduler: &Shared) {
        exit(scheduler, self.machine());
    }

    /// Returns the response of a frozen store to another one.
    pub(super) fn witness_while_frozen(&self, request: &WitnessRequest) -> Option<RpcResult> {
        let participant = self.process.as_ref()?.participant.as_ref()?;
        let response = participant
            .is_frozen()
            .then(|| participant.witness(request))?;
        let response = response.expect("the log sequences are valid");
        Some(RpcResult::Store(Box::new(StoreResponse::Witness(response))))
    }

    /// Starts the tasks that renew the clearance and save the log sequences, if this run needs them.
    pub(super) fn keep_clearance(&self, scheduler: &Shared, store: LocalStore, log: LogStore) {
        let Some(copy) = self.metadata.clone() else {
            return;
        };
        let (machine, shared, last_refusal) =
            (self.machine(), scheduler.clone(), self.refusal.clone());
        let keep = async move {
            let renewal = Renewal {
                store: &store,
                address: &machine.address(),
                metadata: &|| Arc::new(copy.lock().clone()),
                is_new: false,
            };
            let refusal =
                match select(pin!(renewal.run()), pin!(save_sequences(&store, &log))).await {
                    Either::Left((refusal, _)) => refusal,
                    Either::Right((error, _)) => error.into(),
                };
            if matches!(refusal, RegisterError::Outdated) {
                mark_outdated(&*store.kv, &store.dispatcher.store_state.sequences)
                    .expect("no engine error is injected");
            }
            *last_refusal.lock() = Some(refusal.to_string());
            exit(&shared, machine);
        };
        scheduler.lock().spawned.push((machine, Box::pin(keep)));
    }

    /// Returns whether the store has found its directory to be an old copy.
    pub fn is_outdated(&self) -> bool {
        records::recovery_record(&self.kv).is_ok_and(|record| record.outdated)
    }

    /// Returns what a file-system snapshot of the data directory would hold.
    pub fn copy_directory(&self) -> Directory {
        Directory {
            kv: self.kv.durable(),
            raft: self.raft.durable(),
            metadata: self
                .metadata
                .as_ref()
                .map(|copy| copy.lock().clone())
                .unwrap_or_default(),
        }
    }

    /// Replaces the data directory of a stopped machine.
    pub fn replace_directory(&mut self, directory: Directory) {
        self.kv = directory.kv;
        self.raft = directory.raft;
        self.metadata = Some(Arc::new(Mutex::new(directory.metadata)));
    }

    /// Serves a coordinator's request.
    pub(super) fn recover(&mut self, scheduler: &Shared, call: u64, request: RecoverRequest) {
        let machine = self.machine();
        let participant = self
            .process
            .as_mut()
            .and_then(|process| process.participant.as_mut());
        let Some(participant) = participant.filter(|participant| !participant.must_restart())
        else {
            let refused = RpcResult::Failed(CallError::NotSent("connection refused".into()));
            return scheduler.lock().respond(machine, call, refused);
        };
        let copy = self
            .metadata
            .as_ref()
            .map(|copy| copy.lock().clone())
            .unwrap_or_default();
        let wall_ms = scheduler.lock().clock(machine).wall_ms;
        let observed = Inventory {
            ceiling_ms: copy.ceiling_at(wall_ms).max(wall_ms),
            metadata: copy.metadata,
            ..Inventory::default()
        };
        let crashes = participant.is_frozen() && scheduler.lock().rngs.machine(machine).chance(200);
        if crashes {
            // A failed write stops the step at any point, as a crash would.
            let draw = scheduler.lock().rngs.machine(machine).below(16) as usize;
            if draw < 3 {
                self.raft.fail_writes(Fault::Write, 0)
            } else {
                self.kv.fail_writes(Fault::Write, draw - 3)
            }
        }
        match participant.handle(request, observed) {
            Ok(response) => scheduler.lock().respond(
                machine,
                call,
                RpcResult::Store(Box::new(StoreResponse::Recover(response))),
            ),
            Err(_) if crashes => {}
            Err(error) => scheduler
                .lock()
                .violated(format!("{machine} cannot recover: {error}")),
        }
        if crashes || participant.must_restart() {
            self.exit(scheduler);
        }
    }

    /// Starts the task that refreshes the copy, if this run has one.
    pub(super) fn copy_metadata(&self, scheduler: &Shared, store: LocalStore) {
        let Some(copy) = self.metadata.clone() else {
            return;
        };
        let file = MetadataFile {
            copy,
            scheduler: scheduler.clone(),
            machine: self.machine(),
        };
        let follow = async move { metadata_copy::run(&store, &file).await };
        scheduler
            .lock()
            .spawned
            .push((self.machine(), Box::pin(follow)));
    }
}

/// The file with the copy, whose writes are durable at once.
struct MetadataFile {
    copy: Arc<Mutex<MetadataCopy>>,
    scheduler: Shared,
    machine: Machine,
}

impl Holder for MetadataFile {
    fn copy(&self) -> Arc<MetadataCopy> {
        Arc::new(self.copy.lock().clone())
    }

    fn replace(&self, copy: MetadataCopy) {
        *self.copy.lock() = copy;
    }

    fn wall_ms(&self) -> u64 {
        self.scheduler.lock().clock(self.machine).wall_ms
    }
}
