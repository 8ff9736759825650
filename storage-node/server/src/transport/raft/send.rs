//! The sending end of a Raft connection.
//!
//! On a failure, the task reports the store as unreachable, backs off, drops the queued messages
//! and reconnects. The backoff resets only after a connection has lasted, because the receiver may
//! reject one after accepting it.

use super::Shared;
use super::budget::Share;
use super::wire::{FrameWriter, PREFACE, REASON_BYTES_MAX, codec};
use crate::router::entry_bytes;
use crate::transport::KEEP_ALIVE;
use bytes::{BufMut, BytesMut};
use futures::StreamExt;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant as TokioInstant, MissedTickBehavior, timeout};
use tokio_util::codec::FramedRead;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::StoreId;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_tls::Connection;
use yadkv_util::LogThrottle;

/// Messages packed into one frame.
const ENVELOPES_MAX: usize = 4096;
/// Entry bytes after which a frame is full. Its last message may exceed this.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// A buffer that has grown beyond this is freed.
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// Each failure is reported to every worker, so a store that stays down is tried only about once a second.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time without progress after which a write, or unacknowledged TCP data, fails the connection.
const STALL_MAX: Duration = Duration::from_secs(4);
/// Ping intervals without a pong after which the connection fails.
const PINGS_MAX: u32 = 1;
/// The same for pings behind a backlog, which a 10 Mbit/s link needs time to deliver.
const PINGS_MAX_BEHIND: u32 = 5;
/// The bytes ahead of a ping that count as a backlog.
const BEHIND_BYTES: usize = 256 << 10;
/// The wait for the receiver's error message after a failed write.
const CLOSE_REASON_WAIT: Duration = Duration::from_millis(200);

pub(super) async fn run(
    shared: Arc<Shared>,
    store: StoreId,
    queue: mpsc::Receiver<Vec<Envelope>>,
    share: Share,
) {
    let mut waiting = SendQueue {
        queue,
        share,
        opened: VecDeque::new(),
    };
    let mut backoff = BACKOFF;
    let mut warnings = LogThrottle::default();
    loop {
        let ended = tokio::select! {
            () = shared.stop.cancelled() => return,
            ended = stream(&shared, store, &mut waiting) => ended,
        };
        match ended {
            Ended::QueueClosed => return,
            Ended::Failed { lasted, reason } => {
                backoff.reset_if_lasted(lasted);
                // With TLS, this is the only sign of an untrusted certificate.
                match shared.tls.is_on().then(|| warnings.warn()).flatten() {
                    Some(_) => tracing::warn!(store = store.0, reason, "store is unreachable"),
                    None => tracing::debug!(store = store.0, reason, "store is unreachable"),
                }
            }
        }
        (shared.unreachable)(store);
        tokio::select! {
            () = shared.stop.cancelled() => return,
            () = tokio::time::sleep(backoff.delay(fastrand::u64(..))) => {}
        }
        waiting.clear();
    }
}

/// The queued messages of one store. Taking them releases their budget.
struct SendQueue {
    queue: mpsc::Receiver<Vec<Envelope>>,
    share: Share,
    /// The rest of the bundle that was taken from the queue last.
    opened: VecDeque<Envelope>,
}

impl SendQueue {
    /// Waits for a message. Returns `None` once the queue is closed.
    async fn any(&mut self) -> Option<()> {
        while self.opened.is_empty() {
            self.opened = self.queue.recv().await?.into();
        }
        Some(())
    }

    /// Takes the messages of one frame. They are visited in place, because envelopes are large.
    fn take_frame(&mut self, mut visit: impl FnMut(&Envelope)) {
        let mut bytes = 0;
        let mut count = 0;
        while bytes < FRAME_BYTES_MAX && count < ENVELOPES_MAX {
            if let Some(envelope) = self.opened.front() {
                visit(envelope);
                bytes += entry_bytes(envelope);
                count += 1;
                self.opened.drain(..1);
            } else if let Ok(bundle) = self.queue.try_recv() {
                self.opened = bundle.into();
            } else {
                break;
            }
        }
        self.share.release(bytes);
    }

    fn clear(&mut self) {
        while !self.opened.is_empty() || !self.queue.is_empty() {
            self.take_frame(|_| ());
        }
    }
}

enum Ended {
    QueueClosed,
    Failed { lasted: Duration, reason: String },
}

async fn stream(shared: &Shared, store: StoreId, waiting: &mut SendQueue) -> Ended {
    let failed = |reason| Ended::Failed {
        lasted: Duration::ZERO,
        reason,
    };
    let Some(address) = shared.resolver.resolve(store).await else {
        return failed("its address is unknown".into());
    };
    let connector = shared.tls.peers().gives_up_after(STALL_MAX);
    let connection = match timeout(CONNECT_TIMEOUT, connector.dial(&address)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return failed(error.to_string()),
        Err(_) => return failed(format!("no connection within {CONNECT_TIMEOUT:?}")),
    };
    let begin = Instant::now();
    match send_frames(shared, connection, waiting).await {
        None => Ended::QueueClosed,
        Some(reason) => Ended::Failed {
            lasted: begin.elapsed(),
            reason,
        },
    }
}

/// Sends frames and pings. Returns the failure reason, or `None` once the queue is closed.
async fn send_frames(
    shared: &Shared,
    connection: Connection,
    waiting: &mut SendQueue,
) -> Option<String> {
    let (reader, mut writer) = tokio::io::split(connection);
    let pongs = AtomicUsize::new(0);
    let mut replies = std::pin::pin!(read_replies(reader, &pongs));
    let mut pings = tokio::time::interval_at(TokioInstant::now() + KEEP_ALIVE, KEEP_ALIVE);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut tracker = PingTracker::default();
    let mut buffer = BytesMut::from(&PREFACE[..]);
    loop {
        if let Err(error) = send(&mut writer, &buffer).await {
            // The receiver's message is more informative than the write error.
            let close_reason = timeout(CLOSE_REASON_WAIT, &mut replies).await;
            return Some(close_reason.unwrap_or_else(|_| error.to_string()));
        }
        if buffer.capacity() > BUFFER_BYTES_MAX {
            buffer = BytesMut::new();
        }
        tokio::select! {
            biased;
            reason = &mut replies => return Some(reason),
            _ = pings.tick() => {
                if let Some(reason) = tracker.check_timeout(pongs.swap(0, Ordering::Relaxed)) {
                    return Some(reason);
                }
                buffer.clear();
                buffer.put_u32(0);
            }
            any = waiting.any() => {
                any?;
                let mut frame = FrameWriter::begin(shared.cluster, &mut buffer);
                waiting.take_frame(|envelope| frame.add(envelope));
                frame.end();
                tracker.since += buffer.len();
            }
        }
    }
}

/// Tracks unanswered pings.
#[derive(Default)]
struct PingTracker {
    /// Ping intervals without a pong.
    ticks: u32,
    /// Bytes sent since the last ping.
    since: usize,
    /// Bytes sent right before each ping that is unanswered.
    before: VecDeque<usize>,
}

impl PingTracker {
    /// Records the pongs since the last ping. Call it before each ping; it returns the reason if
    /// the connection has timed out.
    fn check_timeout(&mut self, pongs: usize) -> Option<String> {
        self.before.drain(..pongs.min(self.before.len()));
        if pongs > 0 || self.before.is_empty() {
            self.ticks = 0;
        } else {
            self.ticks += 1;
        }
        let limit = if self.before.iter().sum::<usize>() > BEHIND_BYTES {
            PINGS_MAX_BEHIND
        } else {
            PINGS_MAX
        };
        if self.ticks >= limit {
            let pings = self.before.len();
            return Some(format!("{pings} pings unanswered, one each {KEEP_ALIVE:?}"));
        }
        self.before.push_back(std::mem::take(&mut self.since));
        None
    }
}

/// Counts pongs, and returns the receiver's reason for closing.
async fn read_replies(reader: ReadHalf<Connection>, pongs: &AtomicUsize) -> String {
    let mut frames = FramedRead::new(reader, codec(REASON_BYTES_MAX));
    loop {
        match frames.next().await {
            None => return "closed by the other side".into(),
            Some(Err(error)) => return error.to_string(),
            Some(Ok(empty)) if empty.is_empty() => drop(pongs.fetch_add(1, Ordering::Relaxed)),
            Some(Ok(reason)) => return String::from_utf8_lossy(&reason).into_owned(),
        }
    }
}

/// Writes all bytes, or fails if progress stalls.
async fn send(writer: &mut WriteHalf<Connection>, mut bytes: &[u8]) -> io::Result<()> {
    let stalled = |_| io::Error::new(io::ErrorKind::TimedOut, "write timed out");
    while !bytes.is_empty() {
        let written = timeout(STALL_MAX, writer.write(bytes)).await;
        let written = written.map_err(stalled)??;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        bytes = &bytes[written..];
    }
    timeout(STALL_MAX, writer.flush()).await.map_err(stalled)?
}

#[cfg(test)]
mod tests {
    use super::super::budget::Budget;
    use super::*;
    use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

    /// Queues bundles given as (messages, bytes each). The region id numbers the messages.
    fn waiting(bundles: &[(usize, usize)]) -> SendQueue {
        let (sender, queue) = mpsc::channel(bundles.len());
        let (share, mut numbers) = (Budget::new(usize::MAX).share(), 0..);
        for &(count, bytes) in bundles {
            let entry = LogEntry {
                data: vec![0; bytes].into(),
                ..LogEntry::default()
            };
            let envelope = |region_id| Envelope {
                region_id,
                message: Some(RaftMessage {
                    entries: vec![entry.clone()],
                    ..RaftMessage::default()
                }),
                ..Envelope::default()
            };
            assert!(share.reserve(count * bytes));
            let bundle = numbers.by_ref().take(count).map(envelope).collect();
            sender.try_send(bundle).expect("there is room");
        }
        SendQueue {
            queue,
            share,
            opened: VecDeque::new(),
        }
    }

    #[test]
    fn frames_are_filled_in_order_up_to_their_limits_and_give_their_bytes_back() {
        let half = FRAME_BYTES_MAX / 2;
        let mut waiting = waiting(&[(1, 1), (3, half), (ENVELOPES_MAX, 0)]);
        let mut numbers = 0..;
        for expected in [(3, half), (ENVELOPES_MAX, 0), (1, 0), (0, 0)] {
            let mut count = 0;
            waiting.take_frame(|envelope| {
                assert_eq!(Some(envelope.region_id), numbers.next());
                count += 1;
            });
            assert_eq!((count, waiting.share.used()), expected);
        }
    }

    #[test]
    fn dropped_messages_release_their_bytes() {
        let mut waiting = waiting(&[(2, FRAME_BYTES_MAX), (2, FRAME_BYTES_MAX)]);
        waiting.clear();
        assert_eq!(waiting.share.used(), 0);
    }

    #[test]
    fn backlog_after_a_ping_does_not_extend_its_timeout() {
        let mut tracker = PingTracker::default();
        assert_eq!(tracker.check_timeout(0), None, "the first ping");
        tracker.since += BEHIND_BYTES + 1;
        assert!(tracker.check_timeout(0).is_some(), "it came behind it");
    }

    #[test]
    fn backlog_before_a_ping_extends_its_timeout() {
        let mut tracker = PingTracker::default();
        assert_eq!(tracker.check_timeout(0), None);
        tracker.since += BEHIND_BYTES + 1;
        assert_eq!(tracker.check_timeout(1), None, "this ping is behind it");
        for _ in 1..PINGS_MAX_BEHIND {
            assert_eq!(tracker.check_timeout(0), None);
        }
        assert!(tracker.check_timeout(0).is_some());
    }

    #[test]
    fn late_pong_counts() {
        let mut tracker = PingTracker::default();
        tracker.since += BEHIND_BYTES + 1;
        assert_eq!(tracker.check_timeout(0), None);
        assert_eq!(tracker.check_timeout(0), None);
        assert_eq!(tracker.check_timeout(1), None, "to the first of two");
        assert!(
            tracker.check_timeout(0).is_some(),
            "nothing was before the other"
        );
    }
}
