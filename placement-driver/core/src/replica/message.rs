//! Addresses and validates the envelopes that PD members exchange.

use super::group::GROUP;
use crate::config::Config;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::Peer;
use yadkv_proto::yadkvpb::{Envelope, RaftMessage, StateMessage};

/// The contents of an envelope.
pub(super) enum Payload {
    Raft(RaftMessage),
    Snapshot(Box<StateMessage>),
    /// The envelope has only an incarnation header.
    HeaderOnly,
}

/// Returns the sender and payload of a well-formed message from another member to this one.
pub(super) fn open_envelope(config: &Config, envelope: Envelope) -> Option<(PeerId, Payload)> {
    let from = envelope.from?.id;
    let to = envelope.to?.id;
    let known = config.members.iter().any(|member| member.id.0 == from);
    let fits = to == config.member.0 && from != to;
    if envelope.region_id != GROUP.0 || !known || !fits {
        return None;
    }
    let payload = match (envelope.message, envelope.state) {
        (Some(message), None) if message.from == from && message.to == to => Payload::Raft(message),
        (None, Some(state)) => Payload::Snapshot(state),
        (None, None) if envelope.greeting.is_some() => Payload::HeaderOnly,
        _ => return None,
    };
    Some((PeerId(from), payload))
}

pub(super) fn new_envelope(from: u64, to: u64) -> Envelope {
    let peer = |id| {
        Some(Peer {
            id,
            store_id: id,
            ..Peer::default()
        })
    };
    Envelope {
        region_id: GROUP.0,
        from: peer(from),
        to: peer(to),
        ..Envelope::default()
    }
}
