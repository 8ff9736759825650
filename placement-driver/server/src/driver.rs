//! The driver thread, which owns the core's [`Member`].
//!
//! Each iteration waits for an input or a tick, unless the scheduler has work. It first handles
//! Raft messages and requests, and then background work: batched region heartbeats, and a tick or
//! scheduler step. After each of the two it runs the Ready loop, with at most one fsync per round,
//! and publishes the member's state.
//!
//! The clock is read again for every round, after the inputs, because lease checks depend on it.
//! Missed ticks are coalesced. A fatal error stops the server. While the disk is stalled nothing is
//! sent, so the other members elect a new leader.

use crate::clock;
use crate::flush::Flusher;
use crate::handle::{Inbox, State};
use crate::member_status::advice;
use crate::metrics::Metrics;
use crate::service::heartbeats::Streams;
use crate::transport::Outgoing;
use crossbeam::channel::{Select, TryRecvError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use yadkv_access_server::Gate;
use yadkv_consensus::LogStore;
use yadkv_engine::Durability;
use yadkv_placement_core::{Fatal, Input, Member, MemberAddress, MemberStatus, SnapshotStats};
use yadkv_proto::id::Index;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::time::Now;

/// The limit on inputs handled before the next log write.
const INPUTS_MAX: usize = 1024;
/// The limit on region heartbeats per iteration, which delay requests.
const HEARTBEATS_MAX: usize = 32;
/// The batching delay for region heartbeats. A large cluster sends thousands per second, and each
/// iteration has a fixed cost.
const BATCH_DELAY: Duration = Duration::from_millis(2);
/// The time after which the oracle has timestamps again, once a large request has used up a millisecond's.
const TIMESTAMP_DELAY: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(100);

pub struct Driver {
    member: Member,
    log: LogStore,
    inbox: Inbox,
    state: watch::Sender<State>,
    outgoing: Outgoing,
    flusher: Flusher,
    streams: Streams,
    metrics: Metrics,
    gate: Gate,
    /// The index at which the gate last got the policy.
    policy_index: Option<Index>,
    /// The counters as last exported to the metrics.
    snapshot_stats: SnapshotStats,
    /// The settings as last published.
    settings: Arc<[Setting]>,
    /// The members as last published.
    members: Arc<[MemberAddress]>,
    /// The earliest time for the next batch of heartbeats.
    next_batch: Instant,
    stop: CancellationToken,
}

impl Driver {
    pub fn new(
        member: Member,
        log: LogStore,
        (inbox, state): (Inbox, watch::Sender<State>),
        (outgoing, flusher): (Outgoing, Flusher),
        streams: Streams,
        (metrics, gate): (Metrics, Gate),
        stop: CancellationToken,
    ) -> Self {
        let mut driver = Self {
            member,
            log,
            inbox,
            state,
            outgoing,
            flusher,
            streams,
            metrics,
            gate,
            policy_index: None,
            snapshot_stats: SnapshotStats::default(),
            settings: Arc::default(),
            members: Arc::default(),
            next_batch: Instant::now(),
            stop,
        };
        driver.publish();
        driver
    }

    /// Runs until the server stops or a fatal error occurs.
    pub fn run(mut self) -> Result<(), Fatal> {
        let mut next_tick = Instant::now() + TICK;
        while !self.stop.is_cancelled() {
            let continues = self.member.has_scheduling_work();
            let awaits_timestamps = self.member.has_waiting_timestamps();
            let until = if continues {
                Instant::now()
            } else if awaits_timestamps {
                next_tick.min(Instant::now() + TIMESTAMP_DELAY)
            } else {
                next_tick
            };
            self.wait(until);
            match self.inbox.try_recv() {
                Ok(first) => self.handle_inputs(first)?,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }
            let now = clock::now();
            self.handle_heartbeats(now);
            if Instant::now() >= next_tick {
                self.member.handle(Input::Tick, now);
                next_tick = Instant::now() + TICK;
            } else if continues {
                self.member.handle(Input::ContinueScheduling, now);
            } else if awaits_timestamps {
                self.member.handle(Input::ContinueTimestamps, now);
            }
            self.run_rounds()?;
        }
        self.flusher
            .failure()
            .map_or(Ok(()), |error| Err(error.into()))
    }

    /// Blocks until there is input, or until the deadline.
    fn wait(&self, until: Instant) {
        let mut select = Select::new();
        select.recv(&self.inbox.raft);
        select.recv(&self.inbox.inputs);
        let gathers = self.next_batch.min(until);
        if select.ready_deadline(gathers).is_err() && gathers < until {
            select.recv(&self.inbox.heartbeats);
            // A timeout means that the tick is due.
            let _ = select.ready_deadline(until);
        }
    }

    /// Handles inputs and runs the Ready loop at once, so that responses do not wait for background
    /// work.
    fn handle_inputs(&mut self, first: Input) -> Result<(), Fatal> {
        // Each response admits another request, which must not keep the ticks and Raft's messages waiting.
        let waiting = self.inbox.raft.len() + self.inbox.inputs.len();
        let rest = std::iter::from_fn(|| self.inbox.try_recv().ok()).take(waiting.min(INPUTS_MAX));
        for (input, now) in timed(std::iter::once(first).chain(rest)) {
            self.member.handle(input, now);
        }
        self.run_rounds()
    }

    fn handle_heartbeats(&mut self, now: Now) {
        if Instant::now() < self.next_batch {
            return;
        }
        let mut taken = 0;
        for report in self.inbox.heartbeats.try_iter().take(HEARTBEATS_MAX) {
            self.member.handle(report, now);
            taken += 1;
        }
        // After a full batch more heartbeats are waiting, so there is no delay.
        if (1..HEARTBEATS_MAX).contains(&taken) {
            self.next_batch = Instant::now() + BATCH_DELAY;
        }
    }

    fn run_rounds(&mut self) -> Result<(), Fatal> {
        while self.member.pending() {
            let Some(mut round) = self.member.round(clock::now())? else {
                continue;
            };
            self.outgoing.send(std::mem::take(&mut round.send_now));
            let batch = std::mem::take(&mut round.batch);
            let durability = if round.must_sync {
                Durability::Synced
            } else {
                Durability::Buffered
            };
            if round.must_sync || !batch.is_empty() {
                let timer = self.metrics.log_write_seconds.start_timer();
                self.log.engine().write(batch, durability)?;
                timer.observe_duration();
            }
            self.outgoing
                .send(self.member.persisted(round, clock::now())?);
        }
        if let Some(index) = self.member.flush(clock::now()) {
            self.flusher.flush(index);
        }
        for (store, operator) in self.member.take_pushes() {
            self.streams.push(store, operator);
        }
        self.publish();
        Ok(())
    }

    fn publish_policy(&mut self) {
        // A member that has just joined does not know the policy before it knows the cluster.
        let index = self
            .member
            .cluster_id()
            .map(|_| self.member.metadata_index());
        if std::mem::replace(&mut self.policy_index, index) != index {
            let cluster = self.member.cluster();
            let earlier = self.gate.table().digest();
            self.gate.publish(cluster.policy(), cluster.keyspaces());
            if self.gate.table().digest() != earlier {
                self.flusher.flush(cluster.applied().0);
            }
        }
    }

    fn publish(&mut self) {
        self.publish_policy();
        let settings = self.member.cluster().settings();
        if *self.settings != *settings {
            self.settings = settings.into();
        }
        let members = &self.member.config().members;
        if *self.members != **members {
            self.members = members.as_slice().into();
            self.outgoing.set_members(&self.members);
        }
        let state = State {
            member: self.member.config().member,
            leader: self.member.leader().cloned(),
            is_leader: self.member.is_leader(),
            term: self.member.term().0,
            cluster_id: self.member.cluster_id().unwrap_or_default().0,
            status: self.member.status(),
            is_confirmed: self.member.is_confirmed(),
            settings: self.settings.clone(),
            members: self.members.clone(),
            member_id_bound: self.member.cluster().member_id_bound(),
        };
        let regions = self.member.cluster().regions().len();
        self.inbox.regions.store(regions, Ordering::Relaxed);
        self.metrics.update(&self.member);
        self.export_snapshot_stats();
        self.state.send_if_modified(|published| {
            let changed = *published != state;
            if changed && published.status != state.status {
                self.log_status(state.status);
            }
            let led = |state: &State| (state.leader.clone(), state.is_leader, state.term);
            if led(published) != led(&state) {
                self.metrics.leader_changes.inc();
                tracing::info!(
                    leader = state.leader.as_ref().map_or("none", |leader| &leader.name),
                    leads = state.is_leader,
                    term = state.term,
                    "leadership changed"
                );
            }
            if changed {
                *published = state;
            }
            changed
        });
    }

    /// Logs a change of membership status, with advice.
    fn log_status(&self, status: MemberStatus) {
        let config = self.member.config();
        match advice(status, config.member, &config.members) {
            Some(advice) if status == MemberStatus::Waiting => tracing::info!("{advice}"),
            Some(advice) => tracing::error!("{advice}"),
            None => tracing::info!(member = config.member.0, "this member is active"),
        }
    }

    fn export_snapshot_stats(&mut self) {
        let now = self.member.snapshot_stats();
        let before = std::mem::replace(&mut self.snapshot_stats, now);
        if now == before {
            return;
        }
        for (result, count) in [
            ("sent", now.sent - before.sent),
            ("failed", now.failed - before.failed),
            ("installed", now.installed - before.installed),
        ] {
            let counter = self.metrics.state_transfers.with_label_values(&[result]);
            counter.inc_by(count);
        }
    }
}

/// Reads the clock after receiving each input. A follower withholds its vote for a period from that
/// reading; an earlier reading could end the period before the leader's lease that depends on it.
fn timed<T>(inputs: impl Iterator<Item = T>) -> impl Iterator<Item = (T, Now)> {
    inputs.map(|input| (input, clock::now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_is_read_after_each_input_arrives() {
        let arrivals = std::iter::repeat_with(clock::now).take(1000);
        let in_time = timed(arrivals).filter(|(came, now)| came.moment <= now.moment);
        assert_eq!(in_time.count(), 1000);
    }
}
