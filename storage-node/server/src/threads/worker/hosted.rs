//! A Raft worker with its inbox and timers, which can move from one thread to another between two rounds.

use super::effects::EffectChannels;
use crate::clock;
use crate::config::Config;
use crate::metrics::raft::WORKER_IS_BEHIND;
use crate::router::{Mailbox, Message};
use crossbeam::channel::Receiver;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use yadkv_metrics::gauge_value;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::health::disk_stall::StallDetector;
use yadkv_storage_core::raftstore::inspect::PendingRequests;
use yadkv_storage_core::raftstore::message::{Input, LifecycleInput, Round, StoreInput};
use yadkv_storage_core::raftstore::worker::Worker;
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::request::stage::Stage;

/// Maximum inputs per round.
const DRAIN_MAX: usize = 4096;
const INPUTS_PER_CLOCK_READ: usize = 16;

pub struct HostedWorker {
    pub(super) worker: Worker,
    pub(super) inbox: Receiver<Message>,
    /// The message that has ended its thread's wait, which comes before those in the inbox.
    pub(super) first_message: Option<Message>,
    mailbox: Arc<Mailbox>,
    channels: EffectChannels,
    settings: watch::Receiver<Config>,
    tick: Duration,
    pub(super) next_tick: Instant,
    /// True if the worker has had an input since its last round.
    has_input: bool,
    reported: Reported,
}

impl HostedWorker {
    pub fn new(
        worker: Worker,
        inbox: Receiver<Message>,
        mailbox: Arc<Mailbox>,
        channels: EffectChannels,
        settings: watch::Receiver<Config>,
    ) -> Self {
        let tick = settings.borrow().region.tick;
        Self {
            worker,
            inbox,
            first_message: None,
            mailbox,
            channels,
            settings,
            tick,
            next_tick: Instant::now() + tick,
            // Its recovery may have left effects.
            has_input: true,
            reported: Reported::default(),
        }
    }

    /// Handles the waiting inputs. `blocked_since` is the time since which the log has kept the thread from them.
    pub(super) fn take_inputs(&mut self, blocked_since: Option<Moment>) -> Result<(), StoreError> {
        self.drain(blocked_since)?;
        self.take_mail()
    }

    pub(super) fn wants_round(&self) -> bool {
        self.has_input || self.worker.wants_round()
    }

    /// Runs a round, and adds the messages that need no sync to `send`.
    pub(super) fn round(&mut self, send: &mut Vec<Envelope>) -> Round {
        self.has_input = false;
        let mut round = self.worker.round(clock::now());
        append(send, std::mem::take(&mut round.send_now));
        append(send, std::mem::take(&mut round.effects.send));
        round
    }

    pub(super) fn execute_effects(&mut self, round: &mut Round) {
        std::mem::take(&mut round.effects).route(&mut self.channels);
    }

    /// Missed ticks count once, so a stall cannot trigger a burst of elections.
    pub(super) fn tick_if_due(
        &mut self,
        at: Instant,
        stalls: &StallDetector,
    ) -> Result<(), StoreError> {
        if at < self.next_tick {
            return Ok(());
        }
        self.next_tick = at + self.tick;
        self.has_input = true;
        let now = clock::now();
        // An error means that the node is stopping.
        if self.settings.has_changed().unwrap_or(false) {
            let wanted = self.settings.borrow_and_update().core();
            self.worker
                .handle(Input::Store(StoreInput::Configure(Box::new(wanted))), now)?;
        }
        let stall = stalls.is_stalled(now.moment);
        self.worker
            .handle(Input::Store(StoreInput::DiskStalled(stall)), now)?;
        self.worker.handle(Input::Tick, now)?;
        self.update_metrics();
        Ok(())
    }

    fn take_mail(&mut self) -> Result<(), StoreError> {
        let mail = self.mailbox.take();
        self.has_input |= !(mail.applied.is_empty()
            && mail.lifecycle_done.is_empty()
            && mail.split_peers.is_empty());
        if !mail.applied.is_empty() {
            let applied = mail.applied.into_values().collect();
            self.worker.handle(Input::Applied(applied), clock::now())?;
        }
        // Lifecycle results must follow the apply results that preceded them.
        if !mail.lifecycle_done.is_empty() {
            self.worker.handle(
                Input::Lifecycle(LifecycleInput::Done(mail.lifecycle_done)),
                clock::now(),
            )?;
        }
        if !mail.split_peers.is_empty() {
            self.worker.handle(
                Input::Lifecycle(LifecycleInput::StartSplitPeers(mail.split_peers)),
                clock::now(),
            )?;
        }
        Ok(())
    }

    fn drain(&mut self, blocked_since: Option<Moment>) -> Result<(), StoreError> {
        let first = self.first_message.take().into_iter();
        let messages = first.chain(self.inbox.try_iter()).take(DRAIN_MAX);
        let mut inputs = messages.filter_map(Message::input);
        let mut taken = Vec::new();
        while let Some(now) = take_some(&mut inputs, &mut taken) {
            self.has_input = true;
            for input in taken.drain(..) {
                if let Some((since, responder)) = blocked_since.zip(input.responder()) {
                    responder.enter_at(Stage::Fsync, since);
                    responder.enter_at(Stage::Queue, now.moment);
                }
                self.mailbox.taken(&input);
                self.worker.handle(*input, now)?;
            }
        }
        Ok(())
    }

    fn update_metrics(&mut self) {
        let reported = &mut self.reported;
        let metrics = &self.channels.metrics;
        let (tasks, evicted, bytes) = self.channels.apply.waiting();
        metrics.apply.queue.set(gauge_value(tasks));
        metrics.apply.queue_evicted.set(gauge_value(evicted));
        metrics.apply.queue_bytes.set(gauge_value(bytes));
        let waiting = self.worker.pending_requests();
        let before = std::mem::replace(&mut reported.waiting, waiting);
        metrics.raft.update_pending(waiting, before);
        let hibernating = self.worker.hibernating();
        let before = std::mem::replace(&mut reported.hibernating, hibernating);
        metrics.raft.update_hibernating(hibernating, before);
        let unread = self.mailbox.dropped();
        if unread > 0 {
            let counter = &metrics.raft.dropped_messages;
            counter
                .with_label_values(&[WORKER_IS_BEHIND])
                .inc_by(unread);
        }
        for (reason, total) in self.worker.dropped() {
            let before = reported.dropped.insert(reason, *total).unwrap_or(0);
            metrics
                .raft
                .dropped_messages
                .with_label_values(&[reason])
                .inc_by(total - before);
        }
    }
}

/// Envelopes are large, so the first ones stay where they are.
pub(super) fn append(all: &mut Vec<Envelope>, mut more: Vec<Envelope>) {
    if all.is_empty() {
        *all = more;
    } else {
        all.append(&mut more);
    }
}

/// Takes the next few inputs and only then reads the clock. A follower refuses votes for a period
/// from that time. If it were earlier than the leader's send time, the period could end before the
/// leader's lease.
fn take_some<T>(inputs: impl Iterator<Item = T>, taken: &mut Vec<T>) -> Option<Now> {
    taken.extend(inputs.take(INPUTS_PER_CLOCK_READ));
    (!taken.is_empty()).then(clock::now)
}

/// The values that this worker last added to the metrics.
#[derive(Default)]
struct Reported {
    dropped: BTreeMap<&'static str, u64>,
    waiting: PendingRequests,
    hibernating: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_input_is_handled_at_a_time_before_it_came() {
        let mut arrivals =
            std::iter::repeat_with(clock::moment).take(3 * INPUTS_PER_CLOCK_READ + 1);
        let (mut taken, mut handled) = (Vec::new(), 0);
        while let Some(now) = take_some(&mut arrivals, &mut taken) {
            handled += taken.len();
            assert!(taken.drain(..).all(|arrived| arrived <= now.moment));
        }
        assert_eq!(handled, 3 * INPUTS_PER_CLOCK_READ + 1);
    }
}
