//! The data itself: a sorted map in memory.

use crate::api::{Error, Pair, Range, Reply, Request};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Map {
    pub pairs: BTreeMap<String, String>,
}

impl Map {
    /// Returns the first `limit` pairs of the range, in key order.
    pub fn scan(&self, range: &Range, limit: u32) -> Vec<Pair> {
        // TASK 1.1: list the pairs of a range
        // `BTreeMap::range` panics if the end precedes the start, so it only gets the start.
        self.pairs
            .range(range.start.clone()..)
            .take_while(|(key, _)| range.contains(key))
            .take(limit as usize)
            .map(|(key, value)| Pair {
                key: key.clone(),
                value: value.clone(),
            })
            .collect()
        // END TASK
    }

    /// Answers a get or a scan. Any other request is invalid.
    pub fn read(&self, request: &Request) -> Result<Reply, Error> {
        // TASK 1.2: answer a get or a scan
        match request {
            Request::Get { key } => Ok(Reply::Value(self.pairs.get(key).cloned())),
            Request::Scan { range, limit } => Ok(Reply::Pairs(self.scan(range, *limit))),
            other => Err(Error::unexpected(other)),
        }
        // END TASK
    }

    /// Applies a put or a delete, and replies with the previous value. Any other request is invalid.
    pub fn write(&mut self, request: &Request) -> Result<Reply, Error> {
        // TASK 1.2: apply a put or a delete
        let previous = match request {
            Request::Put { key, value, .. } => self.pairs.insert(key.clone(), value.clone()),
            Request::Delete { key, .. } => self.pairs.remove(key),
            other => return Err(Error::unexpected(other)),
        };
        Ok(Reply::Value(previous))
        // END TASK
    }
}
