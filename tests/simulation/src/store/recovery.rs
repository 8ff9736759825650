//! A simulated store's part in a disaster recovery, and its copy of PD's metadata.

use super::StoreHost;
use super::pd_client::{Pd, own_header};
use crate::event::{Event, RpcResult};
use crate::fault::{Action, Step};
use crate::machine::PD_MEMBERS;
use crate::scheduler::Shared;
use crate::tasks::sleep;
use futures::future::join_all;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_engine::memory::Fault;
use yadkv_proto::api::{PdResponse, StoreResponse};
use yadkv_proto::recoverypb::{Inventory, RecoverRequest};
use yadkv_proto::storagepb::StoreRecord;

const RESTART_TIME: Duration = Duration::from_millis(50);
const COPY_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Starts the task that refreshes the copy. It asks every member, which tells them the generation.
    pub(super) fn copy_metadata(&self, scheduler: &Shared, record: &StoreRecord) {
        let Some(file) = self.metadata.clone() else {
            return;
        };
        let (pd, header) = (
            Pd::new(scheduler.clone(), self.machine()),
            own_header(&self.kv, record),
        );
        let follow = async move {
            let (pd, file, header) = (&pd, &file, &header);
            join_all((0..PD_MEMBERS).map(|member| async move {
                loop {
                    let request = file.lock().request(header.clone());
                    if let Some(PdResponse::SyncMetadata(response)) =
                        pd.call(member, request.into()).await
                    {
                        let (wall_ms, mut copy) =
                            (pd.scheduler.lock().clock(pd.machine).wall_ms, file.lock());
                        if let Some(next) = copy.refreshed(response, wall_ms) {
                            *copy = next;
                        }
                    }
                    sleep(&pd.scheduler, pd.machine, COPY_INTERVAL).await;
                }
            }))
            .await;
        };
        scheduler
            .lock()
            .spawned
            .push((self.machine(), Box::pin(follow)));
    }
}
