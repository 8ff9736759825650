//! The optional workloads and phases that a seed enables.

/// One seed in this many runs the 2PC workload, and another runs the replica-read and self-conflict
/// workloads.
pub const PERIOD: usize = 16;

/// The first seed with the 2PC workload.
pub const TWO_PHASE: u64 = 7;

/// The first seed with the replica-read and self-conflict workloads.
pub const REPLICA_READS: u64 = 11;

/// Returns whether a seed runs the replica-read and self-conflict workloads.
pub fn has_replica_reads(seed: u64) -> bool {
    seed % PERIOD as u64 == REPLICA_READS
}

/// Returns whether a seed has clients that act like client-go.
pub fn has_client_go(seed: u64) -> bool {
    seed % 4 == 1
}

/// Returns whether a seed ends with an idle phase. Such a seed runs without GC, whose deletions would
/// wake regions.
pub fn is_idle(seed: u64) -> bool {
    seed % 12 == 6
}

/// Returns whether a seed sets placement rules. These seeds are odd, so they have no idle phase.
pub fn has_rules(seed: u64) -> bool {
    seed % 8 == 5
}

/// The first seed that runs watches and stale reads instead of the raw workload.
pub const WATCHES: u64 = 1_000_000;

pub fn has_watches(seed: u64) -> bool {
    seed >= WATCHES
}

/// Returns whether the GC life time is longer than the run.
pub fn keeps_history(seed: u64) -> bool {
    is_idle(seed) || (has_watches(seed) && seed % 5 < 2)
}

/// Maps any seed to one that [keeps its history](keeps_history).
pub fn with_history(seed: u64) -> u64 {
    seed * 12 + 6
}

/// Returns whether closing rounds begin in the middle of the faults, as after a rolling upgrade.
pub fn closes_late(seed: u64) -> bool {
    has_watches(seed) && seed.is_multiple_of(7)
}
