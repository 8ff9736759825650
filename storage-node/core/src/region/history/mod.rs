//! A region's change history, from which watches catch up.
//!
//! Transactional keys have their MVCC versions. Raw keys have no versions, so a watched region
//! **records** their changes as [`rows`]. [`Marks`] add what concerns whole ranges: raw range
//! deletions, and **gaps**, before which the history is incomplete.

pub mod rows;

use bytes::Bytes;
use prost::Message;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{AppliedRecord, GapCause, RangeMark};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// The limits of a region's marks. Beyond them, its history starts after the oldest.
const MARKS_MAX: usize = 256;
const MARK_BYTES_MAX: usize = 64 << 10;
/// The value of [`HistoryState::from`] in a region that a disaster recovery has rebuilt. Cursors may
/// cover writes that it has lost, so its history starts at its next `Track` command.
pub const REBUILT: Ts = Ts::MAX;

/// The part of the apply state that watches need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryState {
    /// The stamp of the last command, or 0 if none had one. Otherwise it is at least `changed_ts`.
    pub last_stamp: Ts,
    /// No change has a higher timestamp, provided that there is a stamp.
    pub changed_ts: Ts,
    /// Changes up to this timestamp may be missing. A Raft snapshot can raise it on one replica.
    pub from: Ts,
    pub recording: bool,
}

impl HistoryState {
    pub fn of(record: &AppliedRecord) -> Self {
        Self {
            last_stamp: Ts(record.last_stamp),
            changed_ts: Ts(record.changed_ts),
            from: Ts(record.history_from),
            recording: record.recording,
        }
    }

    /// Returns whether the state describes the region's changes. Otherwise it needs a `Track` command.
    pub fn is_tracked(&self) -> bool {
        self.last_stamp != Ts::ZERO && self.from != REBUILT
    }

    /// Gives the next command of an entry its stamp.
    pub fn stamp(&mut self, entry_ts: Ts) {
        if self.last_stamp != Ts::ZERO {
            // The commands of an entry share its timestamp, and a new leader's clock may lag. Stamps must still
            // rise, or a write could land at or below a checkpoint that the last stamp has allowed.
            self.last_stamp = entry_ts.max(self.last_stamp.next());
        } else if entry_ts != Ts::ZERO {
            // Earlier releases did not count their changes, but all of those precede the first stamp.
            self.last_stamp = entry_ts;
            self.changed(entry_ts);
        }
    }

    /// Records a change with this stamp or commit timestamp.
    pub fn changed(&mut self, ts: Ts) {
        self.changed_ts = self.changed_ts.max(ts);
        if self.last_stamp != Ts::ZERO {
            // A commit timestamp can lead the stamps. A later gap must still lie above it, or a cursor at that
            // commit would resume across the gap.
            self.last_stamp = self.last_stamp.max(self.changed_ts);
        }
    }

    /// Includes the state of a merge source.
    pub fn absorb(&mut self, source: &Self) {
        self.last_stamp = self.last_stamp.max(source.last_stamp);
        self.from = self.from.max(source.from);
        self.changed(source.changed_ts);
    }
}

/// The range deletions and gaps of a region, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Marks(pub Vec<RangeMark>);

/// Returns the keys that a mark concerns.
pub fn range_of(mark: &RangeMark) -> KeyRange {
    KeyRange::new(mark.start.clone(), mark.end.clone())
}

/// Returns whether a mark is the gap of a known event, rather than of a period without recording.
pub fn has_own_cause(mark: &RangeMark) -> bool {
    !matches!(mark.cause(), GapCause::UnknownCause | GapCause::NotRecorded)
}

fn mark(kind: DataKind, range: &KeyRange, ts: Ts) -> RangeMark {
    // Copy the keys, which may be slices of a large network buffer.
    RangeMark {
        kind: kind.into(),
        start: Bytes::copy_from_slice(&range.start),
        end: Bytes::copy_from_slice(&range.end),
        ts: ts.0,
        ..RangeMark::default()
    }
}

impl Marks {
    /// Adds a raw range deletion. [`Self::trim`] must follow.
    pub fn add_deletion(&mut self, kind: DataKind, range: &KeyRange, ts: Ts) {
        self.0.push(mark(kind, range, ts));
    }

    /// Adds a gap, and drops the marks that it hides. [`Self::trim`] must follow.
    pub fn add_gap(&mut self, kind: DataKind, range: &KeyRange, ts: Ts, cause: GapCause) {
        let gap = RangeMark {
            is_gap: true,
            cause: cause.into(),
            ..mark(kind, range, ts)
        };
        self.0.retain(|old| {
            // A cursor that would need the older mark also precedes this gap, and is refused.
            let is_hidden =
                old.kind == gap.kind && Ts(old.ts) <= ts && range.covers(&range_of(old));
            // The first watch after a restore starts the recording, but its error should name the restore.
            let explains_more = cause == GapCause::NotRecorded && has_own_cause(old);
            !is_hidden || explains_more
        });
        self.0.push(gap);
    }

    /// Restores the order and the limits.
    pub fn trim(&mut self, state: &mut HistoryState) {
        self.0.sort_by_key(|mark| mark.ts);
        let mut bytes = 0;
        let fitting = self.0.iter().rev().take(MARKS_MAX).take_while(|mark| {
            bytes += mark.encoded_len();
            bytes <= MARK_BYTES_MAX
        });
        let excess = self.0.len() - fitting.count();
        state.from = self
            .0
            .drain(..excess)
            .fold(state.from, |from, mark| from.max(Ts(mark.ts)));
    }

    /// Returns the parts of the marks that lie in a range.
    pub fn within(&self, range: &KeyRange) -> Self {
        let clip = |mark: &RangeMark| {
            let part = range_of(mark).intersect(range);
            (!part.is_empty()).then_some(RangeMark {
                start: part.start,
                end: part.end,
                ..*mark
            })
        };
        Self(self.0.iter().filter_map(clip).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_starts_after_a_forgotten_mark() {
        for (key_bytes, forgotten) in [(1, 300 - MARKS_MAX as u64), (20 << 10, 297)] {
            let (mut marks, mut state) = (Marks::default(), HistoryState::default());
            for ts in 1..=300 {
                let range = KeyRange::new(vec![0; key_bytes], "");
                marks.add_deletion(DataKind::RawV1Data, &range, Ts(ts));
                marks.trim(&mut state);
            }
            assert_eq!((state.from, marks.0[0].ts), (Ts(forgotten), forgotten + 1));
        }
    }
}
