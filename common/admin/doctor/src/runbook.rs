//! The runbooks to which findings refer. Each belongs to the alert that fires if such a finding lasts.

use serde::Serialize;

macro_rules! runbooks {
    ($($name:ident),* $(,)?) => {
        /// Its JSON is the name of the page in `docs/operate/runbooks`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Runbook { $($name),* }

        impl Runbook {
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

runbooks! {
    BackupFailed,
    BackupGap,
    BackupOverdue,
    BackupPartial,
    BackupStalled,
    CertificateExpiring,
    Damage,
    DiskFillsUp,
    DiskHangs,
    FrontErrors,
    FrontFillsUp,
    FrontWithoutLeader,
    OldStatesKept,
    PdClock,
    PdLeader,
    RangeFenced,
    RegionsNotMended,
    RegionsStuck,
    RegionsWithoutLeader,
    ReplicasDiffer,
    SlowDisk,
    StoreDown,
    TargetDown,
    WritesRefused,
}
