//! A consumer's copy of the watched keys, which must equal the [model](super::changes) at every checkpoint.
//!
//! Unlike the [mirror](super::mirror), it keeps what it has applied when its watch is killed, as a cache in a
//! process that reconnects does.

use super::changes::{Model, State};
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_client::watch::Event;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

#[derive(Clone)]
pub struct Cache {
    kind: DataKind,
    is_ordered: bool,
    values: BTreeMap<Bytes, Bytes>,
    /// The timestamp of each key's last event, as long as the watch must not repeat it.
    delivered: BTreeMap<Bytes, u64>,
    /// The latest timestamp of any event.
    latest: u64,
    /// An earlier watch has delivered changes up to this timestamp, which its successor may not have reached.
    ahead_until: u64,
    pub checkpoint: u64,
}

impl Cache {
    pub fn new(kind: DataKind, is_ordered: bool) -> Self {
        Self {
            kind,
            is_ordered,
            values: BTreeMap::new(),
            delivered: BTreeMap::new(),
            latest: 0,
            ahead_until: 0,
            checkpoint: 0,
        }
    }

    /// Prepares for a watch that starts before the last event.
    pub fn expect_repeats(&mut self) {
        self.delivered.clear();
        self.ahead_until = self.latest;
    }

    pub fn on_event(&mut self, event: &Event, model: &mut Model) -> Result<(), String> {
        match event {
            Event::Put {
                key,
                value,
                timestamp,
                ..
            } => {
                self.values.insert(key.clone(), value.clone());
                self.on_change(key, timestamp.version())?;
            }
            Event::Delete { key, timestamp, .. } => {
                self.values.remove(key);
                self.on_change(key, timestamp.version())?;
            }
            Event::DeleteRange {
                range, timestamp, ..
            } => {
                self.values.retain(|key, _| !range.contains(key));
                self.latest = self.latest.max(timestamp.version());
            }
            Event::Reset(range) => {
                self.values.retain(|key, _| !range.contains(key));
                self.delivered.retain(|key, _| !range.contains(key));
            }
            Event::Checkpoint(cursor) => {
                self.checkpoint = cursor.timestamp().version();
                return self.compare(model);
            }
        }
        model.delivered += 1;
        Ok(())
    }

    fn on_change(&mut self, key: &Bytes, ts: u64) -> Result<(), String> {
        self.latest = self.latest.max(ts);
        let last = self.delivered.insert(key.clone(), ts);
        if self.is_ordered && last >= Some(ts) {
            return Err(format!("{key:?} at {ts} is repeated or out of order"));
        }
        Ok(())
    }

    fn compare(&self, model: &Model) -> Result<(), String> {
        let ts = self.checkpoint;
        let may_be_ahead = !self.is_ordered || ts < self.ahead_until;
        for (key, timeline) in model.timelines(self.kind, &KeyRange::default()) {
            let cached = self.values.get(key);
            let matches = |state: &State| match state {
                // A snapshot leaves out expired values.
                Some((value, expiry)) => {
                    cached == Some(value) || (cached.is_none() && expiry.is_some())
                }
                None => cached.is_none(),
            };
            let expected = timeline
                .range(..=ts)
                .next_back()
                .map_or(&None, |(_, state)| state);
            let mut later = timeline.range(ts + 1..).map(|(_, state)| state);
            if !(matches(expected) || (may_be_ahead && later.any(matches))) {
                return Err(format!(
                    "at checkpoint {ts} the cache has {key:?} = {cached:?} instead of {expected:?}"
                ));
            }
        }
        let mut keys = self.values.keys();
        match keys.find(|key| model.timeline(self.kind, (*key).clone()).is_empty()) {
            Some(key) => Err(format!("the cache has {key:?}, which was never written")),
            None => Ok(()),
        }
    }
}
