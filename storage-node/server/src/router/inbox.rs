//! A worker's inbox, which can also serve Raft connections while the worker waits.
//!
//! A put crosses between stores four times. Reading a frame on the shared runtime wakes two threads
//! in sequence; reading it on the worker ([`Spawner`]) wakes at most one.
//!
//! A sender must trigger the [`Wakeup`] after sending, and the worker rechecks after registering
//! for it, so no wake-up is lost. Deadlines are rounded up to milliseconds. A stalled worker serves
//! no connections and answers no pings, so other stores consider it unreachable.

use crossbeam::channel::Receiver;
use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::time::{Sleep, sleep};
use yadkv_tls::Connection;

/// Connections that may wait for a worker to take them.
const PENDING_CONNECTIONS_MAX: usize = 64;

/// Wakes a worker that waits. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Wakeup(Arc<AtomicWaker>);

impl Wakeup {
    /// Makes the worker check for work.
    pub fn wake(&self) {
        self.0.wake();
    }
}

#[cfg(test)]
impl Wakeup {
    /// Registers for the next wake-up, as a waiting worker does.
    pub(crate) fn listen(&self) -> Receiver<()> {
        struct Notifier(crossbeam::channel::Sender<()>);
        impl std::task::Wake for Notifier {
            fn wake(self: Arc<Self>) {
                let _ = self.0.try_send(());
            }
        }
        let (sender, receiver) = crossbeam::channel::bounded(1);
        self.0.register(&Arc::new(Notifier(sender)).into());
        receiver
    }
}

/// The receiving end of a worker.
pub struct Inbox<T> {
    pub messages: Receiver<T>,
    wakeup: Wakeup,
    /// Runs only while the worker waits.
    runtime: Background,
    /// Reused across waits, because a new timer costs a system call.
    alarm: Pin<Box<Sleep>>,
    pending_connections: Arc<Semaphore>,
}

impl<T> Inbox<T> {
    /// Senders must trigger `wakeup` after each message.
    pub fn new(messages: Receiver<T>, wakeup: Wakeup) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let alarm = {
            let _runtime = runtime.enter();
            Box::pin(sleep(Duration::MAX))
        };
        Ok(Self {
            messages,
            wakeup,
            runtime: Background(Some(runtime)),
            alarm,
            pending_connections: Arc::new(Semaphore::new(PENDING_CONNECTIONS_MAX)),
        })
    }

    pub fn wakeup(&self) -> &Wakeup {
        &self.wakeup
    }

    /// Returns a handle that moves connections to this worker.
    pub fn spawner(&self) -> Spawner {
        Spawner {
            runtime: self.runtime.get().handle().clone(),
            pending_connections: self.pending_connections.clone(),
        }
    }

    /// Serves the connections at least once, and until `is_ready` or the deadline. May return
    /// early. Returns the idle time.
    pub fn wait(&mut self, until: Instant, is_ready: impl Fn(&Receiver<T>) -> bool) -> Duration {
        let began = Instant::now();
        let (messages, wakeup, alarm) = (&self.messages, &self.wakeup.0, &mut self.alarm);
        self.runtime.get().block_on(async {
            if is_ready(messages) || until <= began {
                // The first yield polls for ready connections, and the second runs their tasks.
                tokio::task::yield_now().await;
                tokio::task::yield_now().await;
                return Duration::ZERO;
            }
            if alarm.is_elapsed() || until < alarm.deadline().into_std() {
                alarm.as_mut().reset(until.into());
            }
            let woken = poll_fn(|context| {
                wakeup.register(context.waker());
                match is_ready(messages) {
                    true => Poll::Ready(()),
                    false => alarm.as_mut().poll(context),
                }
            });
            woken.await;
            // A running worker needs no wake-ups.
            wakeup.take();
            began.elapsed()
        })
    }
}

/// Moves connections to a worker. Cheap to clone.
#[derive(Clone)]
pub struct Spawner {
    runtime: Handle,
    pending_connections: Arc<Semaphore>,
}

impl Spawner {
    /// Serves a connection on the worker or, if too many are pending, on the caller's runtime.
    pub fn serve<F>(
        &self,
        mut connection: Connection,
        serve: impl FnOnce(Connection) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Ok(permit) = self.pending_connections.clone().try_acquire_owned() else {
            return drop(tokio::spawn(serve(connection)));
        };
        self.runtime.spawn(async move {
            drop(permit);
            // On failure, the accepting runtime keeps reporting the socket's readiness.
            let _ = connection.move_here();
            serve(connection).await;
        });
    }
}

/// A runtime that may be dropped in a task of another one, as when a node does not start.
struct Background(Option<Runtime>);

impl Background {
    fn get(&self) -> &Runtime {
        self.0.as_ref().expect("invariant: there until the drop")
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crossbeam::channel::{Sender, bounded};
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::thread;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use yadkv_tls::{Protocol, Tls};

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    fn inbox() -> (Sender<u8>, Inbox<u8>) {
        let (sender, messages) = bounded(8);
        (sender, Inbox::new(messages, Wakeup::default()).unwrap())
    }

    /// Both ends of a connection, over which 0 was sent.
    async fn connection() -> (TcpStream, Connection) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut far = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        far.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        far.write_all(&[0]).unwrap();
        let mut incoming = Tls::off().incoming(listener, Protocol::Grpc);
        (far, incoming.accept().await.0)
    }

    /// Waits with `is_ready` until a message arrives.
    fn next(inbox: &mut Inbox<u8>, is_ready: fn(&Receiver<u8>) -> bool) -> u8 {
        let until = Instant::now() + TEST_TIMEOUT;
        loop {
            inbox.wait(until, is_ready);
            assert!(Instant::now() < until, "nothing has ended the wait");
            if let Ok(message) = inbox.messages.try_recv() {
                return message;
            }
        }
    }

    #[test]
    fn no_wake_gets_lost() {
        let (sender, mut inbox) = inbox();
        let wakeup = inbox.wakeup().clone();
        let numbers = || (0..=u8::MAX).cycle().take(2000);
        thread::spawn(move || {
            for number in numbers() {
                // Send right after the previous message is taken, to race with the next wait.
                while !sender.is_empty() {
                    thread::yield_now();
                }
                sender.send(number).unwrap();
                wakeup.wake();
            }
        });
        for number in numbers() {
            assert_eq!(next(&mut inbox, |messages| !messages.is_empty()), number);
        }
    }

    #[test]
    fn each_wait_uses_its_own_deadline() {
        let (_sender, mut inbox) = inbox();
        let late = Instant::now() + TEST_TIMEOUT;
        let polled = std::cell::Cell::new(false);
        inbox.wait(late, |_| polled.replace(true));
        assert_eq!(inbox.alarm.deadline().into_std(), late);
        for _ in 0..2 {
            let soon = Instant::now() + Duration::from_millis(5);
            inbox.wait(soon, |_| false);
            assert!((soon..late).contains(&Instant::now()));
        }
    }

    #[test]
    fn idle_and_busy_workers_serve_connections() {
        let (sender, mut inbox) = inbox();
        let accepting = Builder::new_current_thread().enable_all().build().unwrap();
        let (mut far, near) = accepting.block_on(connection());
        let wakeup = inbox.wakeup().clone();
        inbox.spawner().serve(near, async move |mut near| {
            while let Ok(byte) = near.read_u8().await {
                sender.send(byte).unwrap();
                wakeup.wake();
            }
        });
        assert_eq!(next(&mut inbox, |_| true), 0);
        far.write_all(&[1]).unwrap();
        assert_eq!(next(&mut inbox, |_| true), 1);
        far.write_all(&[2]).unwrap();
        assert_eq!(next(&mut inbox, |messages| !messages.is_empty()), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_do_not_pile_up_on_a_stalled_worker() {
        let (_sender, inbox) = inbox();
        let mut ends = Vec::new();
        for _ in 0..=PENDING_CONNECTIONS_MAX {
            let (far, near) = connection().await;
            let response = async |mut near: Connection| {
                near.read_u8().await.unwrap();
                near.write_u8(7).await.unwrap();
            };
            inbox.spawner().serve(near, response);
            ends.push(far);
        }
        let mut response = [0];
        ends[PENDING_CONNECTIONS_MAX]
            .read_exact(&mut response)
            .unwrap();
        assert_eq!(response, [7]);
        drop(inbox);
        assert!(ends[0].read_exact(&mut response).is_err(), "it has waited");
    }
}
