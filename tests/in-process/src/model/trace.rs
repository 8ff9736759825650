//! The detailed trace of a run, written with [`crate::note!`].
//!
//! It keeps the last [`LINES_MAX`] lines for debugging, and a hash of all lines to verify that a
//! seed is deterministic.

use std::collections::VecDeque;
use std::fmt;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_proto::yadkvpb::state_message::What;

pub const LINES_MAX: usize = 400;

/// The trace of a run.
#[derive(Debug)]
pub struct Trace {
    pub is_on: bool,
    hash: u64,
    count: u64,
    tail: VecDeque<String>,
}

impl Default for Trace {
    fn default() -> Self {
        Self {
            is_on: true,
            hash: 0xcbf2_9ce4_8422_2325,
            count: 0,
            tail: VecDeque::new(),
        }
    }
}

impl Trace {
    /// Adds a line.
    pub fn note(&mut self, now: u64, what: fmt::Arguments<'_>) {
        let mut line = if self.tail.len() >= LINES_MAX {
            self.tail.pop_front().unwrap_or_default()
        } else {
            String::new()
        };
        line.clear();
        let written = fmt::write(
            &mut line,
            format_args!(
                "{:>6}.{:06} {what}",
                now / 1_000_000_000,
                now / 1000 % 1_000_000
            ),
        );
        written.expect("writing to a string succeeds");
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        self.count += 1;
        self.tail.push_back(line);
    }

    /// Returns the hash of all lines.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of all lines.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the last lines, oldest first.
    pub fn tail(&self) -> Vec<String> {
        self.tail.iter().cloned().collect()
    }
}

/// Appends a line to a scheduler's trace, if tracing is on.
#[macro_export]
macro_rules! note {
    ($scheduler:expr, $($what:tt)*) => {{
        if $scheduler.trace.is_on {
            let now = $scheduler.now;
            $scheduler.trace.note(now, format_args!($($what)*));
        }
    }};
}

/// Summarises a Raft message.
pub fn raft(envelope: &Envelope) -> String {
    if let Some(state) = &envelope.state {
        let what = match &state.what {
            Some(What::Chunk(chunk)) => format!("chunk {}", chunk.number),
            other => format!("{other:?}"),
        };
        return format!("transfer {}.{} {what}", state.term, state.transfer);
    }
    if let Some(rest) = &envelope.rest {
        return format!("r{} hibernate index={}", envelope.region_id, rest.index);
    }
    let Some(message) = &envelope.message else {
        return "nothing".to_owned();
    };
    let kind = match message.kind {
        3 => "append",
        4 => "append-response",
        5 => "vote?",
        6 => "vote",
        8 => "heartbeat",
        9 => "heartbeat-response",
        14 => "timeout-now",
        15 => "read-index",
        16 => "read-index-response",
        17 => "pre-vote?",
        18 => "pre-vote",
        _ => "message",
    };
    let no = if message.reject { " no" } else { "" };
    let entries = message.entries.len();
    format!(
        "r{} {kind}{no} term={} index={} +{entries} commit={}",
        envelope.region_id, message.term, message.index, message.commit
    )
}
