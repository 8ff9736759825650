//! The wire format of Raft connections. Lengths are 32-bit big-endian.
//!
//! | from | bytes | meaning |
//! |---|---|---|
//! | sender | [`PREFACE`] | sent once; its last byte is the format version |
//! | sender | length, `yadkvpb.Frame` | messages |
//! | sender | length 0 | ping |
//! | receiver | length 0 | pong |
//! | receiver | length, UTF-8 | the reason for closing |
//!
//! This avoids gRPC because a put crosses between stores four times, and HTTP/2 adds a task on each
//! side, flow control and a copy.

use super::FORMAT;
use bytes::{BufMut, BytesMut};
use prost::Message;
use tokio_util::codec::LengthDelimitedCodec;
use yadkv_proto::id::ClusterId;
use yadkv_proto::yadkvpb::{Envelope, Frame};

pub(super) const PREFACE: &[u8; 6] = b"YADKV\x01";
/// Largest frame: several times what a sender packs into one, with the largest entry.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 20;
/// The protobuf tag of `Frame::envelopes`: field 3, length-delimited.
const ENVELOPE_FIELD: u8 = 3 << 3 | 2;
pub(super) const REASON_BYTES_MAX: usize = 4 << 10;

/// Returns the decoder for length-prefixed frames.
pub(super) fn codec(bytes_max: usize) -> LengthDelimitedCodec {
    let mut builder = LengthDelimitedCodec::builder();
    builder.max_frame_length(bytes_max).new_codec()
}

/// Overwrites a buffer with one length-prefixed frame.
pub(super) struct FrameWriter<'a>(&'a mut BytesMut);

impl<'a> FrameWriter<'a> {
    pub(super) fn begin(cluster: ClusterId, into: &'a mut BytesMut) -> Self {
        into.clear();
        into.put_u32(0);
        let head = Frame {
            format: FORMAT,
            cluster_id: cluster.0,
            envelopes: Vec::new(),
        };
        head.encode_raw(into);
        Self(into)
    }

    pub(super) fn add(&mut self, envelope: &Envelope) {
        self.0.put_u8(ENVELOPE_FIELD);
        let encoded = envelope.encode_length_delimited(self.0);
        encoded.expect("invariant: a buffer that grows");
    }

    pub(super) fn end(self) {
        let length = u32::try_from(self.0.len() - 4).unwrap_or(u32::MAX);
        self.0[..4].copy_from_slice(&length.to_be_bytes());
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use tokio_util::codec::Decoder;
    use yadkv_tls::PEERS_FIRST;

    #[test]
    fn frames_round_trip() {
        assert_eq!(PREFACE[0], PEERS_FIRST);
        let of_region = |region_id| Envelope {
            region_id,
            ..Envelope::default()
        };
        let frame = Frame {
            format: FORMAT,
            cluster_id: 7,
            envelopes: [3, 0, 300].map(of_region).into(),
        };
        let mut one = BytesMut::new();
        let mut all = BytesMut::new();
        for _ in 0..2 {
            let mut writer = FrameWriter::begin(ClusterId(7), &mut one);
            frame.envelopes.iter().for_each(|one| writer.add(one));
            writer.end();
            assert_eq!(
                one[4..],
                frame.encode_to_vec(),
                "as earlier releases write it"
            );
            all.extend_from_slice(&one);
            all.put_u32(0);
        }
        let mut codec = codec(FRAME_BYTES_MAX);
        for _ in 0..2 {
            let read = codec.decode(&mut all).unwrap().unwrap();
            assert_eq!(Frame::decode(read).unwrap(), frame);
            assert!(codec.decode(&mut all).unwrap().unwrap().is_empty());
        }
        assert!(all.is_empty());
    }
}
