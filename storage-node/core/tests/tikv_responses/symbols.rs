//! The symbols by which a script names keys, values and timestamps.
//!
//! The scripts were recorded with API V1. They are replayed in an API V2 keyspace, which only
//! changes the key prefix.

use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use yadkv_proto::ts::LOGICAL_BITS;

const KEY_PREFIX: &[u8] = b"x\0\0\0";
const LONG_VALUE_BYTES: usize = 300;
/// Timestamps are fetched in blocks, so that `t3+1` lies below `t4`.
const BLOCK: u64 = 64;
const LONG_TTL_MS: u64 = 3_600_000;

pub(crate) struct Symbols {
    /// The last timestamp that was fetched.
    clock: u64,
    /// `t1`, `t2` and so on, in ascending order.
    names: Vec<(String, u64)>,
    /// `r1`, `r2` and so on: the timestamps that responses gave.
    results: BTreeMap<String, u64>,
}

impl Symbols {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            clock: now_ms << LOGICAL_BITS,
            names: Vec::new(),
            results: BTreeMap::new(),
        }
    }

    /// Carries out a step that defines a timestamp.
    pub(crate) fn define(&mut self, step: &Value) {
        let ts = match step.get("is") {
            Some(symbol) => self.timestamp(symbol),
            None => {
                let expired = (self.timestamp(&step["past"]) >> LOGICAL_BITS) + 2;
                self.clock = (self.clock + BLOCK).max(expired << LOGICAL_BITS);
                self.clock
            }
        };
        let name = step["ts"].as_str().unwrap();
        self.names.push((name.to_owned(), ts));
    }

    pub(crate) fn note_result(&mut self, number: &Value, ts: u64) {
        self.results.insert(format!("r{number}"), ts);
    }

    /// The value of a timestamp field; 0 if it is absent.
    pub(crate) fn timestamp(&self, field: &Value) -> u64 {
        field.as_str().map_or(0, |symbol| self.evaluate(symbol))
    }

    fn evaluate(&self, symbol: &str) -> u64 {
        if let Some(list) = symbol.strip_prefix("max(") {
            let terms = list.trim_end_matches(')').split(',');
            return terms.map(|term| self.evaluate(term)).max().unwrap();
        }
        if let Some(base) = symbol.strip_suffix("+1") {
            return self.evaluate(base) + 1;
        }
        let named = self.names.iter().find(|(name, _)| name == symbol);
        match (symbol, named) {
            ("inf", _) => u64::MAX,
            ("far", _) => self.evaluate("t1") + (LONG_TTL_MS << LOGICAL_BITS),
            (_, Some((_, ts))) => *ts,
            (_, None) => self.results[symbol],
        }
    }

    /// The name of a timestamp, or its rank among the names; empty for 0.
    pub(crate) fn rank(&self, ts: u64) -> String {
        let below = self.names.iter().rfind(|(_, other)| *other <= ts);
        let above = self.names.iter().find(|(_, other)| *other > ts);
        match (ts, below) {
            (0, _) => String::new(),
            (u64::MAX, _) => "inf".into(),
            (_, Some((name, other))) if *other == ts => name.clone(),
            _ => {
                let below = below.map_or(String::new(), |(name, _)| format!("{name}<"));
                let above = above.map_or(String::new(), |(name, _)| format!("<{name}"));
                format!("{below}..{above}")
            }
        }
    }
}

pub(crate) fn key(symbol: &Value) -> Bytes {
    let with_prefix = |symbol: &str| [KEY_PREFIX, symbol.as_bytes()].concat().into();
    symbol.as_str().map_or(Bytes::new(), with_prefix)
}

pub(crate) fn key_symbol(key: &[u8]) -> String {
    String::from_utf8(key.strip_prefix(KEY_PREFIX).unwrap_or(key).to_vec()).unwrap()
}

pub(crate) fn value(symbol: &Value) -> Bytes {
    match symbol.as_str().unwrap_or("") {
        long if long.starts_with('V') => format!("{long:.<LONG_VALUE_BYTES$}").into(),
        short => short.to_owned().into(),
    }
}

pub(crate) fn value_symbol(bytes: &[u8]) -> String {
    let symbol = std::str::from_utf8(bytes).unwrap().trim_end_matches('.');
    assert_eq!(value(&symbol.into()), bytes, "the value is whole");
    symbol.to_owned()
}

pub(crate) fn ttl_symbol(ttl_ms: u64) -> &'static str {
    match ttl_ms {
        0 => "zero",
        short if short < LONG_TTL_MS / 2 => "short",
        _ => "long",
    }
}
