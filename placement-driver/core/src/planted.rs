//! Injected bugs that the tests must detect, enabled per thread.
//!
//! Each is checked next to the safeguard that it disables. They require the `planted-bugs` feature,
//! which no released binary has.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A recovery gives a stale survivor its whole range, although healthy regions own a part of it.
    SurvivorNotClipped,
    /// A PD keeps serving stores that know a later generation.
    OldGenerationServes,
    /// A rebuilt PD starts its timestamps at its own clock.
    CeilingIgnored,
    /// A new leader reads the timestamp bound before applying an entry of its own term, and may
    /// miss its predecessor's last increase.
    TsoBoundReadTooEarly,
    /// The log is truncated before the state engine has persisted the entries' effects.
    LogTruncatedBeforeFlush,
    /// A snapshot is installed without clearing the old state.
    OldStateKept,
    /// A snapshot installation resumes after a crash without resetting the log.
    LogKeptOnResume,
    /// A member that restarts with an empty directory votes immediately.
    LostMemberCounts,
    /// Running operators are left out of the projected store load.
    MovesUncounted,
    /// Replicas on lost or draining stores count for isolation, which blocks repairs that would
    /// share a zone.
    LostReplicasIsolate,
    /// Voters stay on stores that their placement rule forbids.
    RulesForgetVoters,
}

#[cfg(feature = "planted-bugs")]
mod switch {
    use super::Planted;
    use std::cell::Cell;

    thread_local! {
        static ACTIVE: Cell<Option<Planted>> = const { Cell::new(None) };
    }

    /// Injects a bug into every member that runs on this thread. `None` removes it.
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
