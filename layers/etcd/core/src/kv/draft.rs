//! A transaction's response before its values are read.

use super::selection::Selection;
use crate::ids::Revision;
use crate::index::Entry;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use bytes::Bytes;

pub(crate) struct Draft {
    pub(super) succeeded: bool,
    pub(super) operations: Vec<Operation>,
}

/// Each `revision` is the one after the operation.
pub(super) enum Operation {
    Range {
        revision: Revision,
        selection: Box<Selection>,
    },
    Put {
        revision: Revision,
        previous: Option<Entry>,
    },
    Delete {
        revision: Revision,
        deleted: i64,
        previous: Vec<Entry>,
    },
    Txn(Draft),
}

/// The header of an operation has only the revision.
fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision: revision.0,
        ..ResponseHeader::default()
    })
}

impl Draft {
    /// Returns the entries whose values the response has.
    pub(crate) fn entries(&self) -> Vec<&Entry> {
        let mut entries = Vec::new();
        for operation in &self.operations {
            match operation {
                Operation::Range { selection, .. } if selection.needs_values() => {
                    entries.extend(selection.entries());
                }
                Operation::Range { .. } => {}
                Operation::Put { previous, .. } => entries.extend(previous),
                Operation::Delete { previous, .. } => entries.extend(previous),
                Operation::Txn(nested) => entries.extend(nested.entries()),
            }
        }
        entries
    }

    /// Returns the memory of the response's keys and values.
    pub(crate) fn response_bytes(&self) -> usize {
        let of_entry = |entry: &Entry| entry.response_bytes(true);
        let sizes = self.operations.iter().map(|operation| match operation {
            Operation::Range { selection, .. } => selection.bytes(),
            Operation::Put { previous, .. } => previous.iter().map(of_entry).sum(),
            Operation::Delete { previous, .. } => previous.iter().map(of_entry).sum(),
            Operation::Txn(nested) => nested.response_bytes(),
        });
        sizes.sum()
    }

    /// Builds the response with the values of [`Self::entries`]. Its own header is empty.
    pub(crate) fn finish(self, values: &mut impl Iterator<Item = Bytes>) -> TxnResponse {
        let mut responses = Vec::with_capacity(self.operations.len());
        for operation in self.operations {
            let response = Some(operation.finish(values));
            responses.push(ResponseOp { response });
        }
        TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: self.succeeded,
            responses,
        }
    }
}

impl Operation {
    fn finish(self, values: &mut impl Iterator<Item = Bytes>) -> Response {
        let mut with_value = |entry: Entry| entry.to_key_value(values.next().unwrap_or_default());
        match self {
            Self::Range {
                revision,
                mut selection,
            } => Response::ResponseRange(RangeResponse {
                header: header(revision),
                ..selection.take_response(values)
            }),
            Self::Put { revision, previous } => Response::ResponsePut(PutResponse {
                header: header(revision),
                prev_kv: previous.map(with_value),
            }),
            Self::Delete {
                revision,
                deleted,
                previous,
            } => Response::ResponseDeleteRange(DeleteRangeResponse {
                header: header(revision),
                deleted,
                prev_kvs: previous.into_iter().map(&mut with_value).collect(),
            }),
            Self::Txn(nested) => Response::ResponseTxn(nested.finish(values)),
        }
    }
}
