//! PD's scheduling operators.

use crate::Verbatim;
use serde::{Deserialize, Serialize};

/// The response of `GET /operators`. Running operators come first.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Operators {
    pub count: usize,
    pub operators: Vec<Verbatim<Operator>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Operator {
    pub region_id: u64,
    pub status: OperatorStatus,
    pub reason: String,
    pub steps: Vec<String>,
    /// The first step that has not finished.
    pub step: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum OperatorStatus {
    Running,
    Success,
    Cancel,
    Timeout,
    /// A status that this release does not know.
    #[serde(untagged)]
    Other(String),
}

/// The body of `POST /operators`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(tag = "name", rename_all = "kebab-case", deny_unknown_fields)]
pub enum OperatorBody {
    AddPeer {
        region_id: u64,
        store_id: u64,
    },
    RemovePeer {
        region_id: u64,
        store_id: u64,
    },
    TransferLeader {
        region_id: u64,
        to_store_id: u64,
    },
    TransferPeer {
        region_id: u64,
        from_store_id: u64,
        to_store_id: u64,
    },
    MergeRegion {
        source_region_id: u64,
        target_region_id: u64,
    },
}

impl OperatorBody {
    /// Returns the `name` in the JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Self::AddPeer { .. } => "add-peer",
            Self::RemovePeer { .. } => "remove-peer",
            Self::TransferLeader { .. } => "transfer-leader",
            Self::TransferPeer { .. } => "transfer-peer",
            Self::MergeRegion { .. } => "merge-region",
        }
    }

    /// Returns the region that gets the operator, which for a merge is the source.
    pub fn region_id(&self) -> u64 {
        match *self {
            Self::AddPeer { region_id, .. }
            | Self::RemovePeer { region_id, .. }
            | Self::TransferLeader { region_id, .. }
            | Self::TransferPeer { region_id, .. } => region_id,
            Self::MergeRegion {
                source_region_id, ..
            } => source_region_id,
        }
    }
}
