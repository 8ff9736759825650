//! The checks of a history of etcd's calls.
//!
//! | module | checks |
//! |---|---|
//! | [`log`] | Positions and revisions are consecutive, and each row fits the state before it. |
//! | [`calls`] | Every answer is the [`model`]'s and respects real time. Every write in the log has one call. |
//! | [`compactions`] | Only compacted revisions are refused, and those always are. |
//! | [`leases`] | No lease expires early. |
//! | [`watches`] | Watchers get exactly their events, and no progress notification overtakes one. |

mod calls;
mod compactions;
mod leases;
pub(crate) mod log;
pub(crate) mod model;
pub(crate) mod watches;

use super::history::History;
use log::Log;

/// What only the comparison of a history with its log shows.
pub(crate) struct Findings {
    pub(crate) expiries: usize,
    /// The number of undetermined calls that have taken effect.
    pub(crate) took_effect: usize,
}

/// Checks a history against a log that has everything that the clients have seen.
pub(crate) fn check(log: &Log, history: &History) -> Result<Findings, String> {
    for stream in &history.streams {
        watches::check(log, stream)?;
    }
    let order = calls::check(&log.timeline, history)?;
    compactions::check(log, history)?;
    leases::check(&log.timeline, &order)?;
    Ok(Findings {
        expiries: order.expiries.len(),
        took_effect: order.took_effect,
    })
}
