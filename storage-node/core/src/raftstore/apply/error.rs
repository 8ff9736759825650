//! Apply errors and command rejections.

use crate::region::layout;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::metapb::Region;

/// An error that stops apply.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// An entry is corrupt or comes from a later release.
    #[error("region {region}: entry {index} cannot be applied: {reason}")]
    Entry {
        region: RegionId,
        index: Index,
        reason: String,
    },
    /// An engine read failed.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    /// A stored value is corrupt.
    #[error(transparent)]
    Record(#[from] layout::RecordError),
    /// The applied state could not be read.
    #[error(transparent)]
    Load(#[from] layout::LoadError),
    /// A task for a region that is not open, which is a bug in the caller.
    #[error("region {0} is not open for apply")]
    Unknown(RegionId),
    /// The local replica of a merge source is missing.
    #[error("merge source region {region} has no replica on this store")]
    SourceMissing { region: RegionId },
    /// Committed entries are missing from the log.
    #[error("committed entries cannot be read: {0}")]
    Log(String),
}

/// The reason why a command had no effect. It is the same on every replica.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Rejection {
    /// The epoch has changed since the command was proposed.
    EpochChanged(Region),
    /// The region's fence does not admit the command.
    Fenced(RegionId),
    Invalid(String),
}
