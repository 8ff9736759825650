//! The `tracing` spans of calls and their attempts, at the level `debug`.
//!
//! A call has an id only while its span is enabled. Its requests then carry the id, which a store shows with a slow
//! request. Without a subscriber, a call and an attempt each cost one comparison.

use bytes::Bytes;
use tracing::field::Empty;
use tracing::{Span, debug, debug_span};
use xxhash_rust::xxh3::xxh3_64_with_seed;
use yadkv_proto::time::Moment;

/// The span of a call. It ends with its last clone.
#[derive(Clone)]
pub(crate) struct CallSpan {
    span: Span,
    id: Option<u64>,
}

impl CallSpan {
    pub(crate) fn new(call: &'static str, started: Moment) -> Self {
        let span = debug_span!(target: "yadkv_client", "call", call, trace_id = Empty);
        // The runtime's random numbers would make a simulation depend on whether it is traced.
        let id = span
            .id()
            .map(|own| xxh3_64_with_seed(&own.into_u64().to_le_bytes(), started.0));
        if let Some(id) = id {
            span.record("trace_id", format_args!("{id:016x}"));
        }
        Self { span, id }
    }

    /// Returns the `trace_id` of the call's requests.
    pub(crate) fn trace_id(&self) -> Bytes {
        self.id
            .map_or(Bytes::new(), |id| Bytes::copy_from_slice(&id.to_be_bytes()))
    }

    /// Returns the span of a request to a store.
    pub(crate) fn attempt(&self, region: u64, store: u64) -> Span {
        debug_span!(target: "yadkv_client", parent: &self.span, "attempt", region, store, error = Empty)
    }

    /// Returns the span of a request to PD.
    pub(crate) fn pd_attempt(&self, member: &str) -> Span {
        debug_span!(target: "yadkv_client", parent: &self.span, "attempt", pd = member)
    }

    /// Reports why the call needs another attempt.
    pub(crate) fn retry(&self, reason: &str) {
        debug!(target: "yadkv_client", parent: &self.span, reason, "retry");
    }
}
