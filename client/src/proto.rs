//! The protocol's messages and basic types that appear in the SDK's signatures.
//!
//! Messages gain fields, so build them with `..Default::default()`.

pub use yadkv_proto::{backuppb, kvrpcpb, metapb, pdpb};

/// The requests and responses that a [`Runtime`](crate::runtime::Runtime) carries.
pub mod api {
    pub use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
}

/// Ranges of keys.
pub mod key {
    pub use yadkv_proto::key::KeyRange;
}

/// The monotonic time of a [`Runtime`](crate::runtime::Runtime).
pub mod time {
    pub use yadkv_proto::time::Moment;
}

/// The result of [`AdminClient::check_region`](crate::AdminClient::check_region).
pub mod yadkvpb {
    pub use yadkv_proto::yadkvpb::{
        CheckDifference, CheckGroup, CheckRegionResponse, CheckSilence,
    };
}
