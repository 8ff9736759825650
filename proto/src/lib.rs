//! The wire protocol, yadkv's own protobuf messages, and the basic types that all crates share.
//!
//! Each `.proto` package becomes one module. `tags.txt` lists the field numbers and types of TiKV's
//! protocol, and a test compares the `.proto` files with it. The receiver of a message is
//! responsible for size limits.
//!
//! The SDK re-exports the modules that `client/src/proto.rs` lists, so their public names must stay
//! stable. New code that only the servers need belongs in their crates, or in a module outside that list.

pub mod access;
pub mod api;
pub mod backoff;
pub mod checksum;
pub mod codec;
pub mod counter;
pub mod epoch;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod id;
pub mod job;
pub mod key;
pub mod key_error;
pub mod limits;
pub mod overload;
pub mod pause;
pub mod quorum;
pub mod recovery;
pub mod region_error;
pub mod release;
pub mod space;
pub mod tenant;
pub mod time;
pub mod transaction;
pub mod ts;
pub mod work;

/// Messages of each package, generated from `proto/proto/*.proto`.
macro_rules! package {
    ($($name:ident),*) => {$(
        #[allow(clippy::all, clippy::unwrap_used, unreachable_pub)]
        #[doc = concat!("Package `", stringify!($name), "`: see its `.proto` file.")]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
        }
    )*};
}

package!(
    accesspb,
    apipb,
    backuppb,
    deadlock,
    eraftpb,
    errorpb,
    etcdserverpb,
    extensionpb,
    feedpb,
    keyspacepb,
    kvrpcpb,
    metapb,
    mvccpb,
    pdpb,
    placementpb,
    recoverypb,
    storagepb,
    tikvpb,
    watchpb,
    yadkvpb
);
