//! A deterministic executor for futures in virtual time, which runs the SDK clients and the stores'
//! PD tasks.
//!
//! After each event, tasks are polled in the order in which they were woken. A task is dropped when
//! its process dies.

use crate::model::event::Event;
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use crate::model::waiters::Timer;
use futures::future::BoxFuture;
use futures::task::{ArcWake, waker};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::Thread;
use std::time::Duration;

type Ready = Arc<Mutex<VecDeque<u64>>>;

struct TaskWaker {
    task: u64,
    ready: Ready,
    driver: Option<Thread>,
}

impl ArcWake for TaskWaker {
    fn wake_by_ref(this: &Arc<Self>) {
        let mut ready = this.ready.lock();
        if !ready.contains(&this.task) {
            ready.push_back(this.task);
        }
        if let Some(driver) = &this.driver {
            driver.unpark();
        }
    }
}

struct Task {
    machine: Machine,
    future: BoxFuture<'static, ()>,
    task_waker: Arc<TaskWaker>,
}

/// All tasks.
#[derive(Default)]
pub struct Tasks {
    tasks: BTreeMap<u64, Task>,
    ready: Ready,
    next: u64,
    /// The thread that polls the tasks, if other threads can wake them.
    driver: Option<Thread>,
}

impl Tasks {
    pub(crate) fn polled_by(driver: Thread) -> Self {
        Self {
            driver: Some(driver),
            ..Self::default()
        }
    }

    /// Polls spawned and woken tasks until none is ready.
    pub fn run(&mut self, scheduler: &Shared) {
        loop {
            for (machine, future) in std::mem::take(&mut scheduler.lock().spawned) {
                self.next += 1;
                let task_waker = Arc::new(TaskWaker {
                    task: self.next,
                    ready: self.ready.clone(),
                    driver: self.driver.clone(),
                });
                self.tasks.insert(
                    self.next,
                    Task {
                        machine,
                        future,
                        task_waker,
                    },
                );
                self.ready.lock().push_back(self.next);
            }
            let Some(id) = self.ready.lock().pop_front() else {
                return;
            };
            let Some(task) = self.tasks.get_mut(&id) else {
                continue;
            };
            let waker = waker(task.task_waker.clone());
            let mut context = Context::from_waker(&waker);
            if task.future.as_mut().poll(&mut context).is_ready() {
                self.tasks.remove(&id);
            }
        }
    }

    /// Drops the tasks of a machine.
    pub fn kill(&mut self, machine: Machine) {
        self.tasks.retain(|_, task| task.machine != machine);
    }
}

/// Returns a future that completes after `duration` of virtual time.
pub fn sleep(scheduler: &Shared, machine: Machine, duration: Duration) -> Sleep {
    let timer = {
        let mut scheduler = scheduler.lock();
        let timer = scheduler.id();
        scheduler.timers.insert(timer, Timer::default());
        scheduler.after(duration, Event::Wake(machine, timer));
        timer
    };
    Sleep {
        scheduler: scheduler.clone(),
        timer,
    }
}

/// The future of [`sleep`].
pub struct Sleep {
    scheduler: Shared,
    timer: u64,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut scheduler = self.scheduler.lock();
        match scheduler.timers.get_mut(&self.timer) {
            Some(timer) if !timer.fired => {
                timer.waker = Some(context.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.scheduler.lock().timers.remove(&self.timer);
    }
}
