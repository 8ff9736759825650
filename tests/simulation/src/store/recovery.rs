//! A simulated store's part in a disaster recovery, and its copy of PD's metadata.

use super::StoreHost;
use crate::event::{Event, RpcResult};
use crate::fault::{Action, Step};
use crate::machine::Machine;
use crate::scheduler::Shared;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_engine::memory::Fault;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::recoverypb::{Inventory, MetadataCopy, RecoverRequest};
use yadkv_storage_node_pd::LocalStore;
use yadkv_storage_node_pd::metadata_copy::{self, Holder};

const RESTART_TIME: Duration = Duration::from_millis(50);

impl StoreHost {
    /// Ends the process, which restarts unless its machine is destroyed.
    pub(super) fn exit(&self, scheduler: &Shared) {
        let crash = Action::Crash(self.machine(), RESTART_TIME);
        scheduler
            .lock()
            .after(Duration::ZERO, Event::Nemesis(Step::Follow(crash)));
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
