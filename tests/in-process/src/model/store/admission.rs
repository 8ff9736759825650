//! The admission of a simulated store, with the server's steps: a write waits for the core's window, and a scan for a thread.

use super::StoreHost;
use super::read::Job;
use crate::model::event::StoreEvent;
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::Arc;
use yadkv_access::Tenant;
use yadkv_fair::{Admission, Client, ClientId};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::overload;
use yadkv_proto::time::Moment;
use yadkv_storage_core::admission::{self, Permit, WriteAdmission, WriteLoad};
use yadkv_storage_core::raftstore::read::LeaseRead;
use yadkv_storage_core::raftstore::task::ReadTask;
use yadkv_storage_core::request::responder::{Caller, Reply};
use yadkv_storage_core::request::stage::Stage;
use yadkv_storage_core::request::urgency::Urgency;

/// The number of scans that may wait, as in the server.
const SCANS_MAX: usize = 4096;

type Writes = Arc<Mutex<WriteAdmission<(StoreRequest, Box<Call>)>>>;

/// The requests of one process that wait for admission.
pub(super) struct Queues {
    writes: Writes,
    scans: Admission<(LeaseRead, ReadTask)>,
    busy_threads: usize,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            writes: Writes::default(),
            scans: Admission::new(SCANS_MAX),
            busy_threads: 0,
        }
    }
}

/// The caller of a request, with its deadline.
struct Call {
    reply: Reply,
    client: Client,
    urgency: Urgency,
    scheduler: Shared,
    machine: Machine,
    permit: Cell<Option<(Writes, Permit)>>,
}

impl Call {
    fn now(&self) -> Moment {
        self.scheduler.lock().moment(self.machine)
    }

    fn release(&self, has_finished: bool) {
        if let Some((writes, permit)) = self.permit.take() {
            writes.lock().release(permit, has_finished, self.now());
        }
    }
}

impl Caller for Call {
    fn respond(self: Box<Self>, response: StoreResponse) {
        self.release(response.region_error().is_none());
        self.reply.respond(response);
    }

    fn is_waiting(&self) -> bool {
        self.now() < self.urgency.deadline
    }

    fn urgency(&self) -> Urgency {
        self.urgency
    }

    fn enter(&self, stage: Stage, _at: Option<Moment>) {
        if admission::releases_permit(stage) {
            self.release(false);
        }
    }

    fn tenant(&self) -> Option<&Tenant> {
        self.reply.tenant()
    }

    fn client(&self) -> Option<&Client> {
        Some(&self.client)
    }
}

impl StoreHost {
    /// Gives a request its deadline, and dispatches it once it is admitted.
    pub(super) fn admit(
        &mut self,
        scheduler: &Shared,
        from: Machine,
        request: StoreRequest,
        reply: Reply,
    ) {
        let machine = self.machine();
        let now = scheduler.lock().moment(machine);
        let client = ClientId(from.number());
        let call = Box::new(Call {
            reply,
            client: Client::new(client),
            urgency: Urgency::of(&request, None, now),
            scheduler: scheduler.clone(),
            machine,
            permit: Cell::new(None),
        });
        let Some(running) = self.runs() else {
            return;
        };
        if let Some(load) = WriteLoad::of(&request, request.encoded_len()) {
            let writes = &running.queues.writes;
            let admitted = writes.lock().try_admit(client, load, now);
            let Some(permit) = admitted else {
                let claim = call.urgency.claim(client, load.cost, now);
                return writes.lock().push(claim, load, (request, call));
            };
            call.permit.set(Some((writes.clone(), permit)));
        }
        self.dispatch(scheduler, request, call);
    }

    /// Lets a scan wait for a thread.
    pub(super) fn queue_scan(&mut self, scheduler: &Shared, read: LeaseRead, task: ReadTask) {
        let now = scheduler.lock().moment(self.machine());
        if let Some(running) = self.running() {
            let responder = &task.responder;
            let client = responder.client().map_or(ClientId::default(), Client::id);
            let claim = responder.urgency().claim(client, 1, now);
            running.queues.scans.push(claim, (read, task));
        }
    }

    pub(super) fn free_scan_thread(&mut self) {
        if let Some(running) = self.running() {
            running.queues.busy_threads -= 1;
        }
    }

    pub(super) fn expire_waiting(&mut self, scheduler: &Shared) {
        let now = scheduler.lock().moment(self.machine());
        if let Some(running) = self.running() {
            running.queues.writes.lock().expire(now);
            running.queues.scans.expire(now);
        }
        self.refuse_overdue();
    }

    /// Starts the waiting requests for which there is room.
    pub(super) fn start_waiting(&mut self, scheduler: &Shared) {
        let has_waiting = self.runs().is_some_and(|running| {
            !running.queues.scans.is_empty() || running.queues.writes.lock().waiting() > 0
        });
        if !has_waiting {
            return;
        }
        let now = scheduler.lock().moment(self.machine());
        while let Some(running) = self.runs() {
            let writes = running.queues.writes.clone();
            let Some((permit, (request, call))) = writes.lock().pop(now) else {
                break;
            };
            call.permit.set(Some((writes, permit)));
            self.dispatch(scheduler, request, call);
        }
        let capacity = scheduler.lock().capacity;
        while let Some(capacity) = capacity
            && let Some(running) = self.running()
            && running.queues.busy_threads < capacity.scan_threads
            && let Some((_, (read, task))) = running.queues.scans.pop(now, |_, _| true)
        {
            running.queues.busy_threads += 1;
            let id = scheduler.lock().id();
            running.jobs.insert(id, Job::Scan(read, task));
            let event = StoreEvent::Read(id);
            self.later(&mut scheduler.lock(), capacity.scan_time, event);
        }
        self.refuse_overdue();
    }

    fn refuse_overdue(&mut self) {
        let Some(running) = self.running() else {
            return;
        };
        let error = || overload::error("the request has waited too long");
        let writes = running.queues.writes.lock().take_refused();
        for (request, call) in writes {
            running.dispatcher.reject(&request, call, error());
        }
        for (_, task) in running.queues.scans.take_refused() {
            task.responder.reject(error());
        }
    }
}
