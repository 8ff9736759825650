//! The requests, replies and errors that all four steps share.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt;
use tonic::{Code, Status};

pub use crate::proto::Pair;

/// The keys from `start` up to, but not including, `end`. Without an end, the range goes on forever.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Range {
    pub start: String,
    pub end: Option<String>,
}

impl Range {
    pub fn new(start: &str, end: Option<&str>) -> Self {
        Self {
            start: start.to_owned(),
            end: end.map(str::to_owned),
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        key >= self.start.as_str() && self.end.as_deref().is_none_or(|end| key < end)
    }

    pub fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "[{}..{})", self.start, self.end.as_deref().unwrap_or(""))
    }
}

/// The name of one write, by which step 3 recognizes a retry. A client sends one write at a time,
/// and gives each new one a higher sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteId {
    pub client: u64,
    pub sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    Get {
        key: String,
    },
    Put {
        id: WriteId,
        key: String,
        value: String,
    },
    Delete {
        id: WriteId,
        key: String,
    },
    Scan {
        range: Range,
        limit: u32,
    },
    /// A command that is not about a key. Steps 2 and 4 define some.
    Admin(String),
}

impl Request {
    /// Returns the key of a get, put or delete.
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Get { key } | Self::Put { key, .. } | Self::Delete { key, .. } => Some(key),
            Self::Scan { .. } | Self::Admin(_) => None,
        }
    }

    /// Returns the id of a put or delete.
    pub fn write_id(&self) -> Option<WriteId> {
        match self {
            Self::Put { id, .. } | Self::Delete { id, .. } => Some(*id),
            _ => None,
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::Scan { .. })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The value that a get found, or that a put or delete replaced.
    Value(Option<String>),
    Pairs(Vec<Pair>),
    Admin(String),
}

impl Reply {
    pub fn into_value(self) -> Result<Option<String>, Error> {
        match self {
            Self::Value(value) => Ok(value),
            other => Err(Error::unexpected(&other)),
        }
    }

    pub fn into_pairs(self) -> Result<Vec<Pair>, Error> {
        match self {
            Self::Pairs(pairs) => Ok(pairs),
            other => Err(Error::unexpected(&other)),
        }
    }

    pub fn into_text(self) -> Result<String, Error> {
        match self {
            Self::Admin(text) => Ok(text),
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// Failures, divided by what the client does next.
#[derive(Clone, Debug, PartialEq)]
pub enum Error {
    /// The request is wrong. Sending it again will not help.
    Invalid(String),
    /// No answer came. The request may or may not have taken effect.
    Unavailable(String),
    /// The client should ask another node of the same group.
    NotLeader,
    /// The client should find out which group owns the key now.
    WrongGroup,
}

impl Error {
    /// Returns the error for a request or reply of the wrong kind.
    pub fn unexpected(what: &dyn fmt::Debug) -> Self {
        Self::Invalid(format!("unexpected {what:?}"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Invalid(reason) => write!(f, "{reason}"),
            Self::Unavailable(reason) => write!(f, "unavailable: {reason}"),
            Self::NotLeader => write!(f, "this node is not the leader"),
            Self::WrongGroup => write!(f, "this group does not own the key"),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(reason) => Self::invalid_argument(reason),
            Error::Unavailable(reason) => Self::unavailable(reason),
            Error::NotLeader => Self::failed_precondition(error.to_string()),
            Error::WrongGroup => Self::not_found(error.to_string()),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        match status.code() {
            // tonic reports an oversized message as `OutOfRange`.
            Code::InvalidArgument | Code::OutOfRange => Self::Invalid(status.message().to_owned()),
            Code::FailedPrecondition => Self::NotLeader,
            Code::NotFound => Self::WrongGroup,
            _ => Self::Unavailable(status.message().to_owned()),
        }
    }
}

/// Encodes as JSON, so that you can read what a node has stored.
pub fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("minikv's types can all be written as JSON")
}

pub fn decode<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_json::from_str(text).map_err(|error| Error::Invalid(format!("bad JSON: {error}")))
}
