//! The result of a consistency check.

use crate::region::layout::FAMILIES;
use bytes::Bytes;
use yadkv_engine::ColumnFamily;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::metapb::Peer;
use yadkv_proto::yadkvpb::{CheckDifference, CheckGroup, CheckRegionResponse, CheckSilence};

#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    pub region: RegionId,
    /// The log index at which the replicas were compared.
    pub index: Index,
    /// The number of pairs on the leader.
    pub pairs: u64,
    /// Replicas whose data was read.
    pub compared: Vec<Peer>,
    /// Replicas that sent no digests, with the reason.
    pub unresponsive: Vec<(Peer, String)>,
    pub difference: Option<Difference>,
}

impl Report {
    pub fn into_response(self) -> CheckRegionResponse {
        let unresponsive = |(peer, reason)| CheckSilence {
            peer: Some(peer),
            reason,
        };
        let group = |peers| CheckGroup { peers };
        let difference = |difference: Difference| CheckDifference {
            family: FAMILIES[usize::from(difference.family.0)].into(),
            key: difference.key,
            exact: difference.exact,
            groups: difference.groups.into_iter().map(group).collect(),
        };
        CheckRegionResponse {
            region_id: self.region.0,
            index: self.index.0,
            pairs: self.pairs,
            compared: self.compared,
            silent: self.unresponsive.into_iter().map(unresponsive).collect(),
            difference: self.difference.map(difference),
            ..CheckRegionResponse::default()
        }
    }
}

/// The first difference between the replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub family: ColumnFamily,
    pub key: Bytes,
    /// True if `key` itself differs. Otherwise the difference is at or after it.
    pub exact: bool,
    /// Replicas with the same data, the leader's first.
    pub groups: Vec<Vec<Peer>>,
}
