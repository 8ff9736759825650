//! The laws, each checked where it can break.
//!
//! | file | law |
//! |---|---|
//! | [`laws`] | after every step: one leader a term, one lease a region, identical entries, epochs, the map, equal placement drivers |
//! | [`promises`] | as they leave: acknowledgements and votes are on the disk |
//! | [`fates`] | as it is written: a transaction ends in one way at all of its keys |
//! | [`linearizable`] | at the end: every key, over all clients |
//! | [`snapshots`] | at the end: what transactions saw and did, by their timestamps |
//! | [`cycles`] | at the end: the same without them |
//! | [`counters`] | as they are read, and at the end: numbers that are locked before they are counted up |
//! | [`seats`] | at the end: what may be inserted only once |
//! | [`replicas`] | after the quiet phase: all replicas of a region, and all placement drivers, hold the same |
//! | [`rules`] | what [`replicas`] are to be like where people ask for something |
//! | [`rests`] | at the end of some seeds: regions that nobody uses rest, and a store that falls silent wakes few; in all: no request stays unanswered |
//!
//! Timestamps are checked as they are given: [`crate::history::History::timestamp`].
//!
//! *Next stop*: [`laws`].

pub mod counters;
pub mod cycles;
pub mod fates;
pub mod laws;
pub mod linearizable;
pub mod promises;
pub mod replicas;
pub mod rests;
pub mod rules;
pub mod seats;
pub mod snapshots;
