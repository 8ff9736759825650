//! The options of a watch, apart from its range and its start.

use std::time::Duration;

#[derive(Clone, Copy)]
pub(super) struct Settings {
    pub(super) snapshot: bool,
    pub(super) ordered: bool,
    pub(super) previous: bool,
    pub(super) live_only: bool,
    pub(super) resume_points: bool,
    pub(super) interval: Option<Duration>,
    pub(super) buffer_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            snapshot: false,
            ordered: false,
            previous: false,
            live_only: false,
            resume_points: false,
            interval: None,
            buffer_bytes: 64 << 20,
        }
    }
}
