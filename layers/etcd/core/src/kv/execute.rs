//! Runs the operations of a plan.

use super::allowance::Allowance;
use super::draft::{Draft, Operation};
use super::plan::{Plan, Step};
use super::selection::{Chunk, Selection};
use super::staged::Staged;
use crate::error::{Error, Result};
use crate::ids::{LeaseId, Revision};
use crate::index::{Entry, Index, Span};
use crate::log::{Put, Record};
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use bytes::Bytes;

/// The rows of one request may be larger than the request, because of ignored values and the keys in deletions. With the
/// rest of a batch they must still fit the memory that a front plans for one.
pub(crate) const WRITTEN_BYTES_MAX: usize = 32 << 20;

/// Runs a plan that has [only ranges](super::validate::only_ranges).
pub(crate) fn read(index: &Index, revision: Revision, plan: &Plan<'_>) -> Result<Draft> {
    let mut allowance = Allowance::new(index);
    let mut operations = Vec::with_capacity(plan.steps.len());
    for step in &plan.steps {
        let Step::Range(request) = step else {
            unreachable!("only the leader runs a transaction that writes");
        };
        operations.push(range(index, revision, request, &mut allowance)?);
    }
    Ok(Draft {
        succeeded: plan.succeeded,
        operations,
    })
}

/// Runs any plan, and stages its rows. After an error, the index and the staged rows are as before.
pub(crate) fn write(
    index: &mut Index,
    staged: &mut Staged,
    plan: &Plan<'_>,
    written_max: usize,
) -> Result<Draft> {
    let savepoint = staged.savepoint();
    let mut writer = Writer {
        allowance: Allowance::new(index),
        revision: staged.revision.next(),
        bytes_max: staged.bytes() + written_max,
        index,
        staged,
    };
    let draft = writer.run(plan);
    // A limit can be reached after some operations have staged their rows, and a transaction must be atomic.
    if draft.is_err() {
        staged.roll_back_to(index, savepoint);
    }
    draft
}

fn range(
    index: &Index,
    revision: Revision,
    request: &RangeRequest,
    allowance: &mut Allowance,
) -> Result<Operation> {
    let mut selection = Selection::new(request.clone(), revision);
    allowance.visit(selection.advance(index, usize::MAX, Chunk::WHOLE)?)?;
    allowance.hold(selection.bytes())?;
    Ok(Operation::Range {
        revision,
        selection: Box::new(selection),
    })
}

struct Writer<'a> {
    index: &'a mut Index,
    staged: &'a mut Staged,
    /// The revision of the request's changes, which `staged` reaches with the first.
    revision: Revision,
    bytes_max: usize,
    allowance: Allowance,
}

impl Writer<'_> {
    fn run(&mut self, plan: &Plan<'_>) -> Result<Draft> {
        let mut operations = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            operations.push(match step {
                Step::Range(request) => range(
                    self.index,
                    self.staged.revision,
                    request,
                    &mut self.allowance,
                )?,
                Step::Put {
                    request,
                    value,
                    lease,
                } => self.put(request, value, *lease)?,
                Step::Delete(request) => self.delete(request)?,
                Step::Txn(nested) => Operation::Txn(self.run(nested)?),
            });
        }
        Ok(Draft {
            succeeded: plan.succeeded,
            operations,
        })
    }

    fn append(&mut self, record: Record, value: Bytes) -> Result<()> {
        self.staged.append(self.index, record, value);
        self.staged.revision = self.revision;
        if self.staged.bytes() > self.bytes_max {
            return Err(Error::RequestTooLarge);
        }
        Ok(())
    }

    fn put(&mut self, request: &PutRequest, value: &Bytes, lease: LeaseId) -> Result<Operation> {
        let revision = self.revision;
        let current = self.index.keys().get(&request.key, revision);
        let mut put = Put {
            revision,
            create_revision: revision,
            version: 1,
            lease,
            size: value.len() as u32,
        };
        if let Some(current) = &current {
            put.create_revision = current.version.put.create_revision;
            put.version = current.version.put.version + 1;
        }
        let previous = current.filter(|_| request.prev_kv);
        if let Some(previous) = &previous {
            self.allowance.hold(previous.response_bytes(true))?;
        }
        let key = request.key.clone();
        self.append(Record::Put { key, put }, value.clone())?;
        Ok(Operation::Put { revision, previous })
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> Result<Operation> {
        let span = Span::new(&request.key, &request.range_end);
        let mut deleted = 0;
        let mut first = None;
        let mut last = None;
        let mut previous = Vec::new();
        for (key, version) in self.index.keys().walk(&span, None, self.revision) {
            self.allowance.visit(1)?;
            let Some(version) = version else {
                continue;
            };
            deleted += 1;
            first.get_or_insert(key);
            last = Some(key);
            if request.prev_kv {
                let entry = Entry::new(key, version);
                self.allowance.hold(entry.response_bytes(true))?;
                previous.push(entry);
            }
        }
        // A deletion that finds no key writes no row and takes no revision, as in etcd. The row needs only the two
        // ends, because every front has the same keys between them at this position.
        if let (Some(first), Some(last)) = (first, last) {
            let record = Record::Deletion {
                revision: self.revision,
                first: Bytes::copy_from_slice(first),
                last: Bytes::copy_from_slice(last),
            };
            self.append(record, Bytes::new())?;
        }
        Ok(Operation::Delete {
            revision: self.staged.revision,
            deleted,
            previous,
        })
    }
}
