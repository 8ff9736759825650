//! Compares region epochs (see `proto/README.md`, Epochs).
//!
//! Neither `version` nor `conf_ver` of a region ever decreases.

use crate::metapb::RegionEpoch;
use std::cmp::Ordering;

/// The epoch of the regions created at bootstrap.
pub const FIRST: RegionEpoch = RegionEpoch {
    conf_ver: 1,
    version: 1,
};

/// Compares two epochs as the placement driver does: the version first, then conf_ver.
pub fn compare(left: &RegionEpoch, right: &RegionEpoch) -> Ordering {
    (left.version, left.conf_ver).cmp(&(right.version, right.conf_ver))
}

// ANCHOR: stale
/// Returns whether either component of `candidate` is below that of `known`.
pub fn is_stale(candidate: &RegionEpoch, known: &RegionEpoch) -> bool {
    candidate.version < known.version || candidate.conf_ver < known.conf_ver
}
// ANCHOR_END: stale
