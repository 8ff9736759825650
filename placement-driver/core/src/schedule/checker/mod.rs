//! Checkers, which examine one region at a time and propose repairs and merges.

pub mod merge;
pub mod preempt;
pub mod replica;
