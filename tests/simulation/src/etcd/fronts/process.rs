//! A process on a client's machine, which can be paused and killed with all of its tasks.

use crate::machine::Machine;
use crate::scheduler::Shared;
use crate::sdk_runtime::SimulatedRuntime;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, poll_fn};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::wrapper::Wrapper;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Status {
    #[default]
    Running,
    /// Its clock runs on, and its responses and timers wait for it.
    Paused,
    /// The requests that it has sent still arrive.
    Dead,
}

#[derive(Default)]
struct Life {
    status: Status,
    wakers: BTreeMap<u64, Waker>,
    last_task: u64,
}

#[derive(Clone)]
pub(crate) struct Process {
    runtime: Arc<SimulatedRuntime>,
    life: Arc<Mutex<Life>>,
}

impl Process {
    pub(crate) fn start(scheduler: &Shared, machine: Machine) -> Self {
        let runtime = SimulatedRuntime {
            scheduler: scheduler.clone(),
            machine,
            copies: None,
        };
        Self {
            runtime: Arc::new(runtime),
            life: Arc::default(),
        }
    }

    pub(crate) fn set(&self, status: Status) {
        let mut life = self.life.lock();
        if life.status != Status::Dead {
            life.status = status;
            life.wakers.values().for_each(Waker::wake_by_ref);
        }
    }

    /// Starts a task in the process. The result is `None` if the process dies first.
    pub(crate) fn run<T, F>(&self, task: F) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.spawn(Box::pin(async move {
            // The caller may have stopped waiting.
            let _ = sender.send(task.await);
        }));
        receiver.map(Result::ok)
    }

    /// Returns `None` if `work` takes longer than `limit`.
    pub(crate) async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut timeout = self.sleep(limit);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(Some(done)),
            Poll::Pending => timeout.poll_unpin(context).map(|()| None),
        })
        .await
    }
}

impl Wrapper for Process {
    fn inner(&self) -> &dyn Runtime {
        &*self.runtime
    }

    fn spawn_task(&self, mut task: BoxFuture<'static, ()>) {
        let life = self.life.clone();
        let id = {
            let mut life = life.lock();
            life.last_task += 1;
            life.last_task
        };
        self.runtime.spawn(Box::pin(poll_fn(move |context| {
            let status = {
                let mut life = life.lock();
                life.wakers.insert(id, context.waker().clone());
                life.status
            };
            let polled = match status {
                Status::Running => task.poll_unpin(context),
                Status::Paused => Poll::Pending,
                Status::Dead => Poll::Ready(()),
            };
            if polled.is_ready() {
                life.lock().wakers.remove(&id);
            }
            polled
        })));
    }
}
