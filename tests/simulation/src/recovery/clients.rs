//! The clients that run through the disaster. Each write has a key of its own, so every loss is visible.

use crate::check::linearizable::SKEW_MAX_MS;
use crate::machine::{EPOCH_MS, Machine, PD_MEMBERS};
use crate::run::{finish, unless_violated};
use crate::scheduler::Shared;
use crate::sdk_runtime::SimulatedRuntime;
use crate::world::World;
use bytes::Bytes;
use futures::TryStreamExt;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{Api, Client, Error, Options, ScanOptions};
use yadkv_proto::pdpb::{AllocIdRequest, AllocIdResponse};
use yadkv_proto::recoverypb::NewRegion;

/// The first letters of the writers' keys, which lie between the nemesis's split keys.
pub(super) const LETTERS: [char; 8] = ['a', 'b', 'd', 'g', 'h', 'j', 'm', 'p'];
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Clone)]
pub(super) struct Clients {
    pub(super) client: Client,
    scheduler: Shared,
    observed: Arc<Mutex<Observed>>,
}

#[derive(Default)]
struct Observed {
    /// The acknowledged keys, with the true Unix time in milliseconds.
    writes: Vec<(Bytes, u64)>,
    /// The last timestamp and the last id.
    issued: (u64, u64),
    is_paused: bool,
    is_stopped: bool,
}

/// A loss that a dry run has reported.
#[derive(Debug)]
pub(super) struct Loss {
    pub(super) region: NewRegion,
    /// The true Unix time at which the recovery was complete. It excuses no later write.
    pub(super) until_ms: u64,
}

/// Connects a client on the given machine.
pub(super) fn connect(world: &mut World, number: usize) -> Result<Client, String> {
    let runtime = SimulatedRuntime {
        scheduler: world.scheduler.clone(),
        machine: Machine::Client(number),
        copies: None,
    };
    finish(world, "connecting", async move {
        let options = Options {
            api: Api::V1,
            timeout: CALL_TIMEOUT,
            attempt_timeout: Duration::from_millis(500),
            ..Options::default()
        };
        let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
        Client::connect_with(Arc::new(runtime), endpoints, options)
            .await
            .map_err(|error| error.to_string())
    })
}

impl Clients {
    pub(super) fn start(world: &mut World) -> Result<Self, String> {
        let scheduler = world.scheduler.clone();
        let client = connect(world, 0)?;
        let clients = Self {
            client,
            scheduler,
            observed: Arc::default(),
        };
        LETTERS
            .into_iter()
            .for_each(|letter| world.spawn(0, clients.clone().write(letter)));
        world.spawn(0, clients.clone().draw_numbers());
        Ok(clients)
    }

    /// Waits for a random time, and returns false once the clients must stop.
    async fn continues(&self) -> bool {
        let runtime = self.client.runtime();
        loop {
            runtime
                .sleep(Duration::from_millis(runtime.random() % 300))
                .await;
            let observed = self.observed.lock();
            if !observed.is_paused {
                return !observed.is_stopped;
            }
        }
    }

    /// Runs `action` while the clients send no new requests, which replicas need to become identical.
    pub(super) fn pause_during<T>(&self, action: impl FnOnce() -> T) -> T {
        self.observed.lock().is_paused = true;
        let result = action();
        self.observed.lock().is_paused = false;
        result
    }

    async fn write(self, letter: char) {
        let mut number = 0;
        while self.continues().await {
            number += 1;
            let key = Bytes::from(format!("{letter}{number}"));
            self.put(&self.client, key).await;
        }
    }

    /// Writes a new key through any client, and expects it to survive if that succeeds.
    pub(super) async fn put(&self, client: &Client, key: Bytes) {
        if client.raw().put(key.clone(), "v").await.is_ok() {
            let now_ms = EPOCH_MS + self.scheduler.lock().now / 1_000_000;
            self.observed.lock().writes.push((key, now_ms));
        }
    }

    async fn draw_numbers(self) {
        let admin = self.client.admin();
        while self.continues().await {
            let id = admin
                .ask::<AllocIdResponse>("id", |header| AllocIdRequest { header, count: 1 }.into())
                .await;
            let next = match (self.client.timestamp().await.map(|ts| ts.version()), id) {
                (Ok(ts) | Err(Error::TimestampFallback { now: ts, .. }), Ok(id)) => (ts, id.id),
                _ => continue,
            };
            let last = std::mem::replace(&mut self.observed.lock().issued, next);
            if next.0 <= last.0 || next.1 <= last.1 {
                self.scheduler.lock().violated(format!(
                    "the timestamp and id {next:?} does not follow {last:?}"
                ));
            }
        }
    }

    /// Stops the clients, once PD has served them again.
    pub(super) fn stop(&self, world: &mut World) -> Result<(), String> {
        let before = self.observed.lock().issued;
        let is_served = unless_violated(world, |world| {
            world.run_until(Duration::from_secs(60), |_| {
                self.observed.lock().issued != before
            })
        })?;
        self.observed.lock().is_stopped = true;
        is_served
            .then_some(())
            .ok_or("PD does not serve after the recovery".into())
    }

    /// Compares the lost writes with the reports. Returns the numbers of all writes and of the lost ones.
    pub(super) async fn check(
        self,
        losses: Vec<Loss>,
        held: BTreeSet<Bytes>,
    ) -> Result<(usize, usize), String> {
        let keys = self
            .client
            .raw()
            .scan("", "", ScanOptions::default())
            .map_ok(|pair| pair.key);
        let keys: BTreeSet<Bytes> = keys
            .try_collect()
            .await
            .map_err(|error| error.to_string())?;
        let writes = &self.observed.lock().writes;
        let lost: Vec<_> = writes
            .iter()
            .filter(|(key, _)| !keys.contains(key))
            .collect();
        for (key, at_ms) in &lost {
            if held.contains(key) {
                return Err(format!(
                    "the write of {key:?}, which a survivor held, is lost"
                ));
            }
            let covers = |Loss { region, until_ms }: &Loss| {
                region.range().contains(key)
                    && region.applied_ms <= at_ms + SKEW_MAX_MS as u64
                    && at_ms <= until_ms
            };
            if !losses.iter().any(covers) {
                return Err(format!(
                    "the write of {key:?} at {at_ms} is lost, but the reports have only {losses:?}"
                ));
            }
        }
        Ok((writes.len(), lost.len()))
    }
}
