//! Decides a transaction's comparisons, and checks the operations that they choose.

use super::allowance::Allowance;
use crate::error::{Error, Result};
use crate::ids::{LeaseId, Revision};
use crate::index::{Entry, Index, Span};
use crate::log::Put;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};
use bytes::Bytes;
use std::cmp::Ordering;

/// The state before a request.
pub(crate) struct View<'a> {
    pub(crate) index: &'a Index,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    /// Whether the index is too large for further puts.
    pub(crate) is_full: bool,
    /// Returns an entry's value if that is in memory.
    pub(crate) value: &'a dyn Fn(&Entry) -> Option<Bytes>,
}

/// The reason why a request has no plan. It has changed nothing.
pub(crate) enum Blocked {
    Failed(Error),
    /// The request can be evaluated once these values are in memory.
    Needs(Vec<Entry>),
}

impl From<Error> for Blocked {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The operations that will run.
pub(crate) struct Plan<'a> {
    pub(super) succeeded: bool,
    pub(super) steps: Vec<Step<'a>>,
}

pub(super) enum Step<'a> {
    Range(&'a RangeRequest),
    /// The value and the lease are the key's own if the request ignores them.
    Put {
        request: &'a PutRequest,
        value: Bytes,
        lease: LeaseId,
    },
    Delete(&'a DeleteRangeRequest),
    Txn(Plan<'a>),
}

pub(crate) fn plan<'a>(view: &View<'_>, request: &'a TxnRequest) -> Result<Plan<'a>, Blocked> {
    let mut planner = Planner {
        view,
        allowance: Allowance::new(view.index),
        missing: Vec::new(),
    };
    let planned = planner.txn(request);
    match planned {
        Err(error @ (Error::TooManyVisits | Error::ResponseTooLarge)) => Err(error.into()),
        // The planner has guessed these values in order to find all at once. Even an error may come from that guess.
        _ if !planner.missing.is_empty() => Err(Blocked::Needs(planner.missing)),
        planned => Ok(planned?),
    }
}

struct Planner<'a> {
    view: &'a View<'a>,
    allowance: Allowance,
    missing: Vec<Entry>,
}

impl Planner<'_> {
    fn txn<'r>(&mut self, request: &'r TxnRequest) -> Result<Plan<'r>> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && self.holds(compare)?;
        }
        let branch = if succeeded {
            &request.success
        } else {
            &request.failure
        };
        let mut steps = Vec::with_capacity(branch.len());
        for operation in branch {
            steps.push(match &operation.request {
                Some(Request::RequestRange(range)) => self.range(range)?,
                Some(Request::RequestPut(put)) => self.put(put)?,
                Some(Request::RequestDeleteRange(deletion)) => Step::Delete(deletion),
                Some(Request::RequestTxn(nested)) => Step::Txn(self.txn(nested)?),
                None => return Err(Error::KeyNotFound),
            });
        }
        Ok(Plan { succeeded, steps })
    }

    fn range<'r>(&self, request: &'r RangeRequest) -> Result<Step<'r>> {
        let revision = Revision(request.revision);
        if revision > self.view.revision {
            return Err(Error::FutureRevision);
        }
        if request.revision != 0 && revision < self.view.compacted {
            return Err(Error::Compacted);
        }
        Ok(Step::Range(request))
    }

    fn put<'r>(&mut self, request: &'r PutRequest) -> Result<Step<'r>> {
        let view = self.view;
        if view.is_full {
            return Err(Error::NoSpace);
        }
        let mut lease = LeaseId(request.lease);
        // No revocation would follow for this lease, so the key would stay for ever.
        if lease != LeaseId::NONE && !view.index.grants().contains_key(&lease) {
            return Err(Error::LeaseNotFound);
        }
        let mut value = request.value.clone();
        if request.ignore_value || request.ignore_lease {
            let current = view.index.keys().get(&request.key, view.revision);
            let current = current.ok_or(Error::KeyNotFound)?;
            if request.ignore_lease {
                lease = current.version.put.lease;
            }
            if request.ignore_value {
                value = self.value(current)?.unwrap_or_default();
            }
        }
        Ok(Step::Put {
            request,
            value,
            lease,
        })
    }

    fn value(&mut self, entry: Entry) -> Result<Option<Bytes>> {
        self.allowance.hold(entry.response_bytes(true))?;
        let value = (self.view.value)(&entry);
        if value.is_none() {
            self.missing.push(entry);
        }
        Ok(value)
    }

    fn holds(&mut self, compare: &Compare) -> Result<bool> {
        let view = self.view;
        let span = Span::new(&compare.key, &compare.range_end);
        let is_of_value = compare.target == CompareTarget::Value as i32;
        let mut has_keys = false;
        for (key, version) in view.index.keys().walk(&span, None, view.revision) {
            self.allowance.visit(1)?;
            let Some(version) = version else {
                continue;
            };
            has_keys = true;
            let ordering = if is_of_value {
                let Some(value) = self.value(Entry::new(key, version))? else {
                    continue;
                };
                compare_value(compare, &value)
            } else {
                compare_number(compare, &version.put)
            };
            if !accepts(compare, ordering) {
                return Ok(false);
            }
        }
        // An absent key has zero for all numbers, but no value that could be compared.
        let holds_for_absent =
            !is_of_value && accepts(compare, compare_number(compare, &Put::default()));
        Ok(has_keys || holds_for_absent)
    }
}

fn compare_value(compare: &Compare, value: &[u8]) -> Ordering {
    match &compare.target_union {
        Some(TargetUnion::Value(operand)) => value.cmp(operand),
        _ => value.cmp(&[]),
    }
}

fn compare_number(compare: &Compare, put: &Put) -> Ordering {
    let Ok(target) = CompareTarget::try_from(compare.target) else {
        return Ordering::Equal;
    };
    let actual = match target {
        CompareTarget::Version => put.version,
        CompareTarget::Create => put.create_revision.0,
        CompareTarget::Mod => put.revision.0,
        CompareTarget::Lease => put.lease.0,
        CompareTarget::Value => return Ordering::Equal,
    };
    let operand = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(operand)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(operand)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(operand)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(operand))) => *operand,
        _ => 0,
    };
    actual.cmp(&operand)
}

fn accepts(compare: &Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // etcd also treats an unknown kind of comparison as true.
        Err(_) => true,
    }
}
