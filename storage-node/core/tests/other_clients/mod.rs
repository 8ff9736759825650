//! Command sequences that TiKV's clients send and the SDK does not, on three replicas of two
//! regions.

mod contention;
mod options;
mod region_changes;
mod resolvers;
mod waits;

use crate::harness::{Cluster, ResponseSlot};
use bytes::Bytes;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::*;
use yadkv_storage_core::mvcc::unresolved::{self, UnresolvedLock};

const TTL_MS: u64 = 3000;

/// A timestamp so many milliseconds after a point that is later than any leader's `max_ts` sync.
fn ts(ms: u64) -> u64 {
    (10_000_000 + ms) << 18
}

/// Names before `m` lie in the first region, the others in the second.
fn key(name: &str) -> Bytes {
    format!("x\0\0\0{name}").into()
}

fn mutation(op: Op, name: &str) -> Mutation {
    Mutation {
        op: op as i32,
        key: key(name),
        value: if op == Op::Put { "new" } else { "" }.into(),
        ..Default::default()
    }
}

fn response<T: TryFrom<StoreResponse, Error = StoreResponse>>(pending: &ResponseSlot) -> T {
    T::try_from(pending.take().expect("a response")).unwrap()
}

impl Cluster {
    fn of_two_regions() -> Self {
        let mut cluster = Self::new(&["", "x\0\0\0m"]);
        while cluster.leader(1).is_none() || cluster.leader(2).is_none() {
            cluster.tick();
        }
        cluster.tick();
        cluster
    }

    /// The context that addresses the leader of a key's region.
    fn route(&self, name: &str) -> Option<Box<Context>> {
        let stored = codec::encode(&key(name));
        let at = |store| self.context(store, &stored, ApiVersion::V2);
        Some(Box::new(at(self.leader(at(1).region_id).unwrap())))
    }

    fn send(&mut self, request: impl Into<StoreRequest>) -> ResponseSlot {
        let request = request.into();
        let (_, context) = yadkv_storage_core::request::describe(&request).unwrap();
        self.call(context.peer.unwrap().store_id, request)
    }

    fn ask<T>(&mut self, request: impl Into<StoreRequest>) -> T
    where
        T: TryFrom<StoreResponse, Error = StoreResponse>,
    {
        response(&self.send(request))
    }

    fn ticks(&mut self, count: usize) {
        (0..count).for_each(|_| self.tick());
    }

    fn lock_request(&self, start_ts: u64, primary: &str, name: &str) -> PessimisticLockRequest {
        PessimisticLockRequest {
            context: self.route(name),
            mutations: vec![mutation(Op::PessimisticLock, name)],
            primary_lock: key(primary),
            start_version: start_ts,
            for_update_ts: start_ts,
            min_commit_ts: start_ts + 1,
            lock_ttl: TTL_MS,
            wait_timeout: -1,
            ..Default::default()
        }
    }

    fn lock(&mut self, start_ts: u64, primary: &str, name: &str) {
        let done: PessimisticLockResponse = self.ask(self.lock_request(start_ts, primary, name));
        assert_eq!(done, PessimisticLockResponse::default());
    }

    /// An optimistic two-phase prewrite of one put.
    fn prewrite_request(&self, start_ts: u64, primary: &str, name: &str) -> PrewriteRequest {
        PrewriteRequest {
            context: self.route(name),
            mutations: vec![mutation(Op::Put, name)],
            primary_lock: key(primary),
            start_version: start_ts,
            lock_ttl: TTL_MS,
            ..Default::default()
        }
    }

    /// Returns the `min_commit_ts` of the response.
    fn prewrite(&mut self, request: PrewriteRequest) -> u64 {
        let done: PrewriteResponse = self.ask(request);
        assert_eq!((done.region_error, done.errors), (None, Vec::new()));
        done.min_commit_ts
    }

    fn commit_request(&self, start_ts: u64, commit_ts: u64, names: &[&str]) -> CommitRequest {
        CommitRequest {
            context: self.route(names[0]),
            start_version: start_ts,
            commit_version: commit_ts,
            keys: names.iter().map(|name| key(name)).collect(),
            ..Default::default()
        }
    }

    fn commit(&mut self, start_ts: u64, commit_ts: u64, names: &[&str]) {
        let done: CommitResponse = self.ask(self.commit_request(start_ts, commit_ts, names));
        assert_eq!((done.region_error, done.error), (None, None));
    }

    fn get(&mut self, name: &str, version: u64) -> GetResponse {
        self.ask(GetRequest {
            context: self.route(name),
            key: key(name),
            version,
            ..Default::default()
        })
    }

    /// Takes the locks that are due for the lock resolver on the leader of a key's region.
    fn handed_to_resolver(&self, name: &str) -> Vec<UnresolvedLock> {
        let context = self.route(name).unwrap();
        let store = &self.stores[&context.peer.unwrap().store_id];
        let views = store
            .running
            .as_ref()
            .unwrap()
            .dispatcher
            .store_state
            .regions
            .contended();
        let left = views
            .iter()
            .map(|view| unresolved::take_due(view, self.now.moment, &store.kv));
        left.flat_map(Result::unwrap).collect()
    }
}
