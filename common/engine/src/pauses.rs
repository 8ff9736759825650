//! The points at which a test may hold up a thread, so that other threads overtake it.
//!
//! No lock of the engine is held at any of them. A build without debug assertions never pauses.

use std::sync::Arc;

/// A point between two steps whose order matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandOver {
    /// A reader knows which writes have ended, and has no snapshot yet.
    BeforeSnapshot,
    /// The engine has just taken a snapshot.
    AfterSnapshot,
    /// A page scan is about to look for gaps, or to record one.
    Scan,
    /// A lookup without a snapshot is about to read the engine, or has read it.
    Lookup,
    /// A write has its number, and has not reached the engine.
    BeforeWrite,
    /// The engine has just applied a write, which has not ended.
    AfterWrite,
}

/// What a thread does at a [`HandOver`]. By default, that is nothing.
#[derive(Clone, Default)]
pub struct Pauses(Option<Arc<dyn Fn(HandOver) + Send + Sync>>);

impl Pauses {
    pub fn new(pause: impl Fn(HandOver) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(pause)))
    }

    #[inline]
    pub fn at(&self, point: HandOver) {
        if cfg!(debug_assertions)
            && let Some(pause) = &self.0
        {
            pause(point);
        }
    }
}
