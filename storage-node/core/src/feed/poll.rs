//! The checks of a poll, and its caller.

use bytes::Bytes;
use prost::Message;
use yadkv_access::Tenant;
use yadkv_proto::feedpb::{Origin, PollRequest, PollResponse, Subscription};
use yadkv_proto::key::KEY_BYTES_MAX;
use yadkv_proto::yadkvpb::DataKind;

/// The number of subscriptions in one request.
const SUBSCRIBE_MAX: usize = 1024;

/// The caller of a poll.
pub struct Poller {
    pub tenant: Option<Tenant>,
    /// Takes an encoded `PollResponse`.
    pub respond: Box<dyn FnOnce(Bytes) + Send>,
}

impl Poller {
    /// Responds that the request can never succeed.
    pub fn refuse(self, refusal: String) {
        self.send(&PollResponse {
            refusal,
            ..PollResponse::default()
        });
    }

    pub(super) fn session_lost(self) {
        self.send(&PollResponse {
            session_lost: true,
            ..PollResponse::default()
        });
    }

    fn send(self, response: &PollResponse) {
        (self.respond)(response.encode_to_vec().into());
    }
}

pub(super) fn validate(request: &PollRequest) -> Result<(), &'static str> {
    let is_valid = |one: &Subscription| {
        Origin::try_from(one.origin).is_ok()
            && one.start.len().max(one.end.len()) <= 2 * KEY_BYTES_MAX
            && (one.end.is_empty() || one.start < one.end)
    };
    if DataKind::try_from(request.options.unwrap_or_default().kind).is_err() {
        Err("unknown kind of data: upgrade the stores")
    } else if request.subscribe.len() > SUBSCRIBE_MAX || !request.subscribe.iter().all(is_valid) {
        Err(
            "a poll may add up to 1,024 non-empty ranges, each with a known origin and bounds of up to 16 KiB",
        )
    } else {
        Ok(())
    }
}
