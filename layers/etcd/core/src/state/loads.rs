//! Bounds the memory of the values that are being read from the stores for responses.

use crate::limits::LOADING_BYTES_MAX;
use crate::tasks::until;
use event_listener::Event;
use parking_lot::Mutex;

/// Smaller loads never wait, so that large lists do not delay gets and watchers.
const COUNTED_BYTES_MIN: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Loads {
    bytes: Mutex<usize>,
    ended: Event,
}

/// A load counts until this is dropped.
pub(super) struct Load<'a> {
    loads: &'a Loads,
    bytes: usize,
}

impl Loads {
    /// Waits until a load fits beside the others, or is the only one.
    pub(super) async fn begin(&self, bytes: usize) -> Option<Load<'_>> {
        if bytes < COUNTED_BYTES_MIN {
            return None;
        }
        let admit = || {
            let mut loading = self.bytes.lock();
            if *loading > 0 && *loading + bytes > LOADING_BYTES_MAX {
                return None;
            }
            *loading += bytes;
            Some(Load { loads: self, bytes })
        };
        Some(until(&self.ended, admit).await)
    }
}

impl Drop for Load<'_> {
    fn drop(&mut self) {
        *self.loads.bytes.lock() -= self.bytes;
        self.loads.ended.notify(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_large_load_waits_for_room_and_a_small_one_does_not() {
        let loads = Loads::default();
        let first = loads.begin(LOADING_BYTES_MAX + 1).now_or_never();
        assert!(first.is_some());
        let mut second = Box::pin(loads.begin(COUNTED_BYTES_MIN));
        assert!((&mut second).now_or_never().is_none());
        assert!(loads.begin(1 << 20).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
