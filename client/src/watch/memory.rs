//! Sizes the responses and the sorting buffer of a watch.
//!
//! A store runs thousands of watches for its gRPC callers, and gives each an [`Allowance`]. Such a watch starts
//! with small sizes, grows them while it is busy and memory is free, and shrinks them when it is quiet. Without
//! free memory it is slower, but it continues.

use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The sizes that a watch may use without asking.
const PAGE_BYTES_MIN: usize = 4 << 10;
const BUFFER_BYTES_MIN: usize = 8 << 10;
/// Stores send no larger pages.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// The pages of one store that exist at a time: one arrives, one is delivered, and one is being sent on.
const PAGES_PER_STORE: usize = 3;
/// The time without a well-filled page after which a watch gives its memory back.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The reason for which a watch asks for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "internal", visibility::make(pub))]
pub(crate) enum Purpose {
    /// Larger pages only make it faster.
    Speed,
    /// It may be unable to continue without a larger buffer.
    Sorting,
}

/// The source of one watch's memory.
#[cfg_attr(feature = "internal", visibility::make(pub))]
pub(crate) trait Allowance: Send + Sync {
    /// Sets the amount that the watch holds. Returns false, and changes nothing, if it cannot have that much.
    fn resize(&self, bytes: usize, purpose: Purpose) -> bool;

    /// Returns whether the whole sorting buffer is reserved, apart from that amount.
    fn has_buffer(&self) -> bool;
}

#[cfg(feature = "internal")]
impl super::WatchBuilder {
    /// Makes the watch take its memory from an allowance.
    pub fn allowance(mut self, allowance: Arc<dyn Allowance>) -> Self {
        self.allowance = Some(allowance);
        self
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Sizes {
    page_bytes: usize,
    stores: usize,
    buffer_bytes: usize,
}

pub(super) struct Memory {
    allowance: Option<Arc<dyn Allowance>>,
    /// The sizes that need no allowance, and those in use.
    free: Sizes,
    sizes: Sizes,
    buffer_bytes_max: usize,
    busy_at: Moment,
}

impl Memory {
    pub(super) fn new(allowance: Option<Arc<dyn Allowance>>, buffer_bytes_max: usize) -> Self {
        let mut free = Sizes {
            page_bytes: PAGE_BYTES_MAX,
            stores: 0,
            buffer_bytes: buffer_bytes_max,
        };
        if let Some(allowance) = &allowance {
            free.page_bytes = PAGE_BYTES_MIN;
            if !allowance.has_buffer() {
                free.buffer_bytes = BUFFER_BYTES_MIN.min(buffer_bytes_max);
            }
        }
        Self {
            allowance,
            free,
            sizes: free,
            buffer_bytes_max,
            busy_at: Moment(0),
        }
    }

    pub(super) fn buffer_bytes(&self) -> usize {
        self.sizes.buffer_bytes
    }

    /// Returns the size of the responses to ask for.
    pub(super) fn page_bytes(&self, stores: usize, is_sorting: bool) -> usize {
        if !is_sorting {
            return self.sizes.page_bytes;
        }
        // Every store's next page must fit into a buffer that is half full.
        let share = self.buffer_bytes_max / 4 / stores.max(1);
        self.sizes.page_bytes.min(share.max(PAGE_BYTES_MIN))
    }

    /// Enlarges the buffer to twice its contents, as far as its limit and the allowance permit.
    pub(super) fn grow_buffer(&mut self, contents: usize) {
        let wanted = contents.saturating_mul(2).min(self.buffer_bytes_max);
        if wanted > self.sizes.buffer_bytes {
            // Some room, so that not every change asks again.
            let buffer_bytes = wanted.saturating_add(wanted / 4).min(self.buffer_bytes_max);
            self.try_resize(Sizes {
                buffer_bytes,
                ..self.sizes
            });
        }
    }

    /// Enlarges the pages if this response suggests that more is waiting.
    pub(super) fn on_response(&mut self, bytes: usize, stores: usize, now: Moment) {
        if bytes >= self.sizes.page_bytes / 8 {
            self.busy_at = now;
        }
        if bytes >= self.sizes.page_bytes / 2 {
            self.try_resize(Sizes {
                page_bytes: (self.sizes.page_bytes * 4).min(PAGE_BYTES_MAX),
                stores,
                ..self.sizes
            });
        }
    }

    /// Gives memory back if the watch is quiet. The consumer must have taken all events.
    pub(super) fn shrink_if_quiet(&mut self, buffered: usize, now: Moment) {
        if now.since(self.busy_at) >= QUIET_TIME {
            let needed = buffered.saturating_mul(4).min(self.sizes.buffer_bytes);
            self.try_resize(Sizes {
                buffer_bytes: needed.max(self.free.buffer_bytes),
                ..self.free
            });
        }
    }

    /// Gives back all memory. The buffer must be empty.
    pub(super) fn release(&mut self) {
        self.try_resize(self.free);
    }

    fn try_resize(&mut self, sizes: Sizes) {
        let Some(allowance) = self.allowance.as_ref().filter(|_| sizes != self.sizes) else {
            return;
        };
        let pages = (sizes.page_bytes - self.free.page_bytes) * sizes.stores * PAGES_PER_STORE;
        let purpose = if sizes.buffer_bytes > self.sizes.buffer_bytes {
            Purpose::Sorting
        } else {
            Purpose::Speed
        };
        if allowance.resize(pages + sizes.buffer_bytes - self.free.buffer_bytes, purpose) {
            self.sizes = sizes;
        }
    }
}
