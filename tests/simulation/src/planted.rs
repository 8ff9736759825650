//! Injected bugs that random seeds must find, as mutation tests of the simulation. [`Planted`]
//! lists them.

pub use yadkv_planted::{ENABLED, Planted, active, is};

/// Enables a bug for all code on this thread, including the SDK, or disables it with `None`.
pub fn set(bug: Option<Planted>) {
    yadkv_planted::set(bug);
    #[cfg(feature = "planted-bugs")]
    {
        use yadkv_client::planted::{self as sdk, Planted as Sdk};
        sdk::set(match bug {
            Some(Planted::PessimisticLockDecides) => Some(Sdk::PessimisticLockDecides),
            Some(Planted::AsyncCommitDecidedEarly) => Some(Sdk::AsyncCommitDecidedEarly),
            Some(Planted::StatusSharedByTimestamp) => Some(Sdk::StatusSharedByTimestamp),
            Some(Planted::OrphanLockKept) => Some(Sdk::OrphanLockKept),
            Some(Planted::ResetOfOneSpan) => Some(Sdk::ResetOfOneSpan),
            Some(Planted::SnapshotStartsOver) => Some(Sdk::SnapshotStartsOver),
            Some(Planted::RelockAccepted) => Some(Sdk::RelockAccepted),
            Some(Planted::PushedWithoutValidation) => Some(Sdk::PushedWithoutValidation),
            Some(Planted::ValidatesFoundKeysOnly) => Some(Sdk::ValidatesFoundKeysOnly),
            Some(Planted::ValidationKeepsPushed) => Some(Sdk::ValidationKeepsPushed),
            Some(Planted::LockedKeyReadsSnapshot) => Some(Sdk::LockedKeyReadsSnapshot),
            Some(Planted::OutcomeOnlyRead) => Some(Sdk::OutcomeOnlyRead),
            Some(Planted::LateLockValidates) => Some(Sdk::LateLockValidates),
            Some(Planted::LostPrewriteNotRolledBack) => Some(Sdk::LostPrewriteNotRolledBack),
            Some(Planted::LockedReadsMixSnapshots) => Some(Sdk::LockedReadsMixSnapshots),
            Some(Planted::ReaderMarkedBlind) => Some(Sdk::ReaderMarkedBlind),
            Some(Planted::BlindConflictTrusted) => Some(Sdk::BlindConflictTrusted),
            Some(Planted::BlindWaiverUnbounded) => Some(Sdk::BlindWaiverUnbounded),
            Some(Planted::NeverEscalates) => Some(Sdk::NeverEscalates),
            Some(Planted::FenceNotValidated) => Some(Sdk::FenceNotValidated),
            Some(Planted::LeaseTakenEarly) => Some(Sdk::LeaseTakenEarly),
            Some(Planted::SkippingScanLocksNothing) => Some(Sdk::SkippingScanLocksNothing),
            Some(Planted::CounterIgnoresValue) => Some(Sdk::CounterIgnoresValue),
            Some(Planted::ExpiryNotValidated) => Some(Sdk::ExpiryNotValidated),
            _ => None,
        });
    }
}
