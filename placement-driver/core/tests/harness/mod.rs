//! A small deterministic PD cluster with in-memory engines, a virtual clock, and a network that
//! delays, partitions and drops messages.
//!
//! Each simulated millisecond delivers the due messages and ticks, and then runs every member's
//! driver loop until it is idle.
#![allow(unreachable_pub)]

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use yadkv_consensus::{LogStore, Start};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine};
use yadkv_placement_core::key_text;
use yadkv_placement_core::service::query::overview::append;
use yadkv_placement_core::{
    AdminCommand, Config, FAMILIES, Input, Member, MemberAddress, OpenError, Overview, RequestError,
};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{Peer, Region, Store, StoreLabel};
use yadkv_proto::pdpb::{AllocIdRequest, PutStoreRequest, RequestHeader, TsoRequest};
use yadkv_proto::placementpb::{Tune, tune};
use yadkv_proto::release;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{Envelope, JoinMemberRequest, MemberPlace};

/// The initial wall clock, in milliseconds since the Unix epoch.
pub const EPOCH_MS: u64 = 1_700_000_000_000;
/// The timestamp of the start. Scenarios give safe points relative to it.
pub const FIRST_TIMESTAMP: u64 = Ts::first_of_ms(EPOCH_MS).0;
const LATENCY_MS: u64 = 2;
const TICK_MS: u64 = 100;

pub struct Host {
    pub member: Option<Member>,
    pub kv: Memory,
    pub raft: Memory,
    /// The offset of this machine's wall clock.
    pub skew_ms: i64,
    /// The point at which it loses power during its next snapshot installation.
    pub crash_point: Option<CrashPoint>,
    /// A single pause between handling inputs and the next round's clock reading.
    pub pause_ms: u64,
    /// The sum of all pauses, which passed only on this machine. Taking it back would extend
    /// leases.
    paused_ms: u64,
    /// The directory's incarnation.
    pub incarnation: u64,
    /// The state, log and incarnation of the last lost directory.
    older: Option<(Memory, Memory, u64)>,
    /// The number of directories lost.
    lost: u64,
    boots: u64,
    /// The members at the time it joined.
    joined_members: Option<Vec<MemberAddress>>,
}

impl Host {
    fn new(incarnation: u64) -> Self {
        Self {
            member: None,
            kv: Memory::new(FAMILIES.len()),
            raft: Memory::new(yadkv_consensus::FAMILIES.len()),
            skew_ms: 0,
            crash_point: None,
            pause_ms: 0,
            paused_ms: 0,
            incarnation,
            older: None,
            lost: 0,
            boots: 0,
            joined_members: None,
        }
    }
}

/// A crash point in a snapshot installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    /// The state is replaced, but the log is not reset.
    BeforeLog,
    /// The log is reset, but the marker is not deleted.
    AfterLog,
}

/// A filter that may modify a message, and returns the number of copies to deliver.
pub type Tamper = Box<dyn FnMut(&mut Envelope) -> usize>;

pub struct Harness {
    pub hosts: BTreeMap<u64, Host>,
    pub now_ms: u64,
    pub config: Config,
    /// The members that are partitioned from all others.
    pub partitioned: BTreeSet<u64>,
    pub tamper: Option<Tamper>,
    network: VecDeque<(u64, Envelope)>,
}

pub type Slot<T> = Arc<Mutex<Option<T>>>;
pub type Response = Result<PdResponse, RequestError>;

impl Harness {
    pub fn new(members: u64, seed: u64) -> Self {
        let list = (1..=members).map(|id| MemberAddress {
            id: PeerId(id),
            name: format!("pd{id}"),
            client_url: format!("http://pd{id}:2379"),
            peer_url: format!("http://pd{id}:2379"),
            is_learner: false,
        });
        let config = Config::new(PeerId(1), list.collect(), 1, seed);
        let mut harness = Self {
            hosts: BTreeMap::new(),
            now_ms: 0,
            config,
            partitioned: BTreeSet::new(),
            tamper: None,
            network: VecDeque::new(),
        };
        for id in 1..=members {
            harness.hosts.insert(id, Host::new(100 + id));
        }
        harness
    }

    /// Sends `JoinMember` to `target`, and creates a host for the new member.
    pub fn join(
        &mut self,
        target: u64,
        address: &str,
        incarnation: u64,
    ) -> Result<u64, RequestError> {
        let request = JoinMemberRequest {
            address: address.to_owned(),
            life: incarnation,
            commands: release::COMMANDS,
            ..JoinMemberRequest::default()
        };
        let PdResponse::JoinMember(joined) = self.call(target, request)? else {
            panic!("unexpected response type");
        };
        let id = joined.member_id;
        let place = |member: &MemberPlace| MemberAddress {
            id: PeerId(member.id),
            name: format!("pd{}", member.id),
            client_url: format!("http://{}", member.address),
            peer_url: format!("http://{}", member.address),
            is_learner: member.id == id,
        };
        let mut host = Host::new(incarnation);
        host.joined_members = Some(joined.members.iter().map(place).collect());
        self.hosts.insert(id, host);
        Ok(id)
    }

    pub fn now(&self, id: u64) -> Now {
        let wall_ms = (EPOCH_MS + self.now_ms).saturating_add_signed(self.hosts[&id].skew_ms);
        // Each machine's monotonic clock has its own origin.
        Now {
            moment: Moment((self.now_ms + self.hosts[&id].paused_ms + id * 1_000_000) * 1_000_000),
            wall_ms,
        }
    }

    pub fn start_all(&mut self) {
        for id in self.ids() {
            self.start(id).expect("a fresh or healthy member starts");
        }
    }

    pub fn ids(&self) -> Vec<u64> {
        self.hosts.keys().copied().collect()
    }

    pub fn start(&mut self, id: u64) -> Result<(), OpenError> {
        let now = self.now(id);
        let mut config = self.config.clone();
        let host = self.hosts.get_mut(&id).expect("the member exists");
        host.boots += 1;
        config.member = PeerId(id);
        if let Some(reported) = &host.joined_members {
            config.members.clone_from(reported);
        }
        config.boot_id = host.boots;
        config.seed = config.seed.wrapping_mul(31).wrapping_add(id);
        let log = LogStore::open(Arc::new(host.raft.clone()), 1 << 20)?;
        let start = if host.boots == 1 {
            Start::Bootstrap
        } else {
            Start::Restart
        };
        host.member = Some(Member::open(
            config,
            host.incarnation,
            Arc::new(host.kv.clone()),
            log,
            start,
            now,
        )?);
        Ok(())
    }

    /// Kills a member. With `power_loss`, unsynced writes are lost.
    pub fn kill(&mut self, id: u64, power_loss: bool) {
        let host = self.hosts.get_mut(&id).expect("the member exists");
        host.member = None;
        if power_loss {
            host.kv.power_loss(0);
            host.raft.power_loss(0);
        } else {
            host.kv.restart();
            host.raft.restart();
        }
    }

    /// Replaces a stopped member's directory with an empty one.
    pub fn lose_directory(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).expect("the member exists");
        assert!(host.member.is_none(), "it is down");
        let kv = std::mem::replace(&mut host.kv, Memory::new(FAMILIES.len()));
        let raft = Memory::new(yadkv_consensus::FAMILIES.len());
        let raft = std::mem::replace(&mut host.raft, raft);
        host.older = Some((kv, raft, host.incarnation));
        host.lost += 1;
        (host.incarnation, host.boots) = (100 * (host.lost + 1) + id, 0);
    }

    /// Restores the directory that a stopped member had lost.
    pub fn restore_directory(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).expect("the member exists");
        assert!(host.member.is_none(), "it is down");
        let older = host.older.take().expect("the member has lost a directory");
        (host.kv, host.raft, host.incarnation) = older;
        host.boots = 1;
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.hosts[&id].member.as_ref()
    }

    /// Returns the reachable serving leader with the highest term.
    pub fn leader(&self) -> Option<u64> {
        let leads = |id: &u64| {
            !self.partitioned.contains(id) && self.member(*id).is_some_and(Member::is_leader)
        };
        let term = |id: &u64| self.member(*id).map(|member| member.term().0);
        self.ids().into_iter().filter(leads).max_by_key(term)
    }

    pub fn input(&mut self, id: u64, input: Input) {
        let now = self.now(id);
        if let Some(member) = &mut self.hosts.get_mut(&id).expect("the member exists").member {
            member.handle(input, now);
        }
    }

    /// Advances time by one millisecond.
    pub fn step(&mut self) {
        self.now_ms += 1;
        while self
            .network
            .front()
            .is_some_and(|(due, _)| *due <= self.now_ms)
        {
            let Some((_, mut envelope)) = self.network.pop_front() else {
                break;
            };
            let tamper = self.tamper.as_mut();
            let copies = tamper.map_or(1, |tamper| tamper(&mut envelope));
            let ends = [
                envelope.from.map_or(0, |peer| peer.id),
                envelope.to.map_or(0, |peer| peer.id),
            ];
            if !ends.iter().any(|end| self.partitioned.contains(end))
                && self.hosts.contains_key(&ends[1])
            {
                let receiver = self.member(ends[1]);
                if receiver.is_some_and(|member| member.has_removed(PeerId(ends[0]))) {
                    self.input(ends[0], Input::Removed);
                    continue;
                }
                for _ in 0..copies {
                    self.input(ends[1], Input::Raft(envelope.clone()));
                }
            }
        }
        for id in self.ids() {
            if (self.now_ms + id * 7).is_multiple_of(TICK_MS) {
                self.input(id, Input::Tick);
            }
            self.drive(id);
        }
    }

    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.step();
        }
    }

    /// Runs the driver loop of one member.
    pub fn drive(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).expect("the member exists");
        let pause = std::mem::take(&mut host.pause_ms);
        host.paused_ms += pause;
        let mut now = self.now(id);
        now.wall_ms += pause;
        let due = self.now_ms + LATENCY_MS;
        let host = self.hosts.get_mut(&id).expect("the member exists");
        let Some(member) = &mut host.member else {
            return;
        };
        while member.pending() {
            let Some(mut round) = member.round(now).expect("memory engines do not fail here")
            else {
                continue;
            };
            let crash_point = host.crash_point.take_if(|_| round.installs_snapshot());
            if crash_point == Some(CrashPoint::BeforeLog) {
                return self.kill(id, true);
            }
            let mut send = std::mem::take(&mut round.send_now);
            let durability = if round.must_sync {
                Durability::Synced
            } else {
                Durability::Buffered
            };
            let batch = std::mem::take(&mut round.batch);
            host.raft
                .write(batch, durability)
                .expect("memory engines do not fail here");
            if crash_point == Some(CrashPoint::AfterLog) {
                return self.kill(id, true);
            }
            send.extend(
                member
                    .persisted(round, now)
                    .expect("memory engines do not fail here"),
            );
            self.network
                .extend(send.into_iter().map(|envelope| (due, envelope)));
        }
        if let Some(index) = member.flush(now) {
            host.kv.sync().expect("memory engines do not fail here");
            member.handle(Input::Durable(index), now);
        }
    }

    /// Runs until there is a serving leader and a cluster id.
    pub fn await_leader(&mut self) -> u64 {
        for _ in 0..10_000 {
            match self.leader() {
                Some(leader) if self.cluster_id() != 0 => return leader,
                _ => self.step(),
            }
        }
        panic!("no leader within 10 s");
    }

    /// Registers one store in each of these zones, waits for the first regions, and returns the store ids.
    pub fn register_stores(&mut self, zones: &[&str]) -> Vec<u64> {
        let leader = self.await_leader();
        let mut ids = Vec::new();
        for zone in zones {
            let (header, count) = (self.header(), 1);
            let Ok(PdResponse::AllocId(id)) = self.call(leader, AllocIdRequest { header, count })
            else {
                panic!("the leader allocates an id");
            };
            let request = self.registration(Store {
                id: id.id,
                address: format!("store{}:20160", id.id),
                labels: vec![StoreLabel {
                    key: "zone".into(),
                    value: (*zone).into(),
                }],
                ..Store::default()
            });
            let registered = self.call(leader, request);
            registered.expect("the leader registers the store");
            ids.push(id.id);
        }
        self.run(1000);
        ids
    }

    /// Fetches one timestamp from the leader.
    pub fn timestamp(&mut self) -> u64 {
        let leader = self.await_leader();
        let request = TsoRequest {
            header: self.header(),
            count: 1,
            ..TsoRequest::default()
        };
        let Ok(PdResponse::Tso(response)) = self.call(leader, request) else {
            panic!("the leader issues a timestamp");
        };
        let timestamp = response.timestamp.expect("the response has a timestamp");
        Ts::from(timestamp).0
    }

    pub fn cluster_id(&self) -> u64 {
        let ids = self
            .hosts
            .values()
            .filter_map(|host| host.member.as_ref()?.cluster_id());
        ids.map(|id| id.0).max().unwrap_or(0)
    }

    pub fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader {
            cluster_id: self.cluster_id(),
            ..RequestHeader::default()
        })
    }

    /// Returns the request with which a store registers.
    pub fn registration(&self, store: Store) -> PutStoreRequest {
        PutStoreRequest {
            header: of_store(self.header(), store.id),
            store: Some(release::tell(release::OLDEST, store)),
        }
    }

    /// Sends a request and returns the slot for its response.
    pub fn send(&mut self, id: u64, request: impl Into<PdRequest>) -> Slot<Response> {
        let slot = Slot::default();
        let fill = slot.clone();
        let reply = Box::new(move |response| {
            let before = fill.lock().expect("one thread").replace(response);
            assert!(before.is_none(), "a call is answered once");
        });
        self.input(id, Input::Request(request.into(), reply));
        slot
    }

    /// Sends a request and runs until the response arrives.
    pub fn call(&mut self, id: u64, request: impl Into<PdRequest>) -> Response {
        let slot = self.send(id, request);
        self.wait(&slot)
    }

    pub fn wait<T>(&mut self, slot: &Slot<T>) -> T {
        for _ in 0..4000 {
            if let Some(response) = slot.lock().expect("one thread").take() {
                return response;
            }
            self.step();
        }
        panic!("a call was not answered within 4 s");
    }

    pub fn admin(&mut self, id: u64, command: AdminCommand) -> Result<(), RequestError> {
        self.query(id, |reply| Input::Admin(command, reply))
    }

    pub fn tune(&mut self, id: u64, change: tune::Change) -> Result<(), RequestError> {
        let tune = Tune {
            change: Some(change),
            ..Tune::default()
        };
        self.query(id, |reply| Input::Tune(tune, reply))
    }

    pub fn overview(&mut self, id: u64) -> Result<Overview, RequestError> {
        let mut regions = Vec::new();
        let mut from = Some(Bytes::new());
        while let Some(key) = from {
            let next = self.query(id, |reply| Input::Regions(key, reply))?;
            from = append(&mut regions, next);
        }
        Ok(self.query(id, Input::Overview)?.with_regions(regions))
    }

    fn query<T: Send + 'static>(
        &mut self,
        id: u64,
        input: impl FnOnce(Box<dyn FnOnce(Result<T, RequestError>) + Send>) -> Input,
    ) -> Result<T, RequestError> {
        let slot: Slot<Result<T, RequestError>> = Slot::default();
        let fill = slot.clone();
        let reply = Box::new(move |response| {
            fill.lock().expect("one thread").replace(response);
        });
        self.input(id, input(reply));
        self.wait(&slot)
    }
}

/// Makes a header that of a store, which confirms PD.
pub fn of_store(header: Option<RequestHeader>, store: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        sender_id: store,
        evidence: Some(Box::default()),
        ..header?
    })
}

/// Formats a region and its leader on one line.
pub fn show_region(region: Option<&Region>, leader: Option<&Peer>) -> String {
    let Some(region) = region else {
        return "none".to_owned();
    };
    let epoch = region.region_epoch.unwrap();
    let peers: Vec<_> = region
        .peers
        .iter()
        .map(|peer| format!("{}@{}", peer.id, peer.store_id))
        .collect();
    let leader = leader.map_or("none".to_owned(), |leader| leader.store_id.to_string());
    let (start, end) = (
        key_text::escape(&region.start_key),
        key_text::escape(&region.end_key),
    );
    format!(
        "r{} [{start} .. {end}) {}.{} peers {} leader {leader}",
        region.id,
        epoch.conf_ver,
        epoch.version,
        peers.join(" ")
    )
}
