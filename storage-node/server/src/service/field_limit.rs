//! Refuses a message that would take far more memory decoded than encoded.
//!
//! A key, pair or range can take 2 bytes on the wire and about 100 in memory, so the size of a message does not bound its cost.
//! The fields of a large message are therefore counted before it is decoded.

use prost::encoding::{self, DecodeContext, WireType};
use std::iter;
use tonic::Status;

/// A frame of client-go has at most 128 commands of 5,120 keys.
const FIELDS_MAX: usize = 1 << 20;
/// A field has a tag and a length or value.
const FIELD_BYTES_MIN: usize = 2;
/// The field of a `BatchCommandsRequest` that has its requests.
const REQUESTS_TAG: u32 = 1;

/// Checks the request of a unary call.
pub(super) fn check_request(message: &[u8]) -> Result<(), Status> {
    check(message, fields(message))
}

/// Checks all commands of a `BatchCommands` frame together.
pub(super) fn check_frame(message: &[u8]) -> Result<(), Status> {
    let requests = fields(message).filter(|field| field.tag == REQUESTS_TAG);
    let all = requests.flat_map(|request| {
        let commands = fields(request.content);
        iter::once(request).chain(commands.flat_map(|command| fields(command.content)))
    });
    check(message, all)
}

fn check<'a>(message: &[u8], mut fields: impl Iterator<Item = Field<'a>>) -> Result<(), Status> {
    if message.len() <= FIELDS_MAX * FIELD_BYTES_MIN || fields.nth(FIELDS_MAX).is_none() {
        return Ok(());
    }
    Err(Status::out_of_range(format!(
        "a message has more than {FIELDS_MAX} keys, pairs or ranges: send less at once"
    )))
}

#[derive(Clone, Copy)]
struct Field<'a> {
    tag: u32,
    /// It is empty unless the field has a length.
    content: &'a [u8],
}

/// Returns the fields up to the first malformed one, which the decoder reports.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = Field<'_>> {
    iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (tag, kind) = encoding::decode_key(&mut rest).ok()?;
        if kind != WireType::LengthDelimited {
            encoding::skip_field(kind, tag, &mut rest, DecodeContext::default()).ok()?;
            return Some(Field { tag, content: &[] });
        }
        let length = usize::try_from(encoding::decode_varint(&mut rest).ok()?).ok()?;
        let content = rest.split_off(..length)?;
        Some(Field { tag, content })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use prost::Message;
    use yadkv_proto::kvrpcpb::RawBatchGetRequest;
    use yadkv_proto::tikvpb::BatchCommandsRequest;
    use yadkv_proto::tikvpb::batch_commands_request::Request;
    use yadkv_proto::tikvpb::batch_commands_request::request::Cmd;

    fn batch_get(keys: usize) -> RawBatchGetRequest {
        RawBatchGetRequest {
            keys: vec![Bytes::from_static(b"key"); keys],
            ..Default::default()
        }
    }

    fn frame(commands: usize, keys: usize) -> Vec<u8> {
        let cmd = Some(Cmd::RawBatchGet(batch_get(keys)));
        let frame = BatchCommandsRequest {
            requests: vec![Request { cmd }; commands],
            request_ids: vec![1; commands],
            ..Default::default()
        };
        frame.encode_to_vec()
    }

    #[test]
    fn the_keys_of_a_request_or_of_a_whole_frame_are_limited() {
        assert!(check_request(&batch_get(FIELDS_MAX).encode_to_vec()).is_ok());
        assert!(check_request(&batch_get(FIELDS_MAX + 1).encode_to_vec()).is_err());
        assert!(check_frame(&frame(128, 5120)).is_ok());
        assert!(check_frame(&frame(256, 5120)).is_err());
    }

    #[test]
    fn a_damaged_message_that_still_decodes_is_counted_to_its_end() {
        let whole = batch_get(20).encode_to_vec();
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut message = whole[..random.usize(1..=whole.len())].to_vec();
            let place = random.usize(..message.len());
            message[place] = random.u8(..);
            let counted = fields(&message).count();
            if let Ok(decoded) = RawBatchGetRequest::decode(&message[..]) {
                assert!(counted >= decoded.keys.len(), "seed {seed}");
            }
        }
    }
}
