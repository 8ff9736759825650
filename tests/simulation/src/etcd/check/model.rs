//! A sequential etcd, which shares only the messages with the front.
//!
//! A [`Timeline`] has every state that the keyspace has had. Point 0 is the empty state, and step `n` leads from point `n`
//! to point `n + 1`. Several points can have one revision, because a lease can begin and end without changing a key.
//!
//! The model keeps all revisions. [`super::compactions`] decides when a front may refuse one.

use crate::etcd::history::{Answer, Body, Request, Response, inner_header};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_etcd_core::proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use yadkv_etcd_core::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseOp, TxnRequest, TxnResponse, request_op, response_op,
};
use yadkv_etcd_core::proto::mvccpb::event::EventType;
use yadkv_etcd_core::proto::mvccpb::{Event, KeyValue};

const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
const KEY_NOT_FOUND: &str = "etcdserver: key not found";
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
const LEASE_EXISTS: &str = "etcdserver: lease already exists";
const TTL_MIN: i64 = 2;

/// Returns whether the fields `key` and `range_end` of a request select a key.
pub(crate) fn selects(start: &[u8], range_end: &[u8], key: &[u8]) -> bool {
    match range_end {
        [] => key == start,
        [0] => key >= start,
        end => key >= start && key < end,
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) revision: i64,
    pub(crate) keys: BTreeMap<Bytes, KeyValue>,
    /// The TTL of each lease.
    pub(crate) leases: BTreeMap<i64, i64>,
}

/// The effect of one request or expiry. Its events have their previous values.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Write(Vec<Event>),
    Grant { lease: i64, ttl: i64 },
    Revocation { lease: i64, events: Vec<Event> },
}

impl Step {
    pub(crate) fn events(&self) -> &[Event] {
        match self {
            Self::Write(events) | Self::Revocation { events, .. } => events,
            Self::Grant { .. } => &[],
        }
    }
}

impl State {
    pub(super) fn put(&mut self, revision: i64, key: Bytes, value: Bytes, lease: i64) -> Event {
        let previous = self.keys.get(&key);
        let kv = KeyValue {
            key: key.clone(),
            create_revision: previous.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: previous.map_or(1, |old| old.version + 1),
            value,
            lease,
        };
        self.revision = revision;
        Event {
            r#type: EventType::Put.into(),
            prev_kv: self.keys.insert(key, kv.clone()),
            kv: Some(kv),
        }
    }

    /// Deletes keys in their order. The revision is used only if there are any.
    pub(super) fn delete(
        &mut self,
        revision: i64,
        is_deleted: impl Fn(&KeyValue) -> bool,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        for (key, previous) in self.keys.extract_if(.., |_, kv| is_deleted(kv)) {
            self.revision = revision;
            events.push(Event {
                r#type: EventType::Delete.into(),
                kv: Some(KeyValue {
                    key,
                    mod_revision: revision,
                    ..KeyValue::default()
                }),
                prev_kv: Some(previous),
            });
        }
        events
    }

    pub(super) fn revoke(&mut self, lease: i64) -> Step {
        self.leases.remove(&lease);
        let events = self.delete(self.revision + 1, |kv| kv.lease == lease);
        Step::Revocation { lease, events }
    }

    fn holds(&self, compare: &Compare) -> bool {
        let is_selected = |kv: &&KeyValue| selects(&compare.key, &compare.range_end, &kv.key);
        let mut compared: Vec<&KeyValue> = self.keys.values().filter(is_selected).collect();
        let absent = KeyValue::default();
        if compared.is_empty() {
            if matches!(compare.target_union, Some(TargetUnion::Value(_))) {
                return false;
            }
            compared.push(&absent);
        }
        compared.into_iter().all(|kv| {
            let ordering = match compare.target_union.as_ref().expect("clients set it") {
                TargetUnion::Version(operand) => kv.version.cmp(operand),
                TargetUnion::CreateRevision(operand) => kv.create_revision.cmp(operand),
                TargetUnion::ModRevision(operand) => kv.mod_revision.cmp(operand),
                TargetUnion::Value(operand) => kv.value.cmp(operand),
                TargetUnion::Lease(operand) => kv.lease.cmp(operand),
            };
            match compare.result() {
                CompareResult::Equal => ordering.is_eq(),
                CompareResult::NotEqual => ordering.is_ne(),
                CompareResult::Greater => ordering.is_gt(),
                CompareResult::Less => ordering.is_lt(),
            }
        })
    }
}

pub(crate) struct Timeline {
    pub(super) states: Vec<State>,
    pub(super) steps: Vec<Step>,
    /// For each step, a true time in nanoseconds at which it had committed.
    pub(super) committed_by: Vec<u64>,
}

/// What a request does at some point.
pub(super) struct Evaluated {
    pub(super) answer: Answer,
    pub(super) step: Option<Step>,
}

impl Timeline {
    pub(super) fn new() -> Self {
        let empty = State {
            revision: 1,
            ..State::default()
        };
        Self {
            states: vec![empty],
            steps: Vec::new(),
            committed_by: Vec::new(),
        }
    }

    pub(crate) fn latest(&self) -> &State {
        &self.states[self.steps.len()]
    }

    /// Returns the first point with at least a revision, which lies beyond the end if there is none.
    pub(super) fn first_point(&self, revision: i64) -> usize {
        self.states
            .partition_point(|state| state.revision < revision)
    }

    /// Visits the events of the revisions from `first` to `last`.
    pub(super) fn events(&self, first: i64, last: i64) -> impl Iterator<Item = &Event> {
        let steps = self.first_point(first).saturating_sub(1)..self.first_point(last + 1) - 1;
        let steps = self.steps.get(steps).unwrap_or_default();
        steps.iter().flat_map(Step::events)
    }

    pub(super) fn evaluate(&self, point: usize, request: &Request) -> Evaluated {
        let mut evaluation = Evaluation {
            timeline: self,
            point,
            before: &self.states[point],
            state: self.states[point].clone(),
            events: Vec::new(),
            step: None,
        };
        match evaluation.request(request) {
            Ok(body) => {
                let revision = evaluation.state.revision;
                Evaluated {
                    answer: Ok(Response { revision, body }),
                    step: evaluation.step,
                }
            }
            Err(error) => Evaluated {
                answer: Err(error.to_owned()),
                step: None,
            },
        }
    }
}

struct Evaluation<'a> {
    timeline: &'a Timeline,
    point: usize,
    before: &'a State,
    state: State,
    events: Vec<Event>,
    step: Option<Step>,
}

impl Evaluation<'_> {
    fn request(&mut self, request: &Request) -> Result<Body, &'static str> {
        let ttl_of = |lease| self.before.leases.get(&lease).copied();
        match *request {
            Request::Keys(ref operation) => {
                let response = self.operation(operation)?;
                if !self.events.is_empty() {
                    self.step = Some(Step::Write(std::mem::take(&mut self.events)));
                }
                Ok(Body::Keys(response))
            }
            Request::Compact { revision } if revision > self.before.revision => {
                Err(FUTURE_REVISION)
            }
            Request::Compact { .. } => Ok(Body::Empty),
            Request::Grant { lease, ttl } => self.grant(lease, ttl.max(TTL_MIN)),
            Request::Revoke { lease } => {
                ttl_of(lease).ok_or(LEASE_NOT_FOUND)?;
                self.step = Some(self.state.revoke(lease));
                Ok(Body::Empty)
            }
            Request::KeepAlive { lease } => {
                let ttl = ttl_of(lease).unwrap_or(0);
                Ok(Body::Promise { lease, ttl })
            }
            Request::TimeToLive { lease } => {
                let attached = self.before.keys.values().filter(|kv| kv.lease == lease);
                Ok(Body::Lease {
                    granted_ttl: ttl_of(lease).unwrap_or(0),
                    keys: attached.map(|kv| kv.key.clone()).collect(),
                })
            }
        }
    }

    fn grant(&mut self, wanted: i64, ttl: i64) -> Result<Body, &'static str> {
        // The leader may choose any free id, so the model takes the one that the log has here.
        let lease = match self.timeline.steps.get(self.point) {
            Some(Step::Grant { lease, .. }) if wanted == 0 => *lease,
            _ => wanted,
        };
        if self.before.leases.contains_key(&lease) {
            return Err(LEASE_EXISTS);
        }
        self.step = Some(Step::Grant { lease, ttl });
        Ok(Body::Promise { lease, ttl })
    }

    fn operation(
        &mut self,
        operation: &request_op::Request,
    ) -> Result<response_op::Response, &'static str> {
        use {request_op::Request as Asked, response_op::Response as Given};
        Ok(match operation {
            Asked::RequestRange(request) => Given::ResponseRange(self.range(request)?),
            Asked::RequestPut(request) => Given::ResponsePut(self.put(request)?),
            Asked::RequestDeleteRange(request) => Given::ResponseDeleteRange(self.delete(request)),
            Asked::RequestTxn(request) => Given::ResponseTxn(self.txn(request)?),
        })
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, &'static str> {
        if request.revision > self.before.revision {
            return Err(FUTURE_REVISION);
        }
        let state = if request.revision == 0 {
            &self.state
        } else {
            &self.timeline.states[self.timeline.first_point(request.revision)]
        };
        let is_selected = |kv: &&KeyValue| selects(&request.key, &request.range_end, &kv.key);
        let mut kvs: Vec<KeyValue> = state.keys.values().filter(is_selected).cloned().collect();
        let count = kvs.len() as i64;
        if request.count_only {
            kvs.clear();
        }
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(RangeResponse {
            header: inner_header(self.state.revision),
            kvs,
            more,
            count,
        })
    }

    fn put(&mut self, request: &PutRequest) -> Result<PutResponse, &'static str> {
        if request.lease != 0 && !self.before.leases.contains_key(&request.lease) {
            return Err(LEASE_NOT_FOUND);
        }
        let current = self.before.keys.get(&request.key).ok_or(KEY_NOT_FOUND);
        let mut value = request.value.clone();
        if request.ignore_value {
            value = current?.value.clone();
        }
        let mut lease = request.lease;
        if request.ignore_lease {
            lease = current?.lease;
        }
        let revision = self.before.revision + 1;
        let event = self.state.put(revision, request.key.clone(), value, lease);
        let prev_kv = event.prev_kv.clone().filter(|_| request.prev_kv);
        self.events.push(event);
        Ok(PutResponse {
            header: inner_header(revision),
            prev_kv,
        })
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let is_selected = |kv: &KeyValue| selects(&request.key, &request.range_end, &kv.key);
        let events = self.state.delete(self.before.revision + 1, is_selected);
        let mut response = DeleteRangeResponse {
            header: inner_header(self.state.revision),
            deleted: events.len() as i64,
            prev_kvs: Vec::new(),
        };
        if request.prev_kv {
            let previous = events.iter().filter_map(|event| event.prev_kv.clone());
            response.prev_kvs = previous.collect();
        }
        self.events.extend(events);
        response
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, &'static str> {
        // Even a nested transaction compares the state before the whole request.
        let succeeded = request.compare.iter().all(|one| self.before.holds(one));
        let branch = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        let mut responses = Vec::new();
        for operation in branch.iter().filter_map(|one| one.request.as_ref()) {
            let response = Some(self.operation(operation)?);
            responses.push(ResponseOp { response });
        }
        Ok(TxnResponse {
            header: inner_header(0),
            succeeded,
            responses,
        })
    }
}
