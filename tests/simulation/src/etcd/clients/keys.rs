//! Reads, writes and compacts a few keys.

use super::App;
use crate::etcd::history::{Body, Request, Response};
use bytes::Bytes;
use yadkv_etcd_core::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request as Operation;
use yadkv_etcd_core::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, response_op,
};

/// The keys in order. The last ones are rarely written, so they stay attached until their lease ends.
pub(super) const KEYS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "l1", "l2", "l3", "l4"];
pub(super) const BUSY_KEYS: usize = 6;
/// As both `key` and `range_end`, it selects all keys.
pub(crate) const ALL: Bytes = Bytes::from_static(&[0]);

/// The fields `key` and `range_end` of a request.
pub(super) struct Span {
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

pub(crate) fn put(key: impl Into<Bytes>, value: &'static str, lease: i64) -> Request {
    Request::Keys(Operation::RequestPut(PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..PutRequest::default()
    }))
}

/// Returns a put that requires the key's last change to have a revision, which is zero for an absent key.
pub(crate) fn put_if(key: &'static str, revision: i64, value: &'static str) -> Request {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        range_end: Bytes::new(),
    };
    let put = Operation::RequestPut(PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    });
    Request::Keys(Operation::RequestTxn(TxnRequest {
        compare: vec![compare],
        success: branch(vec![put]),
        failure: Vec::new(),
    }))
}

/// Returns a read of all keys at a revision, or at the latest one if that is zero.
pub(crate) fn list(revision: i64, serializable: bool) -> Request {
    Request::Keys(Operation::RequestRange(RangeRequest {
        key: ALL,
        range_end: ALL,
        revision,
        serializable,
        ..RangeRequest::default()
    }))
}

fn branch(operations: Vec<Operation>) -> Vec<RequestOp> {
    let operations = operations.into_iter().map(Some);
    operations.map(|request| RequestOp { request }).collect()
}

impl App {
    pub(crate) async fn use_keys(mut self) {
        while !self.is_stopped() {
            let operation = match self.random.below(10) {
                0..=2 => {
                    let key = self.any_key();
                    Operation::RequestPut(self.any_put(key))
                }
                3 => Operation::RequestDeleteRange(self.any_deletion()),
                4..=6 => Operation::RequestTxn(self.any_txn()),
                _ => {
                    self.read_pages().await;
                    continue;
                }
            };
            self.call_any(Request::Keys(operation)).await;
            // A read right after a write finds a front that lags.
            if self.random.chance(300) {
                let serializable = self.random.chance(300);
                self.call_any(list(0, serializable)).await;
            }
            self.sleep_up_to(120).await;
        }
    }

    pub(crate) async fn compact(mut self) {
        while !self.is_stopped() {
            let revision = self.any_revision();
            self.call_any(Request::Compact { revision }).await;
            self.sleep_up_to(2000).await;
        }
    }

    /// Reads a range, and then its further pages at the same revision, as Kubernetes does.
    async fn read_pages(&mut self) {
        let mut request = self.any_range();
        request.serializable = self.random.chance(300);
        if self.random.chance(300) {
            request.revision = self.any_revision();
        }
        loop {
            let operation = Operation::RequestRange(request.clone());
            let Some(Ok(Response {
                revision,
                body: Body::Keys(response_op::Response::ResponseRange(page)),
            })) = self.call_any(Request::Keys(operation)).await
            else {
                return;
            };
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                return;
            };
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = revision;
            }
        }
    }

    /// Returns a revision that is usually retained, and often at an edge of the history.
    pub(super) fn any_revision(&mut self) -> i64 {
        let log = self.log.lock();
        let oldest = log.head.compacted.max(1);
        let latest = log.timeline.latest().revision;
        let offset = self.random.below(4) as i64;
        let revision = match self.random.below(4) {
            0 => oldest + 1 - offset,
            1 => latest + 1 - offset,
            _ => self.random.between(oldest as u64, latest as u64 + 1) as i64,
        };
        revision.max(1)
    }

    fn any_key(&mut self) -> &'static str {
        if self.random.chance(970) {
            self.random.pick(&KEYS[..BUSY_KEYS])
        } else {
            self.random.pick(&KEYS)
        }
    }

    pub(super) fn any_span(&mut self) -> Span {
        let first = self.random.below(KEYS.len() as u64 - 1);
        let end = self.random.between(first + 1, KEYS.len() as u64);
        let key = Bytes::from(KEYS[first as usize]);
        let (key, range_end) = match self.random.below(4) {
            0 => (key, Bytes::new()),
            1 => (key, KEYS[end as usize].into()),
            2 => (key, ALL),
            _ => (ALL, ALL),
        };
        Span { key, range_end }
    }

    fn any_range(&mut self) -> RangeRequest {
        let Span { key, range_end } = self.any_span();
        RangeRequest {
            key,
            range_end,
            limit: self.random.pick(&[0, 0, 0, 2, 3]),
            keys_only: self.random.chance(100),
            count_only: self.random.chance(50),
            ..RangeRequest::default()
        }
    }

    /// Returns a put of a value that no other has. Some are long enough for the stores to keep them apart.
    pub(super) fn any_put(&mut self, key: &'static str) -> PutRequest {
        let width = self.random.pick(&[0, 0, 0, 0, 300]);
        let mut request = PutRequest {
            key: key.into(),
            value: format!("{:<width$x}", self.random.draw()).into(),
            prev_kv: self.random.chance(300),
            ..PutRequest::default()
        };
        match self.random.below(20) {
            0..=2 => {
                let leases = Vec::from_iter(self.log.lock().timeline.latest().leases.clone());
                // Without any lease, the put must fail.
                request.lease = if leases.is_empty() {
                    i64::MAX
                } else {
                    self.random.pick(&leases).0
                };
            }
            3 => request.ignore_lease = true,
            4 => {
                request.ignore_value = true;
                request.value.clear();
            }
            _ => {}
        }
        request
    }

    fn any_deletion(&mut self) -> DeleteRangeRequest {
        let first = self.random.below(BUSY_KEYS as u64);
        let mut request = DeleteRangeRequest {
            key: KEYS[first as usize].into(),
            range_end: Bytes::new(),
            prev_kv: self.random.chance(300),
        };
        if self.random.chance(400) {
            request.range_end = KEYS[(first + self.random.between(1, 4)) as usize].into();
        }
        request
    }

    /// Returns a comparison with what a key has now, which a concurrent write can make false.
    fn any_comparison(&mut self) -> Compare {
        let key = Bytes::from(self.any_key());
        let current = self.log.lock().timeline.latest().keys.get(&key).cloned();
        let current = current.unwrap_or_default();
        let (target, operand) = match self.random.below(7) {
            0..=1 => (
                CompareTarget::Mod,
                TargetUnion::ModRevision(current.mod_revision),
            ),
            2..=3 => (CompareTarget::Value, TargetUnion::Value(current.value)),
            4 => (
                CompareTarget::Create,
                TargetUnion::CreateRevision(current.create_revision),
            ),
            5 => (
                CompareTarget::Version,
                TargetUnion::Version(current.version),
            ),
            _ => (CompareTarget::Lease, TargetUnion::Lease(current.lease)),
        };
        let result = match self.random.below(12) {
            0 => CompareResult::NotEqual,
            1 => CompareResult::Less,
            2 => CompareResult::Greater,
            _ => CompareResult::Equal,
        };
        let mut compare = Compare {
            result: result.into(),
            target: target.into(),
            key,
            target_union: Some(operand),
            range_end: Bytes::new(),
        };
        if self.random.chance(100) {
            compare.range_end = KEYS[BUSY_KEYS].into();
        }
        compare
    }

    fn any_txn(&mut self) -> TxnRequest {
        let comparisons = self.random.between(1, 3);
        TxnRequest {
            compare: (0..comparisons).map(|_| self.any_comparison()).collect(),
            success: self.any_branch(4),
            failure: self.any_branch(2),
        }
    }

    /// Returns fewer than `limit` operations, which write no key twice.
    fn any_branch(&mut self, limit: u64) -> Vec<RequestOp> {
        let mut keys = KEYS[..BUSY_KEYS].to_vec();
        let mut operations = Vec::new();
        for _ in 0..self.random.below(limit) {
            let key = keys.remove(self.random.below(keys.len() as u64) as usize);
            operations.push(match self.random.below(8) {
                0..=3 => Operation::RequestPut(self.any_put(key)),
                4 => Operation::RequestDeleteRange(DeleteRangeRequest {
                    key: key.into(),
                    range_end: Bytes::new(),
                    prev_kv: self.random.chance(500),
                }),
                5 => Operation::RequestTxn(TxnRequest {
                    compare: vec![self.any_comparison()],
                    success: branch(vec![Operation::RequestPut(self.any_put(key))]),
                    failure: branch(vec![Operation::RequestRange(self.any_range())]),
                }),
                _ => Operation::RequestRange(self.any_range()),
            });
        }
        branch(operations)
    }
}
