//! Injected bugs that the simulation must detect, enabled per thread.
//!
//! Each is checked next to the safeguard that it disables. They require the `planted-bugs` feature,
//! which no released binary has.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A voter skips the vote hold after a restart, although it may just have confirmed a lease.
    RestartedVoterVotes,
    /// A leader resumes its lease after a transfer times out, while `MsgTimeoutNow` is still in
    /// flight.
    LeaseKeptAfterTransfer,
    /// A vote is sent before it is durable, so the replica may vote twice in a term after a crash.
    VoteBeforeHardState,
    /// A round without writes sends its messages before earlier rounds are durable.
    RoundOvertakes,
    /// A group's initial state overwrites its existing vote and log.
    GroupStateReset,
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Injects a bug into every node that runs on this thread. `None` removes it.
    pub fn set(bug: Option<Planted>) {
        ACTIVE.set(bug);
    }

    pub(crate) fn is(bug: Planted) -> bool {
        ACTIVE.get() == Some(bug)
    }
}

#[cfg(feature = "planted-bugs")]
pub(crate) use switch::is;
#[cfg(feature = "planted-bugs")]
pub use switch::set;

#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn is(_bug: Planted) -> bool {
    false
}
