//! The segment cleaner, which is the journal's background thread.
//!
//! It has three tasks:
//!
//! - After [`Options::marker_delay`] without writes, it appends and syncs a sync marker. The marker
//!   proves to recovery that the last record was durable.
//! - When the segments exceed their space budget, it rewrites the live pairs of the oldest segment
//!   at the end of the log, syncs them, and then recycles or deletes that segment.
//! - It prepares the next segment ahead of time, and zero-fills it if fsyncs are small. Sync
//!   markers are still written during the fill, and the fill stops as soon as a writer needs the
//!   segment.
//!
//! A pair is rewritten only if the index still points to it, which is checked under the same lock
//! as the write. A segment is removed only when the index no longer refers to it, and is recycled
//! only if it has no readers. Spare segments are deleted newest first, so segment numbers never
//! have gaps.
//!
//! The cleaner holds one segment in memory and rewrites it in batches of [`REWRITE_BATCH_BYTES`].
//! Any failure poisons the journal.

use super::index::Location;
use super::record::{Draft, Kind, ValuePosition};
use super::segment::{self, Segment, corruption};
use super::{Options, SLACK, Shared, State, recovery};
use crate::{ColumnFamily, Error, Result, WriteBatch};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Instant;

const REWRITE_BATCH_BYTES: usize = 1 << 20;
/// The maximum number of spare segments. A memtable flush frees about a dozen segments at once,
/// because a store gives 6/16 of its memory to memtables and a segment is 1/32 of it. The same
/// number is soon needed again.
const SPARE_MAX: u64 = 16;
/// The largest average write per fsync for which zero-filling is worthwhile. It saves each fsync a
/// file system metadata write, but writes each byte twice.
const SMALL_SYNC_BYTES: u64 = 16 << 10;
const CLOSED: &str = "the journal is closed";

pub(super) fn start(shared: &Arc<Shared>) -> Result<JoinHandle<()>> {
    let cleaner = shared.clone();
    let thread = std::thread::Builder::new().name("journal".into());
    let started = thread.spawn(move || cleaner.run());
    started.map_err(|error| Error::Open {
        directory: shared.directory.display().to_string(),
        reason: error.to_string(),
    })
}

/// Tracks how long no record has been appended.
struct IdleTimer {
    sequence: u64,
    since: Instant,
}

impl IdleTimer {
    fn from_now(sequence: u64) -> Self {
        Self {
            sequence,
            since: Instant::now(),
        }
    }
}

impl Options {
    /// Returns the space budget of the segments for `live` bytes of live data.
    fn bytes_max(&self, live: u64) -> u64 {
        2 * live + SLACK * self.segment_bytes
    }

    /// Returns the number of spare segments to keep. Any others are deleted.
    fn spare_max(&self) -> usize {
        let fit = self.spare_bytes / self.segment_bytes.max(1);
        fit.clamp(1, SPARE_MAX) as usize
    }
}

impl State {
    /// Returns whether to zero-fill the next segment, based on the fsync sizes of the last full
    /// one.
    fn should_zero_fill(&self) -> bool {
        let full = self.segments.iter().nth_back(1);
        let bytes = full.and_then(|full| full.bytes_per_sync());
        bytes.is_none_or(|bytes| bytes <= SMALL_SYNC_BYTES)
    }
}

impl Shared {
    /// Writes a final sync marker and rejects further writes.
    pub(super) fn stop(&self) {
        let last = self.state.lock().sequence;
        // If this fails, the last record has no marker, and recovery treats it as it would after a
        // crash.
        let _ = self.write_sync_marker(last);
        let mut state = self.state.lock();
        state.poisoned.get_or_insert_with(|| CLOSED.to_owned());
        self.stop_filling.store(true, Ordering::Relaxed);
        self.wake.notify_all();
    }

    /// Runs until the journal closes or an operation fails. The next writer receives the error.
    fn run(&self) {
        loop {
            if let Err(error) = self.run_once() {
                let mut state = self.state.lock();
                state.poisoned.get_or_insert_with(|| error.to_string());
                return;
            }
        }
    }

    /// Waits for work and performs one round of it.
    fn run_once(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.healthy()?;
        let seen = state.sequence;
        let unmarked = state.marked < seen;
        let has_work = state.spares.is_empty() || self.must_clean(&state);
        match (has_work, unmarked) {
            (true, _) => {}
            (false, true) => drop(self.wake.wait_for(&mut state, self.options.marker_delay)),
            (false, false) => self.wake.wait(&mut state),
        }
        state.healthy()?;
        let quiet = unmarked && !has_work && state.sequence == seen;
        let needs_spare = state.spares.is_empty();
        let needs_cleaning = self.must_clean(&state);
        drop(state);
        if quiet {
            self.write_sync_marker(seen)?;
        }
        if needs_spare {
            self.prepare()?;
        }
        if needs_cleaning {
            self.clean_if_due()?;
        }
        Ok(())
    }

    /// Cleans the oldest segment if that is still necessary once the maintenance lock is held.
    fn clean_if_due(&self) -> Result<()> {
        self.clean(self.options.spare_max(), |state| self.must_clean(state))
    }

    /// Returns whether the oldest segment has no live data or the segments exceed their space
    /// budget.
    fn must_clean(&self, state: &State) -> bool {
        let mut all = 0;
        let mut live = 0;
        for segment in &state.segments {
            all += segment.end.load(Ordering::Relaxed);
            live += segment.live.load(Ordering::Relaxed);
        }
        let oldest = state.segments.front().filter(|_| state.segments.len() > 1);
        oldest.is_some_and(|oldest| {
            oldest.live.load(Ordering::Relaxed) == 0 || all > self.options.bytes_max(live)
        })
    }

    /// Syncs record `last`, then appends and syncs a marker unless another record has followed it.
    fn write_sync_marker(&self, last: u64) -> Result<()> {
        self.sync(last)?;
        let mut state = self.state.lock();
        if state.healthy()?.sequence != last || state.marked == last {
            return Ok(());
        }
        self.make_room(&mut state, Draft::empty().len())?;
        // A marker proves nothing about records that were appended during a rotation.
        if self.group_commit.durable() != state.sequence {
            return Ok(());
        }
        self.write(&mut state, Kind::SyncMarker, Draft::empty())?;
        state.marked = state.sequence;
        let mark = state.sequence;
        drop(state);
        self.sync(mark)
    }

    /// Creates a spare segment without blocking writers. Does nothing if a concurrent reclaim has
    /// recycled one while this call waited for the lock.
    fn prepare(&self) -> Result<()> {
        let _guard = self.maintenance.lock();
        let (mut quiet, fills) = {
            let state = self.state.lock();
            if !state.spares.is_empty() {
                return Ok(());
            }
            (
                IdleTimer::from_now(state.sequence),
                state.should_zero_fill(),
            )
        };
        self.add_spare(&mut self.state.lock(), |number| {
            self.create(number, |_| fills && self.should_keep_filling(&mut quiet))
        })
    }

    /// Returns whether zero-filling should continue, and writes a sync marker if one is due.
    fn should_keep_filling(&self, quiet: &mut IdleTimer) -> bool {
        if self.stop_filling.load(Ordering::Relaxed) {
            return false;
        }
        let (seen, marked, full) = {
            let state = self.state.lock();
            let mark = Draft::empty().len() as u64;
            let full = state.current().is_full(mark, self.options.segment_bytes);
            (state.sequence, state.marked, full)
        };
        if seen == marked || quiet.sequence != seen {
            *quiet = IdleTimer::from_now(seen);
        }
        if quiet.since.elapsed() < self.options.marker_delay {
            return true;
        }
        // If the current segment is full, the marker would wait for the segment being filled and
        // deadlock. A failed marker has already poisoned the journal.
        !full && self.write_sync_marker(seen).is_ok()
    }

    /// Frees the space of deleted data in all but the newest segment. Also deletes all spare
    /// segments but one, which keeps the next rotation from waiting.
    pub(super) fn reclaim(&self) -> Result<()> {
        let newest = self.state.lock().healthy()?.current().number;
        loop {
            let oldest = self.state.lock().segments.front().map(|one| one.number);
            match oldest {
                Some(oldest) if oldest < newest => self.clean(1, |_| true)?,
                _ => return self.release_spares(),
            }
        }
    }

    /// Deletes all spare segments but one.
    pub(super) fn release_spares(&self) -> Result<()> {
        self.release_spares_with(|segment| self.remove(segment))
    }

    /// Removes spare segments, newest first, until one is left. A writer that uses up that one
    /// meanwhile waits for the removal in progress, and then reuses its number.
    fn release_spares_with(&self, remove: impl Fn(&Segment) -> std::io::Result<()>) -> Result<()> {
        let _guard = self.maintenance.lock();
        loop {
            let last = {
                let mut state = self.state.lock();
                state.healthy()?;
                if state.spares.len() < 2 {
                    return Ok(());
                }
                state.preparing = true;
                state.spares.pop_back()
            };
            let removed = last.map_or(Ok(()), |last| remove(&last));
            let mut state = self.state.lock();
            state.preparing = false;
            let done = removed.map_err(|error| self.poison(&mut state, &error));
            self.spare_ready.notify_all();
            done?;
        }
    }

    /// Deletes a segment durably, because recovery treats a gap in the numbers as corruption.
    fn remove(&self, segment: &Segment) -> std::io::Result<()> {
        std::fs::remove_file(segment.path())?;
        segment::sync_directory(&self.directory)
    }

    /// Empties the oldest segment, then recycles it if there are fewer than `spare_max` spares or
    /// deletes it otherwise. Does nothing unless `wanted` holds once the maintenance lock is
    /// acquired.
    fn clean(&self, spare_max: usize, wanted: impl FnOnce(&State) -> bool) -> Result<()> {
        let _guard = self.maintenance.lock();
        let oldest = {
            let state = self.state.lock();
            match state.healthy()?.segments.front() {
                Some(oldest) if state.segments.len() > 1 && wanted(&state) => oldest.clone(),
                _ => return Ok(()),
            }
        };
        if oldest.live.load(Ordering::Relaxed) > 0 {
            self.rewrite_live_pairs(&oldest)?;
        }
        let sequence = self.state.lock().sequence;
        self.sync(sequence)?;
        self.retire(oldest, spare_max)
    }

    /// Rewrites the live pairs of a segment at the end of the log.
    fn rewrite_live_pairs(&self, segment: &Segment) -> Result<()> {
        let bytes = Bytes::from(segment.bytes()?);
        let Some(puts) = recovery::puts(&bytes, segment.salt) else {
            return Err(corruption(segment.path(), 0, "a record is corrupt"));
        };
        let mut some = Vec::new();
        let mut batch_bytes = 0;
        for (family, key, span) in puts {
            let location = Location {
                segment: segment.number,
                span,
            };
            if self.state.lock().family(family).location(&key) != Some(location) {
                continue;
            }
            batch_bytes += span.length as usize;
            some.push((family, key, location));
            if batch_bytes >= REWRITE_BATCH_BYTES {
                self.rewrite_batch(&bytes, std::mem::take(&mut some))?;
                batch_bytes = 0;
            }
        }
        self.rewrite_batch(&bytes, some)
    }

    fn rewrite_batch(
        &self,
        bytes: &Bytes,
        mut pairs: Vec<(ColumnFamily, Bytes, Location)>,
    ) -> Result<()> {
        while !pairs.is_empty() {
            let mut batch = WriteBatch::new();
            for (family, key, location) in &pairs {
                let ValuePosition { offset, length, .. } = location.span;
                let value = offset as usize..offset as usize + length as usize;
                batch.put(*family, key.clone(), bytes.slice(value));
            }
            let draft = Draft::new(&batch);
            let mut state = self.state.lock();
            self.make_room(&mut state, draft.len())?;
            pairs.retain(|(family, key, location)| {
                state.family(*family).location(key) == Some(*location)
            });
            if pairs.len() == batch.operations().len() {
                return self.add_and_unlock(state, draft, &batch).map(drop);
            }
        }
        Ok(())
    }

    /// Recycles or deletes the oldest segment, which must have no live data.
    fn retire(&self, oldest: Arc<Segment>, spare_max: usize) -> Result<()> {
        let again = {
            let mut state = self.state.lock();
            state.healthy()?;
            state.segments.pop_front();
            // New readers can no longer find the segment, but earlier ones may still hold it.
            let read = Arc::strong_count(&oldest) > 1;
            let large = oldest.bytes_on_disk() > 2 * self.options.segment_bytes;
            !read && !large && state.spares.len() < spare_max
        };
        if again {
            return self.add_spare(&mut self.state.lock(), |number| {
                let old = oldest.path();
                let directory = &self.directory;
                let segment = Segment::recycle(old, directory, number, self.direct)?;
                Ok(Arc::new(segment))
            });
        }
        self.remove(&oldest)
            .map_err(|error| self.poison(&mut self.state.lock(), &error))
    }
}

#[cfg(test)]
mod tests;
