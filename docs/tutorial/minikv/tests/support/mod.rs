//! What the tests share.

pub mod process;
// STEP 2

pub mod network;
pub mod timeline;
// END STEP

use minikv::api::{Error, Pair, Range, Reply, Request, WriteId};

pub fn get(key: &str) -> Request {
    Request::Get { key: key.into() }
}

pub fn id(client: u64, sequence: u64) -> WriteId {
    WriteId { client, sequence }
}

pub fn put(id: WriteId, key: &str, value: &str) -> Request {
    Request::Put {
        id,
        key: key.into(),
        value: value.into(),
    }
}

pub fn delete(id: WriteId, key: &str) -> Request {
    Request::Delete {
        id,
        key: key.into(),
    }
}

/// Parses `"f..m"`, `"f.."` or `".."`.
pub fn range(text: &str) -> Range {
    let (start, end) = text.split_once("..").unwrap();
    Range::new(start, Some(end).filter(|end| !end.is_empty()))
}

pub fn scan(text: &str, limit: u32) -> Request {
    Request::Scan {
        range: range(text),
        limit,
    }
}

pub const NO_VALUE: Result<Reply, Error> = Ok(Reply::Value(None));

pub fn value(text: &str) -> Result<Reply, Error> {
    Ok(Reply::Value(Some(text.into())))
}

/// Parses `"a=1 b=2"`.
pub fn pairs(text: &str) -> Vec<Pair> {
    text.split_whitespace()
        .map(|pair| pair.split_once('=').unwrap())
        .map(|(key, value)| Pair {
            key: key.into(),
            value: value.into(),
        })
        .collect()
}

pub fn is_invalid<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Invalid(_)))
}
