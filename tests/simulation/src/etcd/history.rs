//! What the clients have asked and received, as plain data for the checkers.

use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_etcd_core::proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchResponse, request_op, response_op,
};

/// One process of a front, from its start to its crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ServerId(pub(crate) u64);

/// Orders the clients' observations. Many of them have the same virtual time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(u64);

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// A range, put, deletion or transaction.
    Keys(request_op::Request),
    Compact {
        revision: i64,
    },
    /// The leader chooses the id if `lease` is zero.
    Grant {
        lease: i64,
        ttl: i64,
    },
    Revoke {
        lease: i64,
    },
    KeepAlive {
        lease: i64,
    },
    TimeToLive {
        lease: i64,
    },
}

impl Request {
    pub(crate) fn is_serializable(&self) -> bool {
        matches!(self, Self::Keys(request_op::Request::RequestRange(range)) if range.serializable)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Response {
    pub(crate) revision: i64,
    pub(crate) body: Body,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Body {
    Empty,
    /// It has the header that it would have inside a transaction.
    Keys(response_op::Response),
    /// The lease lasts for `ttl` seconds. That is zero if the lease does not exist.
    Promise {
        lease: i64,
        ttl: i64,
    },
    /// `granted_ttl` is zero if the lease does not exist.
    Lease {
        granted_ttl: i64,
        keys: Vec<Bytes>,
    },
}

/// Returns the header of an operation inside a transaction.
pub(crate) fn inner_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

/// A response, or the text of an error that promises that the request had no effect.
pub(crate) type Answer = Result<Response, String>;

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) server: ServerId,
    pub(crate) request: Request,
    pub(crate) started: Tick,
    /// The true time of the start, in nanoseconds.
    pub(crate) started_at: u64,
    /// It is missing if the call is undetermined, and so may take effect at any later time.
    pub(crate) end: Option<End>,
}

#[derive(Debug)]
pub(crate) struct End {
    pub(crate) tick: Tick,
    pub(crate) answer: Answer,
}

/// One watch stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) server: ServerId,
    /// The requests for watchers, in order. The client chooses their ids.
    pub(crate) creations: Vec<WatchCreateRequest>,
    /// The ids that the client has cancelled at some time.
    pub(crate) cancelled: BTreeSet<i64>,
    pub(crate) received: Vec<Received>,
}

#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) tick: Tick,
    pub(crate) response: WatchResponse,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    /// In the order of their starts.
    pub(crate) calls: Vec<Call>,
    pub(crate) streams: Vec<Stream>,
    last_tick: Tick,
}

impl History {
    pub(crate) fn tick(&mut self) -> Tick {
        self.last_tick.0 += 1;
        self.last_tick
    }
}
