//! Transactions: many keys changed together, by clients that follow Percolator.
//!
//! *Place*: [`crate::front`] makes a [`command::Judging`] of each call that may change something; reads go the way of all
//! reads ([`read`]).
//!
//! *Life of a transaction that puts `k` and `m`*, as its client drives it:
//! ```text
//! start timestamp 10
//! prewrite k, m     a lock on each; k is the primary             nobody sees anything yet
//! commit k at 12    the state of k at 12, its lock goes          from here on it has happened
//! commit m at 12    likewise; if the client dies before it, whoever meets the lock asks k, and ends it
//! ```
//!
//! *Life of a command*: latches on its keys ([`latch`]) → judged by what is stored ([`judge`]) → the rows that change go
//! through the log as they are, apply judges nothing → answered, latches free.
//!
//! *Why what was judged holds when it is applied*: it is judged only while an entry of the leader's own term is applied, so
//! everything earlier is seen; whoever else writes these keys in that term holds their latches until the outcome is known;
//! the worker proposes it only in that term, and apply takes it only under the borders it was judged under.
//!
//! *In one round trip*: a transaction whose keys are all in one region may be committed by its prewrite, at the next timestamp
//! that nobody has read at ([`horizon`]). Others may be committed by their locks: each names the earliest time for its key, and once
//! all are there it is the latest of them ([`judge::secondaries`]).
//!
//! *Locks that wait*: a key may be locked before it is known what becomes of it; others wait for it ([`wait`]), unless they wait for
//! each other ([`deadlock`]).
//!
//! *Invariants*: nothing transactional lives in memory alone.
//!
//! *Old states* go once no reader may ask for them ([`garbage`]).
//!
//! *Source*: Peng and Dabek, "Large-scale incremental processing using distributed transactions and notifications", 2010.
//!
//! *Next stop*: [`record`], what is stored.

mod blocked;
pub mod command;
pub mod contended;
pub mod deadlock;
pub mod errors;
pub mod garbage;
pub mod history;
pub mod horizon;
pub mod judge;
pub mod keys;
mod known;
pub mod latch;
pub mod met;
pub mod read;
pub mod record;
mod scan;
pub mod show;
pub mod wait;

#[cfg(test)]
mod tests;
