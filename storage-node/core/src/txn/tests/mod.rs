//! Tests that run whole transactions against an in-memory engine.

mod async_commit_and_pessimistic;
mod basic;
mod gc;
mod large_requests;
mod randomized;
mod read_cost;

use super::commands;
use crate::mvcc::cached_get::CachedReader;
use crate::mvcc::reader::MvccReader;
use crate::region::concurrency_manager::MemoryLocks;
use crate::region::layout;
use crate::region::view::RegionView;
use crate::request::read_result::ReadError;
use crate::request::responder::Caller;
use bytes::Bytes;
use std::sync::Arc;
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, Engine, LogEngine, WriteBatch};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::ts::Ts;

/// One region without Raft. The rows of a command are written immediately.
struct Fixture {
    engine: Memory,
    region: RegionView,
}

fn key(name: u8) -> Bytes {
    Bytes::from(vec![b'x', 0, 0, 0, name])
}

fn numbered(number: usize) -> Bytes {
    format!("x\0\0\0{number:06}").into()
}

fn context() -> Option<Box<Context>> {
    let mut context = Context::default();
    context.set_api_version(ApiVersion::V2);
    Some(Box::new(context))
}

impl Fixture {
    fn new() -> Self {
        Self {
            engine: Memory::new(layout::FAMILIES.len()),
            region: RegionView::new(Region::default(), Peer::default(), 0, Arc::default()),
        }
    }

    fn execute(&self, request: impl Into<StoreRequest>) -> Result<StoreResponse, String> {
        self.execute_at(request, None)
    }

    /// Evaluates and applies a command with the given `min_commit_ts`.
    fn execute_at(
        &self,
        request: impl Into<StoreRequest>,
        min_commit_ts: Option<u64>,
    ) -> Result<StoreResponse, String> {
        let request = request.into();
        commands::latch_keys(&request).map_err(|invalid| invalid.0)?;
        let result = commands::evaluate(
            &request,
            &*self.engine.snapshot(),
            self.region.range(),
            min_commit_ts.map(Ts),
            &|_| {},
        );
        let result = result.map_err(|error| error.to_string())?;
        let mut batch = WriteBatch::new();
        for row in result.rows {
            let family = layout::transact_family(row.family).expect("a family");
            match row.value {
                Some(value) => batch.put(family, row.key, value),
                None => batch.delete(family, row.key),
            }
        }
        let written = self.engine.write(batch, Durability::Buffered);
        written.expect("no fault is injected");
        Ok(result.response)
    }

    fn prewrite(&self, start: u64, primary: u8, mutations: Vec<Mutation>) -> Vec<KeyError> {
        let response = self.execute(PrewriteRequest {
            context: context(),
            mutations,
            primary_lock: key(primary),
            start_version: start,
            lock_ttl: 3000,
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvPrewrite(response)) => response.errors,
            other => panic!("{other:?}"),
        }
    }

    /// A prewrite of keys that a pessimistic transaction has locked.
    fn prewrite_locked(
        &self,
        (start, for_update_ts): (u64, u64),
        primary: u8,
        mutation: Mutation,
    ) -> Vec<KeyError> {
        let response = self.execute(PrewriteRequest {
            context: context(),
            mutations: vec![mutation],
            primary_lock: key(primary),
            start_version: start,
            for_update_ts,
            pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck as i32; 2],
            lock_ttl: 3000,
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvPrewrite(response)) => response.errors,
            other => panic!("{other:?}"),
        }
    }

    /// Acquires pessimistic locks.
    fn lock(
        &self,
        (start, for_update_ts): (u64, u64),
        primary: u8,
        names: &[u8],
    ) -> PessimisticLockResponse {
        let mutations = names.iter().map(|name| with(Op::PessimisticLock, *name));
        let response = self.execute(PessimisticLockRequest {
            context: context(),
            mutations: mutations.collect(),
            primary_lock: key(primary),
            start_version: start,
            for_update_ts,
            lock_ttl: 3000,
            return_values: true,
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvPessimisticLock(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&self, start: u64, commit: u64, keys: &[u8]) -> Option<Box<KeyError>> {
        let response = self.execute(CommitRequest {
            start_version: start,
            commit_version: commit,
            keys: keys.iter().copied().map(key).collect(),
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvCommit(response)) => response.error,
            other => panic!("{other:?}"),
        }
    }

    fn roll_back(&self, start: u64, keys: &[u8]) -> Option<Box<KeyError>> {
        let response = self.execute(BatchRollbackRequest {
            start_version: start,
            keys: keys.iter().copied().map(key).collect(),
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvBatchRollback(response)) => response.error,
            other => panic!("{other:?}"),
        }
    }

    /// Runs `CheckTxnStatus` with every TTL expired.
    fn check(&self, start: u64, primary: u8) -> CheckTxnStatusResponse {
        let response = self.execute(CheckTxnStatusRequest {
            primary_key: key(primary),
            lock_ts: start,
            caller_start_ts: start + 1,
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvCheckTxnStatus(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    fn resolve(&self, start: u64, commit: u64, keys: &[u8]) -> Option<Box<KeyError>> {
        let response = self.execute(ResolveLockRequest {
            start_version: start,
            commit_version: commit,
            keys: keys.iter().copied().map(key).collect(),
            ..Default::default()
        });
        match response {
            Ok(StoreResponse::KvResolveLock(response)) => response.error,
            other => panic!("{other:?}"),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&MvccReader<'_>) -> T) -> T {
        let caller: Box<dyn Caller> = Box::new(|_: StoreResponse| {});
        let snapshot = self.engine.snapshot();
        read(&MvccReader {
            memory_locks: &MemoryLocks::new(),
            snapshot: &*snapshot,
            region: &self.region,
            caller: &*caller,
        })
    }

    fn get(&self, name: u8, version: u64) -> GetResponse {
        let request = GetRequest {
            context: context(),
            key: key(name),
            version,
            ..Default::default()
        };
        let cached = self.get_cached(&request, &|| {});
        let response = self
            .read(|reader| reader.get(&request))
            .expect("a valid read");
        if let Some(cached) = cached.expect("a valid read") {
            assert_eq!(cached, response, "cached and uncached reads agree");
        }
        response
    }

    /// Runs a cached read and calls `meanwhile` after each lookup.
    fn get_cached(
        &self,
        request: &GetRequest,
        meanwhile: &dyn Fn(),
    ) -> Result<Option<GetResponse>, ReadError> {
        let lookup = |family, key: &[u8]| {
            let found = self.engine.get_cached(family, key);
            meanwhile();
            found
        };
        let region = &self.region;
        CachedReader { lookup, region }.get(request)
    }

    /// Formats a scan page as `key=value`, or `key?` for a locked key.
    fn scan(&self, version: u64, limit: u32, reverse: bool) -> String {
        let bounds = if reverse {
            (key(255), key(0))
        } else {
            (key(0), key(255))
        };
        let request = ScanRequest {
            context: context(),
            start_key: bounds.0,
            end_key: bounds.1,
            limit,
            version,
            reverse,
            ..Default::default()
        };
        let response = self
            .read(|reader| reader.scan(&request))
            .expect("a valid scan");
        for rows_limit in [1, 2, 40] {
            let pairs = self.scan_in_parts(request.clone(), rows_limit);
            assert_eq!(pairs, response.pairs, "with {rows_limit} rows in a part");
        }
        let formatted = response.pairs.iter().map(|pair| {
            let name = char::from(pair.key[4]);
            match &pair.error {
                Some(_) => format!("{name}?"),
                None => format!("{name}={}", String::from_utf8_lossy(&pair.value)),
            }
        });
        formatted.collect::<Vec<_>>().join(" ")
    }

    /// Continues a scan whenever its limit of rows has ended a page.
    fn scan_in_parts(&self, mut request: ScanRequest, rows_limit: u32) -> Vec<KvPair> {
        request.rows_limit = rows_limit;
        let mut pairs = Vec::new();
        loop {
            let response = self.read(|reader| reader.scan(&request));
            let response = response.expect("a valid scan");
            request.limit -= response.pairs.len() as u32;
            pairs.extend(response.pairs);
            let Some(last) = response.last_key else {
                return pairs;
            };
            request.start_key = if request.reverse {
                last
            } else {
                [&last[..], &[0]].concat().into()
            };
        }
    }
}

fn put(name: u8, value: &str) -> Mutation {
    Mutation {
        op: Op::Put as i32,
        key: key(name),
        value: Bytes::from(value.to_owned()),
        ..Default::default()
    }
}

fn with(op: Op, name: u8) -> Mutation {
    Mutation {
        op: op as i32,
        ..put(name, "new")
    }
}
