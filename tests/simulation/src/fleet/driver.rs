//! Drives a real single-member PD on in-memory disks, synchronously, for [`super::Fleet`].

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_consensus::{LogStore, Start};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine};
use yadkv_placement_core::schedule::operator::Operator;
use yadkv_placement_core::{
    AdminCommand, Config, FAMILIES, Input, Leadership, Member, RequestError,
};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::pdpb::RegionHeartbeatResponse;
use yadkv_proto::time::{Moment, Now};

/// The wall clock at the start, in Unix milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;
const CACHE_BYTES: usize = 1 << 20;

/// A PD member with its disks and responses.
pub(super) struct Driver {
    member: Member,
    config: Config,
    kv: Memory,
    log: Memory,
    answers: Arc<Mutex<Vec<Result<PdResponse, RequestError>>>>,
}

pub(super) fn at(ms: u64) -> Now {
    Now {
        moment: Moment::default().after(Duration::from_millis(ms)),
        wall_ms: EPOCH_MS + ms,
    }
}

fn open(config: &Config, kv: &Memory, log: &Memory, start: Start, now_ms: u64) -> Member {
    let log = LogStore::open(Arc::new(log.clone()), CACHE_BYTES).expect("the log store opens");
    let kv = Arc::new(kv.clone());
    Member::open(config.clone(), 1, kv, log, start, at(now_ms)).expect("the member opens")
}

impl Driver {
    pub(super) fn new(config: Config) -> Self {
        let kv = Memory::new(FAMILIES.len());
        let log = Memory::new(yadkv_consensus::FAMILIES.len());
        Self {
            member: open(&config, &kv, &log, Start::Bootstrap, 0),
            config,
            kv,
            log,
            answers: Arc::default(),
        }
    }

    /// Restarts the member from its disks.
    pub(super) fn restart(&mut self, now_ms: u64) {
        self.config.boot_id += 1;
        self.member = open(&self.config, &self.kv, &self.log, Start::Restart, now_ms);
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        self.member.handle(Input::Tick, at(now_ms));
        while self.member.has_scheduling_work() {
            self.member.handle(Input::ContinueScheduling, at(now_ms));
        }
        self.turn(now_ms);
    }

    /// Sends a request and returns an immediate response. A deferred response, as some heartbeats
    /// get, is dropped.
    pub(super) fn request(
        &mut self,
        request: impl Into<PdRequest>,
        now_ms: u64,
    ) -> Option<PdResponse> {
        let answers = self.answers.clone();
        answers.lock().clear();
        let slot = answers.clone();
        let reply = Box::new(move |answer| slot.lock().push(answer));
        self.member
            .handle(Input::Request(request.into(), reply), at(now_ms));
        self.turn(now_ms);
        let answer = answers.lock().pop();
        answer.and_then(Result::ok)
    }

    pub(super) fn order(&mut self, order: AdminCommand, now_ms: u64) -> Result<(), RequestError> {
        self.call(|reply| Input::Admin(order, reply), now_ms)
    }

    /// Delivers an input that PD answers without waiting for stores.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        input: impl FnOnce(Box<dyn FnOnce(Result<T, RequestError>) + Send>) -> Input,
        now_ms: u64,
    ) -> Result<T, RequestError> {
        let outcome = Arc::new(Mutex::new(None));
        let slot = outcome.clone();
        let reply = Box::new(move |answer| *slot.lock() = Some(answer));
        self.member.handle(input(reply), at(now_ms));
        self.turn(now_ms);
        let answer = outcome.lock().take();
        answer.unwrap_or(Err(RequestError::Unavailable("PD has not answered")))
    }

    /// Runs the server's Ready loop with instantaneous disks.
    fn turn(&mut self, now_ms: u64) {
        while self.member.pending() {
            let Some(mut round) = self
                .member
                .round(at(now_ms))
                .expect("the member does not fail")
            else {
                continue;
            };
            let batch = std::mem::take(&mut round.batch);
            if !batch.is_empty() {
                self.log
                    .write(batch, Durability::Synced)
                    .expect("memory engines do not fail");
            }
            self.member
                .persisted(round, at(now_ms))
                .expect("the member does not fail");
        }
        if let Some(index) = self.member.flush(at(now_ms)) {
            self.kv.sync().expect("memory engines do not fail");
            self.member.handle(Input::Durable(index), at(now_ms));
        }
    }

    /// Takes the new operators that PD pushes to region leaders.
    pub(super) fn pushes(&mut self) -> Vec<RegionHeartbeatResponse> {
        let pushes = self.member.take_pushes();
        pushes.into_iter().map(|(_, response)| response).collect()
    }

    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    pub(super) fn running(&self) -> Vec<&Operator> {
        match self.member.leadership() {
            Leadership::Leader(leadership) => leadership.operators().running().collect(),
            _ => Vec::new(),
        }
    }
}
