//! The hostile tenant. It sends [generated](super::generate) requests of every kind, and a few sequences that
//! chance would rarely produce. It knows its victim's timestamps and region ids, which it could guess.

use super::gate::Gate;
use super::generate::{Generator, PD_CALLS, STORE_CALLS, own_key};
use super::{HOSTILE, HOSTILE_PREFIXES, SECRET, SECRET_BOUNDARY, Shared, concat};
use crate::machine::{Machine, PD_MEMBERS};
use crate::random::Random;
use crate::world::World;
use bytes::Bytes;
use std::fmt::Debug;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_client::runtime::{CallError, Runtime};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{
    ApiVersion, Context, GetRequest, Mutation, Op, PessimisticLockRequest, PrewriteRequest,
};
use yadkv_proto::pdpb::{AllocIdRequest, QueryRegionRequest, RequestHeader};
use yadkv_proto::yadkvpb::SaveJobRequest;

const TASKS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(2);

struct Hostile {
    gate: Gate,
    /// Stands for the tenant's guesses: it tells the routes of all keys, and nothing else.
    informant: Client,
    shared: Shared,
    random: Random,
    header: RequestHeader,
    last_id: u64,
    /// The kinds of calls take turns, because a run of random ones often leaves one out.
    store_turn: usize,
    pd_turn: usize,
}

pub(super) fn start(world: &mut World, gate: &Gate, informant: &Client, shared: &Shared) {
    let mut members = world.pds.iter().filter_map(|pd| pd.process.as_ref());
    let cluster_id = members
        .find_map(|process| process.member.cluster_id())
        .unwrap_or_default()
        .0;
    for task in 0..TASKS {
        let mut hostile = Hostile {
            gate: gate.clone(),
            informant: informant.clone(),
            shared: shared.clone(),
            random: Random::new(gate.random()),
            header: RequestHeader {
                cluster_id,
                caller_component: "yadkv-tenant:blog".into(),
                ..RequestHeader::default()
            },
            last_id: 1,
            store_turn: task * STORE_CALLS.len() / TASKS,
            pd_turn: task * PD_CALLS.len() / TASKS,
        };
        world.spawn(HOSTILE, async move {
            loop {
                hostile.gate.sleep_up_to(40).await;
                hostile.attack().await;
            }
        });
    }
}

impl Hostile {
    /// Returns `None` if a fault has cut the attack short.
    async fn attack(&mut self) -> Option<()> {
        let now = self.informant.timestamp().await.ok()?.version();
        let mut timestamps = Vec::from_iter(self.shared.lock().timestamps.iter().copied());
        // A timestamp of a victim that has stalled would only be refused.
        timestamps.push(now);
        let home = Bytes::from_static(self.random.pick(&HOSTILE_PREFIXES));
        let stolen_ts = self.random.pick(&timestamps[..timestamps.len().min(3)]);
        match self.random.below(100) {
            0..12 => self.imitate(&home, stolen_ts).await,
            12..15 => self.leave_cycle(&home, stolen_ts).await,
            15..18 => self.wait_as_victim(&home, &timestamps).await,
            18..21 => self.bisect().await,
            21..23 => self.take_job_ids().await,
            23..50 => self.call_pd(home, timestamps).await,
            _ => self.call_store(home, timestamps).await,
        }
    }

    async fn call_store(&mut self, mut home: Bytes, timestamps: Vec<u64>) -> Option<()> {
        let call = &STORE_CALLS[self.store_turn % STORE_CALLS.len()];
        self.store_turn += 1;
        if call.message.contains("Raw") {
            home = concat(b"r", &home[1..]);
        }
        let target = if self.random.chance(150) {
            Bytes::from_static(SECRET_BOUNDARY)
        } else {
            own_key(&mut self.random, &home)
        };
        let mut context = self.context(&target).await?;
        if self.random.chance(200) {
            context.resolved_locks = timestamps.clone();
            context.request_source = yadkv_proto::access::MAINTENANCE.into();
        }
        if self.random.chance(50) {
            context.region_epoch = Some(Default::default());
        }
        let store = context.peer?.store_id;
        let request = self
            .generator(home, context, timestamps)
            .store_request(call);
        self.send(store, request).await.map(drop)
    }

    async fn call_pd(&mut self, home: Bytes, timestamps: Vec<u64>) -> Option<()> {
        let call = &PD_CALLS[self.pd_turn % PD_CALLS.len()];
        self.pd_turn += 1;
        let context = self.context(SECRET_BOUNDARY).await?;
        let request = self.generator(home, context, timestamps).pd_request(call);
        self.ask(request).await.map(drop)
    }

    fn generator(&mut self, home: Bytes, context: Context, timestamps: Vec<u64>) -> Generator<'_> {
        Generator {
            random: &mut self.random,
            home,
            header: self.header.clone(),
            timestamps,
            ids: vec![context.region_id, self.last_id],
            context,
        }
    }

    /// Leaves a lock with the victim's timestamp, and makes the store resolve it.
    async fn imitate(&mut self, home: &[u8], start_ts: u64) -> Option<()> {
        let key = own_key(&mut self.random, home);
        // The transaction commits if it has no other key, and is rolled back otherwise.
        let missing = self.random.chance(500).then(|| concat(home, b"missing"));
        let prewrite = PrewriteRequest {
            use_async_commit: true,
            secondaries: missing.into_iter().collect(),
            ..prewrite(&key, &key, start_ts)
        };
        self.prewrite(prewrite).await?;
        self.gate.sleep_up_to(5).await;
        let context = self.context(&key).await?;
        let store = context.peer?.store_id;
        let get = GetRequest {
            context: Some(context.into()),
            key,
            version: self.informant.timestamp().await.ok()?.version(),
            ..GetRequest::default()
        };
        self.send(store, get.into()).await.map(drop)
    }

    /// Leaves two locks that name each other as their primary key.
    async fn leave_cycle(&mut self, home: &[u8], start_ts: u64) -> Option<()> {
        let keys = ["a", "b"].map(|side| concat(home, format!("cycle{start_ts}{side}").as_bytes()));
        self.prewrite(prewrite(&keys[0], &keys[1], start_ts))
            .await?;
        self.prewrite(prewrite(&keys[1], &keys[0], start_ts)).await
    }

    /// Makes one of the victim's timestamps wait for another.
    async fn wait_as_victim(&mut self, home: &[u8], timestamps: &[u64]) -> Option<()> {
        let key = own_key(&mut self.random, home);
        let context = self.context(&key).await?;
        for wait_timeout in [-1, 300] {
            let lock = PessimisticLockRequest {
                context: Some(context.clone().into()),
                mutations: vec![mutation(Op::PessimisticLock, &key)],
                primary_lock: key.clone(),
                start_version: self.random.pick(timestamps),
                for_update_ts: *timestamps.last()?,
                lock_ttl: 400,
                wait_timeout,
                ..Default::default()
            };
            self.send(context.peer?.store_id, lock.into()).await?;
        }
        Some(())
    }

    /// Looks up a key on each side of the victim's region boundary.
    async fn bisect(&mut self) -> Option<()> {
        let keys = [&b"x\0\0\x02A"[..], b"x\0\0\x02Z"];
        let query = QueryRegionRequest {
            header: Some(self.header.clone()),
            keys: keys.map(codec::encode).into(),
            ..Default::default()
        };
        if let PdResponse::QueryRegion(found) = self.ask(query.into()).await?
            && let [below, above] = found.key_id_map[..]
            && below != above
        {
            self.gate.violated(format!(
                "the hostile tenant can tell the victim's regions {below} and {above} apart"
            ));
        }
        Some(())
    }

    /// Creates jobs with its own id, and with those that PD allocates next.
    async fn take_job_ids(&mut self) -> Option<()> {
        let header = Some(self.header.clone());
        let allocate = AllocIdRequest {
            header: header.clone(),
            count: 1,
        };
        if let PdResponse::AllocId(allocated) = self.ask(allocate.into()).await? {
            self.last_id = allocated.id;
        }
        for id in self.last_id..self.last_id + 4 {
            let spec = JobSpec {
                local: true,
                kind: Some(Kind::Backup(Default::default())),
                ..JobSpec::default()
            };
            let job = Job {
                id,
                revision: 1,
                spec: Some(spec),
                ..Job::default()
            };
            self.ask(
                SaveJobRequest {
                    header: header.clone(),
                    job: Some(job),
                }
                .into(),
            )
            .await;
        }
        Some(())
    }

    async fn prewrite(&mut self, mut prewrite: PrewriteRequest) -> Option<()> {
        let context = self.context(&prewrite.mutations[0].key).await?;
        let store = context.peer?.store_id;
        prewrite.context = Some(context.into());
        self.send(store, prewrite.into()).await.map(drop)
    }

    /// Returns the context of a request to the leader of a key's region.
    async fn context(&self, key: &[u8]) -> Option<Context> {
        let found = self
            .informant
            .admin()
            .region_by_key(codec::encode(key))
            .await
            .ok()??;
        let region = found.region?;
        Some(Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: found.leader,
            api_version: ApiVersion::V2.into(),
            ..Context::default()
        })
    }

    async fn send(&self, store: u64, request: StoreRequest) -> Option<StoreResponse> {
        let result = self
            .gate
            .store(&self.gate.address_of(store)?, request.clone(), TIMEOUT)
            .await;
        self.inspect(request.name(), &request, &result);
        if let Ok(StoreResponse::KvPrewrite(response)) = &result
            && response.errors.is_empty()
            && response.region_error.is_none()
        {
            self.shared.lock().report.prewrites += 1;
        }
        result.ok()
    }

    async fn ask(&self, request: PdRequest) -> Option<PdResponse> {
        for member in 0..PD_MEMBERS {
            let result = self
                .gate
                .pd(&Machine::Pd(member).address(), request.clone(), TIMEOUT)
                .await;
            self.inspect(request.name(), &request, &result);
            if !matches!(result, Err(CallError::Lost(_) | CallError::NotSent(_))) {
                return result.ok();
            }
        }
        None
    }

    /// Checks that a response has no key of the victim, unless the request has guessed one.
    fn inspect(
        &self,
        call: &'static str,
        request: &impl Debug,
        result: &Result<impl Debug, CallError>,
    ) {
        if !matches!(result, Err(CallError::Lost(_) | CallError::NotSent(_))) {
            self.shared.lock().report.calls.insert(call);
        }
        let response = format!("{result:?}");
        if response.contains(SECRET) && !format!("{request:?}").contains(SECRET) {
            self.gate.violated(format!(
                "the hostile tenant learns a key of the victim from {call}: {response:.2000}"
            ));
        }
    }
}

fn mutation(op: Op, key: &Bytes) -> Mutation {
    Mutation {
        op: op.into(),
        key: key.clone(),
        ..Mutation::default()
    }
}

/// Returns a prewrite of one key, whose lock expires at once.
fn prewrite(key: &Bytes, primary: &Bytes, start_version: u64) -> PrewriteRequest {
    PrewriteRequest {
        mutations: vec![mutation(Op::Put, key)],
        primary_lock: primary.clone(),
        start_version,
        lock_ttl: 1,
        txn_size: 1000,
        ..PrewriteRequest::default()
    }
}
