//! The periods in which PD has issued no timestamps, which reveal that a cluster was returned to a copy.
//!
//! Such a cluster has forgotten its work since the copy, and takes that time for a pause. A watcher or a backup that
//! holds a timestamp from within a pause has therefore got it from the history that is lost.
//!
//! | time | event | PD's pauses |
//! |---|---|---|
//! | 10 | All directories are copied. | none |
//! | 20 | A watcher sees a write, and saves a cursor with a timestamp of this time. | none |
//! | 30 | The cluster starts from the copies. | 10 to 30 |
//! | 31 | The watcher resumes, finds 20 in that pause, and starts again. | 10 to 30 |
//!
//! Only a timestamp that PD itself has issued proves anything. The stamps of raw writes continue while PD is down.

use crate::extensionpb::Pause;
use crate::ts::Ts;
use std::time::Duration;

/// The distance by which PD's replicated bound of timestamps leads its clock when it is proposed. The next leader starts
/// there, so a larger one would expire live locks at a failover.
pub const TSO_BOUND_LEAD_MS: u64 = 500;
/// The shortest pause that PD records. No restart is faster.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The number of pauses that PD remembers. Beyond it, the shortest of the older half is forgotten.
pub const PAUSES_MAX: usize = 64;

/// Returns whether the cluster has lost the history in which PD issued this timestamp.
pub fn is_lost(pauses: &[Pause], issued: Ts) -> bool {
    let issued_ms = issued.physical_ms();
    pauses
        .iter()
        .any(|pause| (pause.from_ms..pause.to_ms).contains(&issued_ms))
}

/// Adds a pause that is later than the others, unless it is too short.
pub fn record(pauses: &mut Vec<Pause>, pause: Pause) {
    let length = |pause: &Pause| Duration::from_millis(pause.to_ms.saturating_sub(pause.from_ms));
    if length(&pause) < PAUSE_MIN {
        return;
    }
    pauses.push(pause);
    if pauses.len() > PAUSES_MAX {
        // Every failover is a pause too, and many of those must not displace a long one.
        let older = pauses[..PAUSES_MAX / 2].iter().enumerate();
        if let Some((shortest, _)) = older.min_by_key(|(_, pause)| length(pause)) {
            pauses.remove(shortest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pause_outlasts_many_failovers() {
        let mut pauses = Vec::new();
        let mut add = |from_ms, to_ms| record(&mut pauses, Pause { from_ms, to_ms });
        add(1000, 1999);
        add(10_000, 70_000);
        for failover in 10..300 {
            add(failover * 10_000, failover * 10_000 + 2000);
        }
        assert_eq!(pauses.len(), PAUSES_MAX);
        let times = [1500, 9999, 10_000, 69_999, 70_000, 2_991_000];
        assert_eq!(
            times.map(|ms| is_lost(&pauses, Ts::first_of_ms(ms))),
            [false, false, true, true, false, true]
        );
    }
}
