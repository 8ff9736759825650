//! Counts a response from the moment that it is handed to the transport until that drops it.

use bytes::Bytes;
use yadkv_fair::Held;

struct Counted {
    data: Vec<u8>,
    _held: Held,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

pub(crate) fn counted(data: Vec<u8>, held: Option<Held>) -> Bytes {
    match held {
        Some(_held) => Bytes::from_owner(Counted { data, _held }),
        None => data.into(),
    }
}
