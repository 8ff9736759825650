//! Checks the events of a watch against the [model](super::changes), across restarts from its cursor.
//!
//! - Each key's changes arrive in order and without gaps. Only immediate mode may go back, and then
//!   no further than the last checkpoint. Inside a snapshot, there is no order across keys.
//! - At a checkpoint, every change up to it has arrived, and in ordered mode no later one.
//! - The snapshots and changes up to a checkpoint add up to the model's data at that timestamp.

use super::changes::{Model, State, Timeline, keys_in};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_client::watch::{Event, Previous};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

pub struct Mirror {
    kind: DataKind,
    range: KeyRange,
    pub is_ordered: bool,
    pub has_previous: bool,
    /// The last checkpoint, or 0.
    pub checkpoint: u64,
    /// The ranges that have been reset since.
    reset: Vec<KeyRange>,
    /// The events after the checkpoint.
    received: BTreeMap<Bytes, Timeline>,
    last_ts: u64,
}

impl Mirror {
    pub fn new(kind: DataKind, range: KeyRange) -> Self {
        Self {
            kind,
            range,
            is_ordered: false,
            has_previous: false,
            checkpoint: 0,
            reset: Vec::new(),
            received: BTreeMap::new(),
            last_ts: 0,
        }
    }

    /// Forgets everything after a checkpoint, as a consumer that crashes does.
    pub fn rewind(&mut self, checkpoint: u64) {
        *self = Self {
            checkpoint,
            ..Self::new(self.kind, self.range.clone())
        };
    }

    pub fn on_event(&mut self, event: &Event, model: &mut Model) -> Result<(), String> {
        match event {
            Event::Put {
                key,
                value,
                timestamp,
                expires_ms,
                previous,
                ..
            } => self.change(
                key,
                (timestamp.version(), Some((value.clone(), *expires_ms))),
                previous.as_ref(),
                model,
            ),
            Event::Delete {
                key,
                timestamp,
                previous,
                ..
            } => self.change(key, (timestamp.version(), None), previous.as_ref(), model),
            Event::DeleteRange {
                range, timestamp, ..
            } => keys_in(range.clone())
                .try_for_each(|key| self.change(&key, (timestamp.version(), None), None, model)),
            Event::Reset(range) => {
                self.received.retain(|key, _| !range.contains(key));
                self.reset.push(range.clone());
                Ok(())
            }
            Event::Checkpoint(cursor) => self.on_checkpoint(cursor.timestamp().version(), model),
        }
    }

    fn is_reset(&self, key: &[u8]) -> bool {
        self.reset.iter().any(|range| range.contains(key))
    }

    fn change(
        &mut self,
        key: &Bytes,
        (ts, state): (u64, State),
        previous: Option<&Previous>,
        model: &Model,
    ) -> Result<(), String> {
        let (timeline, is_reset) = (model.timeline(self.kind, key.clone()), self.is_reset(key));
        let received = self.received.entry(key.clone()).or_default();
        let known_to = received.keys().next_back().copied();
        let is_repeated = received.insert(ts, state.clone()).is_some();
        let before = timeline.range(..ts).next_back();
        let replaced = before
            .and_then(|(ts, state)| Some((*ts, &state.as_ref()?.0)))
            .filter(|_| self.has_previous);
        let problem = if !self.range.contains(key) {
            "is outside the range"
        } else if is_reset && known_to.is_none() {
            // This may be a row of the snapshot, whose timestamp need not be that of a change.
            match timeline.range(..=ts).next_back() {
                Some((at, found)) if *at == 0 || *found == state => return Ok(()),
                _ => "was never committed",
            }
        } else if timeline.get(&ts) != Some(&state) {
            "was never committed"
        } else if (ts <= self.checkpoint && !is_reset)
            || (self.is_ordered && (is_repeated || (ts < self.last_ts && self.reset.is_empty())))
        {
            "is repeated or out of order"
        } else if before.is_some_and(|(at, _)| *at > known_to.unwrap_or(self.checkpoint)) {
            "misses the change before it"
        } else if previous.map(|one| (one.timestamp.version(), &one.value)) != replaced {
            "has a wrong previous value"
        } else {
            self.last_ts = self.last_ts.max(ts);
            return Ok(());
        };
        Err(format!("{key:?} = {state:?} at {ts} {problem}"))
    }

    fn on_checkpoint(&mut self, ts: u64, model: &mut Model) -> Result<(), String> {
        if ts < self.checkpoint || (self.is_ordered && ts < self.last_ts) {
            return Err(format!("checkpoint {ts} is out of order"));
        }
        for (key, timeline) in model.timelines(self.kind, &self.range) {
            let Some((at, state)) = timeline.range(1..=ts).next_back() else {
                continue;
            };
            let is_known = match self
                .received
                .get(key)
                .and_then(|received| received.range(..=ts).next_back())
            {
                Some((last, found)) => last >= at && found == state,
                // A snapshot leaves out deleted and expired values.
                None if self.is_reset(key) => {
                    state.as_ref().is_none_or(|(_, expiry)| expiry.is_some())
                }
                None => *at <= self.checkpoint || (self.checkpoint == 0 && self.reset.is_empty()),
            };
            if !is_known {
                return Err(format!(
                    "checkpoint {ts} misses the change of {key:?} at {at}"
                ));
            }
        }
        for received in self.received.values_mut() {
            model.delivered += received.extract_if(..=ts, |_, _| true).count();
        }
        // A watch that starts now does not wait for the transactions that commit before it.
        let is_start = self.checkpoint == 0 && self.reset.is_empty();
        if !(is_start && self.kind.is_txn()) {
            model.note_checkpoint(self.kind, self.range.clone(), ts);
        }
        self.checkpoint = ts;
        self.reset.clear();
        Ok(())
    }
}
