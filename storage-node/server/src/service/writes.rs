//! Shares the core's [`WriteAdmission`] among the server's threads.
//!
//! A write may end on an apply thread or under a latch, where no other one can be started. Its permit therefore only wakes
//! the task that [starts waiting writes](super::RequestHandler::run_admission).

use crate::clock;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;
use yadkv_fair::{Claim, ClientId};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::time::Moment;
use yadkv_storage_core::admission::{Permit, WriteAdmission, WriteLoad};
use yadkv_storage_core::request::responder::Reply;

/// A write that waits for admission.
pub(super) trait WaitingWrite: Send {
    /// Returns its request and its reply, which keeps the permit of an admitted write.
    fn leave(self: Box<Self>, permit: Option<WritePermit>) -> (StoreRequest, Reply);
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Writes(Arc<Shared>);

#[derive(Default)]
struct Shared {
    admission: Mutex<WriteAdmission<Box<dyn WaitingWrite>>>,
    /// Is notified when a permit ends while writes wait.
    released: Notify,
}

/// The writes that have stopped waiting.
pub(super) struct Decided {
    pub(super) admitted: Option<(StoreRequest, Reply)>,
    pub(super) refused: Vec<(StoreRequest, Reply)>,
}

/// A write's part of the window, which is released on drop.
pub(super) struct WritePermit {
    writes: Writes,
    permit: Option<Permit>,
    has_finished: bool,
}

impl WritePermit {
    /// Releases the permit of a write that the store has done.
    pub(super) fn finish(mut self) {
        self.has_finished = true;
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        let Some(permit) = self.permit.take() else {
            return;
        };
        let shared = &self.writes.0;
        let now = clock::moment();
        let mut admission = shared.admission.lock();
        admission.release(permit, self.has_finished, now);
        if admission.waiting() > 0 {
            shared.released.notify_one();
        }
    }
}

impl Writes {
    pub fn waiting(&self) -> usize {
        self.0.admission.lock().waiting()
    }

    /// Returns the bytes per second that writes may add, or 0 without a limit.
    pub fn rate(&self) -> u64 {
        self.0.admission.lock().rate().map_or(0, |rate| rate as u64)
    }

    pub(super) fn limit_rate(&self, rate: Option<f64>) {
        self.0.admission.lock().limit_rate(rate, clock::moment());
    }

    pub(super) fn try_admit(
        &self,
        client: ClientId,
        load: WriteLoad,
        now: Moment,
    ) -> Option<WritePermit> {
        let permit = self.0.admission.lock().try_admit(client, load, now)?;
        Some(self.guard(permit))
    }

    pub(super) fn push(&self, claim: Claim, load: WriteLoad, write: Box<dyn WaitingWrite>) {
        self.0.admission.lock().push(claim, load, write);
    }

    pub(super) fn expire(&self, now: Moment) {
        self.0.admission.lock().expire(now);
    }

    /// Admits one waiting write if there is room.
    pub(super) fn decide(&self, now: Moment) -> Decided {
        let mut admission = self.0.admission.lock();
        let admitted = admission.pop(now);
        let refused = admission.take_refused();
        drop(admission);
        Decided {
            admitted: admitted.map(|(permit, write)| write.leave(Some(self.guard(permit)))),
            refused: refused.into_iter().map(|write| write.leave(None)).collect(),
        }
    }

    /// Waits until a permit has ended. Only one task may wait.
    pub(super) async fn released(&self) {
        self.0.released.notified().await;
    }

    fn guard(&self, permit: Permit) -> WritePermit {
        WritePermit {
            writes: self.clone(),
            permit: Some(permit),
            has_finished: false,
        }
    }
}
