//! The protocol's messages, and the basic types that appear in the SDK's interface.
//!
//! The list is explicit because everything in it is part of the SDK's stable interface. A new module
//! of `yadkv_proto` stays internal unless an SDK call needs it. Messages gain fields, so build them with
//! `..Default::default()`.

#[cfg(feature = "grpc")]
pub use yadkv_proto::grpc;
pub use yadkv_proto::{
    access, accesspb, api, apipb, backuppb, checksum, codec, deadlock, epoch, eraftpb, errorpb,
    etcdserverpb, feedpb, id, job, key, key_error, keyspacepb, kvrpcpb, metapb, mvccpb, pdpb,
    placementpb, recovery, recoverypb, region_error, release, storagepb, tikvpb, time, watchpb,
    work, yadkvpb,
};
