//! The leader's proposal queue.
//!
//! Each round packs the queued commands into as few entries as possible, and keeps their callbacks
//! under the entry's index and term. A callback completes exactly once: with the apply result, when
//! another term's entry takes its index, or when leadership is lost. In the last two cases the
//! outcome is unknown.
//!
//! See also "Safety hazards" in the manual.

use super::call::{Refusal, Reply};
use super::gc::BarrierReply;
use super::keyspaces::KeyspaceReply;
use super::leadership::Office;
use super::order::OrderReply;
use super::{Leadership, Member};
use crate::cluster::Cluster;
use prost::Message;
use std::collections::BTreeMap;
use std::fmt;
use yadkv_consensus::Proposal;
use yadkv_proto::api::PdResponse;
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{Command, RaiseIdBound};
use yadkv_proto::time::Now;

/// The target size of an entry.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The limit on queued and in-flight commands. Further ones are rejected.
pub(super) const QUEUED_MAX: usize = 65_536;

/// The action to take when a command has been applied or has failed.
pub(super) enum Purpose {
    Form,
    TsoBound,
    IdBound,
    Bootstrap,
    Nothing,
    /// A store registration. The flag is true if the request was `Bootstrap`.
    PutStore(Reply, bool),
    StoreState(OrderReply),
    Settings(Reply),
    /// A placement rule change, with the response to send on success.
    Rule(Reply, Box<PdResponse>),
    /// An empty decommissioned store becomes a tombstone.
    Burial,
    /// The admission of an incarnation, either automatic or by an admin command.
    Admission(Option<OrderReply>),
    Join(Reply, PeerId),
    Members(OrderReply),
    /// A client sent `UpdateGCSafePoint` with this timestamp.
    GcSafePoint(u64, Reply),
    /// A claim of the V1 key space.
    V1(Reply),
    Barrier(BarrierReply),
    Keyspace(KeyspaceReply),
    Map(Box<MapChange>),
}

/// A change to the region map that is in flight.
pub(super) struct MapChange {
    /// The removed and added regions.
    pub(super) regions: Vec<RegionId>,
    /// The request that completed the change, or `None` if another change unblocked it.
    pub(super) caller: Option<Caller>,
}

// It is already boxed as part of the change.
#[allow(clippy::large_enum_variant)]
pub(super) enum Caller {
    Heartbeat(RegionHeartbeatRequest, Reply),
    Split(Reply),
}

impl Caller {
    fn refuse(self, refusal: Refusal) {
        let (Self::Heartbeat(_, reply) | Self::Split(reply)) = self;
        reply(Err(refusal));
    }
}

impl Purpose {
    pub(super) fn refuse(self, refusal: Refusal) {
        match self {
            Self::PutStore(reply, _)
            | Self::GcSafePoint(_, reply)
            | Self::Settings(reply)
            | Self::Rule(reply, _)
            | Self::Join(reply, _)
            | Self::V1(reply) => {
                reply(Err(refusal));
            }
            Self::StoreState(reply) | Self::Admission(Some(reply)) | Self::Members(reply) => {
                reply(Err(refusal));
            }
            Self::Barrier(reply) => reply.refuse(refusal),
            Self::Keyspace(reply) => reply.refuse(refusal),
            Self::Map(change) => {
                if let Some(caller) = change.caller {
                    caller.refuse(refusal);
                }
            }
            Self::Form
            | Self::TsoBound
            | Self::IdBound
            | Self::Bootstrap
            | Self::Nothing
            | Self::Admission(None)
            | Self::Burial => {}
        }
    }
}

/// The queued commands, and the callbacks of proposed ones.
#[derive(Default)]
pub(super) struct Writing {
    queued: Vec<(Command, Purpose)>,
    proposed: BTreeMap<Index, (Term, Vec<Purpose>)>,
    /// The number of callbacks in `proposed`.
    under_way: usize,
}

impl fmt::Debug for Writing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "Writing {{ queued: {}, under way: {} }}",
            self.queued.len(),
            self.under_way
        )
    }
}

impl Writing {
    pub(super) fn queue(&mut self, operation: Operation, purpose: Purpose) {
        if self.queued.len() + self.under_way >= QUEUED_MAX {
            purpose.refuse(Refusal::Unavailable("too many proposals are in flight"));
            return;
        }
        self.queued.push((
            Command {
                operation: Some(operation),
            },
            purpose,
        ));
    }

    /// Tracks a proposed entry, with one callback per command.
    pub(super) fn note(&mut self, proposal: Proposal, purposes: Vec<Purpose>) {
        self.under_way += purposes.len();
        let entry = (proposal.term, purposes);
        let replaced = self.proposed.insert(proposal.index, entry);
        assert!(
            replaced.is_none(),
            "a leader assigns each index once per term"
        );
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Takes the callbacks of the entry applied at (`index`, `term`), in command order.
    pub(super) fn take(&mut self, index: Index, term: Term) -> Vec<Purpose> {
        let Some((proposed, purposes)) = self.proposed.remove(&index) else {
            return Vec::new();
        };
        self.under_way -= purposes.len();
        if proposed == term {
            return purposes;
        }
        for purpose in purposes {
            purpose.refuse(Refusal::Unavailable(
                "another leader overwrote the entry; the outcome is unknown",
            ));
        }
        Vec::new()
    }

    /// Fails all commands after leadership is lost.
    pub(super) fn refuse_all(self) {
        let under_way = self
            .proposed
            .into_values()
            .flat_map(|(_, purposes)| purposes);
        for purpose in under_way {
            purpose.refuse(Refusal::Unavailable(
                "leadership was lost; the outcome is unknown",
            ));
        }
        for (_, purpose) in self.queued {
            purpose.refuse(Refusal::Unavailable("leadership was lost"));
        }
    }
}

impl Office {
    /// Proposes a higher id bound, unless one that covers `count` more ids is in flight.
    pub(super) fn raise_ids(&mut self, count: u64) {
        if let Some(bound) = self.ids.raise(count) {
            self.writing.queue(
                Operation::RaiseIdBound(RaiseIdBound { bound }),
                Purpose::IdBound,
            );
        }
    }

    fn drop_promise(&mut self, purpose: &Purpose) {
        match purpose {
            Purpose::TsoBound => self.oracle.dropped(),
            Purpose::IdBound => self.ids.dropped(),
            Purpose::Bootstrap => self.bootstrapping = false,
            Purpose::Burial => self.burying = false,
            Purpose::Admission(None) => self.admitting = false,
            Purpose::Map(change) => {
                for region in &change.regions {
                    self.replacing.remove(region);
                }
            }
            _ => {}
        }
    }
}

impl Member {
    pub(super) fn propose(&mut self, now: Now) {
        loop {
            let Leadership::Leader(office) = &mut self.leadership else {
                return;
            };
            let mut bytes = 0;
            let fits = |(command, _): &&(Command, Purpose)| {
                bytes += command.encoded_len();
                bytes <= ENTRY_BYTES_MAX
            };
            let count = office.writing.queued.iter().take_while(fits).count().max(1);
            let count = count.min(office.writing.queued.len());
            if count == 0 {
                return;
            }
            let (commands, purposes): (Vec<_>, Vec<_>) =
                office.writing.queued.drain(..count).unzip();
            match self.node.propose(Cluster::encode(commands), now.moment) {
                Ok(proposal) => {
                    office.writing.note(proposal, purposes);
                    self.begun();
                }
                Err(error) => {
                    tracing::warn!(%error, "proposal refused");
                    for purpose in purposes {
                        office.drop_promise(&purpose);
                        purpose.refuse(Refusal::Unavailable(
                            "the log takes no entries at the moment",
                        ));
                    }
                }
            }
        }
    }
}
