//! The data of the backup simulation. Both kinds of keys change in numbered steps, so the state after any
//! step can be computed.

use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) type State = BTreeMap<Bytes, Bytes>;

/// The number of raw keys, and of transactional keys besides [`STEP_KEY`].
pub(super) const KEYS: u64 = 26;
/// The transactional key that holds the number of the last step.
pub(super) const STEP_KEY: &str = "step";
/// A raw key with a TTL, which is written once.
pub(super) const EXPIRING_KEY: &str = "~expiring";

/// Returns one of the keys `a0` to `z0`. Consecutive numbers are far apart.
pub(super) fn key(number: u64) -> Bytes {
    vec![b'a' + (number * 7 % KEYS) as u8, b'0'].into()
}

pub(super) fn number(value: u64) -> Bytes {
    value.to_string().into()
}

pub(super) fn parse(value: &[u8]) -> Option<u64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// Returns the raw keys after a step. Step `n` sets `key(n)` to `n`, and the first steps are the setup.
pub(super) fn raw_state(step: u64) -> State {
    ((step + 1).saturating_sub(KEYS)..=step)
        .map(|step| (key(step), number(step)))
        .collect()
}

/// Returns the writes of one transaction: a short value, a long one, and a delete.
pub(super) fn transaction(step: u64) -> [(Bytes, Option<Bytes>); 4] {
    [
        (STEP_KEY.into(), Some(number(step))),
        (key(step), Some(number(step))),
        (key(step + 9), Some(format!("{step:0300}").into())),
        (key(step + 13), None),
    ]
}

pub(super) fn txn_state(step: u64) -> State {
    let mut state = State::new();
    for (key, value) in (1..=step).flat_map(transaction) {
        match value {
            Some(value) => state.insert(key, value),
            None => state.remove(&key),
        };
    }
    state
}
