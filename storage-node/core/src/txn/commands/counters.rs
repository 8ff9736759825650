//! Computes the values of the puts that a prewrite marks as counters.
//!
//! The result is an ordinary value, so readers, watches and backups need nothing new. The usual conflict check applies.
//! A [blind write](super::prewrite) waives it, and commits just above the version that it has used.

use crate::mvcc::errors::abort;
use crate::mvcc::key_reader::KeyReader;
use crate::mvcc::keys;
use crate::request::read_result::{Invalid, ReadError};
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_proto::counter;
use yadkv_proto::kvrpcpb::{KeyError, Mutation, Op, PrewriteRequest};
use yadkv_proto::ts::Ts;

/// The number of counters in one prewrite, which is that of the keys of a blind write.
const COUNTERS_MAX: usize = 256;
const KEYSPACE_PREFIX_BYTES: usize = 4;

pub(super) fn check(request: &PrewriteRequest) -> Result<(), Invalid> {
    if request.counters.is_empty() {
        return Ok(());
    }
    let is_placeholder =
        |mutation: &&Mutation| mutation.op == Op::Put as i32 && mutation.value.is_empty();
    let mut puts = BTreeSet::from_iter(
        request
            .mutations
            .iter()
            .filter(is_placeholder)
            .map(|mutation| &mutation.key),
    );
    let is_valid = request.counters.len() <= COUNTERS_MAX
        && request.counters.iter().all(|change| {
            puts.remove(&change.key)
                && !change.steps.is_empty()
                && change.steps.iter().all(|step| step.operation.is_some())
        });
    if !is_valid {
        return Err(Invalid(format!(
            "a prewrite may have {COUNTERS_MAX} counters, and each needs known steps and a put of its own without a value"
        )));
    }
    Ok(())
}

pub(super) struct Put {
    pub(super) value: Bytes,
    pub(super) expires_ms: u64,
}

/// Returns what a mutation puts. A counter keeps its expiry, and starts again after it.
pub(super) fn value(
    request: &PrewriteRequest,
    mutation: &Mutation,
    reader: &KeyReader<'_>,
    now: Ts,
) -> Result<Result<Put, KeyError>, ReadError> {
    let Some(change) = request
        .counters
        .iter()
        .find(|change| change.key == mutation.key)
    else {
        return Ok(Ok(Put {
            value: mutation.value.clone(),
            expires_ms: mutation.expires_ms,
        }));
    };
    let latest = reader.latest()?.filter(|latest| latest.has_value_at(now));
    let expires_ms = latest
        .as_ref()
        .and_then(|latest| latest.expires_ms)
        .unwrap_or(mutation.expires_ms);
    let stored = latest
        .map(|latest| reader.value(latest))
        .transpose()?
        .flatten();
    let operations = change.steps.iter().filter_map(|step| step.operation);
    Ok(counter::apply(stored.as_deref(), operations)
        .map(|number| Put {
            value: counter::encode(number),
            expires_ms,
        })
        .map_err(|error| {
            abort(format!(
                "the counter \"{}\" cannot be changed: {error}",
                user_key(request, mutation).escape_ascii()
            ))
        }))
}

fn user_key<'a>(request: &PrewriteRequest, mutation: &'a Mutation) -> &'a [u8] {
    let prefix = if keys::is_v1(request.context.as_deref()) {
        0
    } else {
        KEYSPACE_PREFIX_BYTES
    };
    mutation.key.get(prefix..).unwrap_or_default()
}
