//! A task that its producer can poll inline, on the producer's own thread.
//!
//! Writing to a socket costs a worker less than waking a runtime thread, which a put would
//! otherwise wait for twice. [`InlineTask::feed`] suppresses the wake-up that its own send causes,
//! and polls the task instead. All other wake-ups go to the runtime.
//!
//! Only one thread polls at a time. If another is polling, the producer wakes the task, so a
//! suppressed wake-up is never lost. Once the runtime drops the task, producers stop polling it
//! too.

use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::ptr;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::runtime::Handle;

thread_local! {
    /// The task that this thread is feeding.
    static FEEDS: Cell<*const InlineTask> = const { Cell::new(ptr::null()) };
}

pub(super) struct InlineTask {
    /// None once it has ended.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    runtime: Handle,
    /// The runtime's waker.
    task: AtomicWaker,
}

impl InlineTask {
    pub(super) fn spawn(
        runtime: Handle,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Arc<Self> {
        let inline = Arc::new(Self {
            future: Mutex::new(Some(Box::pin(future))),
            runtime,
            task: AtomicWaker::new(),
        });
        inline.runtime.spawn(Task(inline.clone()));
        inline
    }

    /// Runs `give`, which passes work to the task, and then polls the task.
    pub(super) fn feed<T>(self: &Arc<Self>, give: impl FnOnce() -> T) -> T {
        FEEDS.set(Arc::as_ptr(self));
        let given = give();
        FEEDS.set(ptr::null());
        match self.future.try_lock() {
            Some(mut future) => {
                let _runtime = self.runtime.enter();
                if self.poll(&mut future).is_ready() {
                    self.task.wake();
                }
            }
            None => self.task.wake(),
        }
        given
    }

    fn poll(self: &Arc<Self>, future: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        let waker = Waker::from(self.clone());
        let polled = future.as_mut().map_or(Poll::Ready(()), |future| {
            future.as_mut().poll(&mut Context::from_waker(&waker))
        });
        if polled.is_ready() {
            *future = None;
        }
        polled
    }
}

impl Wake for InlineTask {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if FEEDS.get() != Arc::as_ptr(self) {
            self.task.wake();
        }
    }
}

/// The future that the runtime owns.
struct Task(Arc<InlineTask>);

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let inline = &self.0;
        inline.task.register(context.waker());
        inline.poll(&mut inline.future.lock())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        *self.0.future.lock() = None;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc as std_mpsc;
    use std::thread;
    use std::time::Duration;
    use tokio::runtime::Builder;
    use tokio::sync::{mpsc, oneshot};

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn producer_polls_inline_without_waking_the_runtime() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let run = || {
            runtime.block_on(async {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
            });
        };
        let (sender, mut receiver) = mpsc::channel(8);
        let (output, received) = std_mpsc::channel();
        let polls = Arc::new(AtomicU32::new(0));
        let polled = polls.clone();
        let inline = InlineTask::spawn(
            runtime.handle().clone(),
            std::future::poll_fn(move |context| {
                polled.fetch_add(1, Ordering::Relaxed);
                while let Poll::Ready(Some(number)) = receiver.poll_recv(context) {
                    output.send(number).unwrap();
                }
                Poll::<()>::Pending
            }),
        );
        run();
        for number in 0..100 {
            inline.feed(|| sender.try_send(number).unwrap());
            assert_eq!(received.try_recv().unwrap(), number);
            run();
        }
        assert_eq!(polls.load(Ordering::Relaxed), 101);
        sender.try_send(100).unwrap();
        run();
        assert_eq!(received.try_recv().unwrap(), 100, "others wake it");
    }

    #[test]
    fn nothing_gets_lost_between_two_feeders_and_the_runtime() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .build()
            .unwrap();
        let (sender, mut receiver) = mpsc::channel(1024);
        let (output, received) = std_mpsc::channel();
        let inline = InlineTask::spawn(runtime.handle().clone(), async move {
            while let Some(number) = receiver.recv().await {
                output.send(number).unwrap();
            }
        });
        let begun = AtomicU32::new(0);
        thread::scope(|scope| {
            let start = |feeds: bool| {
                let (go, gone) = std_mpsc::channel();
                let inline = &inline;
                let sender = &sender;
                let begun = &begun;
                scope.spawn(move || {
                    for number in gone {
                        // Start all three threads together.
                        while begun.load(Ordering::Relaxed) < number {
                            thread::yield_now();
                        }
                        if feeds {
                            inline.feed(|| sender.try_send(number)).unwrap();
                        } else {
                            sender.try_send(number).unwrap();
                        }
                    }
                });
                go
            };
            let threads = [true, true, false].map(start);
            // Each round waits for all its items, so a later one cannot mask a lost wake-up.
            for round in 0..5_000 {
                for go in &threads {
                    go.send(round).unwrap();
                }
                begun.store(round, Ordering::Relaxed);
                for _ in &threads {
                    assert_eq!(received.recv_timeout(TEST_TIMEOUT), Ok(round));
                }
            }
        });
    }

    #[test]
    fn work_fed_during_a_poll_is_not_lost() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let (polls, polled) = std_mpsc::channel();
        let (go, gone) = std_mpsc::channel();
        let (sender, mut receiver) = mpsc::channel(8);
        let inline = InlineTask::spawn(
            runtime.handle().clone(),
            std::future::poll_fn(move |context| {
                let seen = receiver.poll_recv(context).is_ready();
                polls.send(seen).unwrap();
                if !seen {
                    // Stay inside the poll after finding the channel empty.
                    gone.recv_timeout(TEST_TIMEOUT).unwrap();
                }
                if seen { Poll::Ready(()) } else { Poll::Pending }
            }),
        );
        assert!(!polled.recv_timeout(TEST_TIMEOUT).unwrap());
        inline.feed(|| sender.try_send(())).unwrap();
        go.send(()).unwrap();
        assert!(polled.recv_timeout(TEST_TIMEOUT).unwrap());
    }

    #[test]
    fn timers_work_inline_and_a_finished_task_stays_finished() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_time()
            .build()
            .unwrap();
        let (go, gone) = oneshot::channel::<()>();
        let (ends, ended) = std_mpsc::channel();
        let inline = InlineTask::spawn(runtime.handle().clone(), async move {
            gone.await.unwrap();
            // The timer is created on the producer's thread and fires on the runtime's.
            tokio::time::sleep(Duration::from_millis(1)).await;
            ends.send(thread::current().id()).unwrap();
        });
        inline.feed(|| go.send(()).unwrap());
        let thread = ended.recv_timeout(TEST_TIMEOUT).unwrap();
        assert_ne!(thread, thread::current().id());
        inline.feed(|| ());
    }

    #[test]
    fn a_runtime_that_shuts_down_takes_its_tasks_along() {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_time()
            .build()
            .unwrap();
        let (sender, mut receiver) = mpsc::channel(8);
        let inline = InlineTask::spawn(runtime.handle().clone(), async move {
            while let Some(()) = receiver.recv().await {
                // Without a runtime there would be no timer.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        });
        inline.feed(|| sender.try_send(())).unwrap();
        drop(runtime);
        let given = inline.feed(|| sender.try_send(()));
        assert!(given.is_err(), "the task is gone");
        let spawned = InlineTask::spawn(inline.runtime.clone(), std::future::pending());
        assert!(spawned.future.lock().is_none());
    }
}
