//! Closed timestamps, at which a replica can serve stale reads and watches without its leader.
//!
//! | module | purpose |
//! |---|---|
//! | [`replica`] | the definition, and one replica's closed timestamp; start reading here |
//! | [`round`] | the protocol that closes a timestamp, its safety argument and its schedule |
//! | [`quorum`] | the confirmations that a round waits for |
//! | [`stamp_clock`] | the store's floor, and the stamps of its commands |
//! | [`demand`] | the watched regions, which get more frequent rounds |
//!
//! Region views and the store state hold this state, so the folder lies below [`crate::region`]. The
//! steps that need a Raft peer are `Peer::prepare_promise` in [`crate::raftstore::peer`], and the `closed_ts`
//! module of [`crate::raftstore::worker`].

pub mod demand;
pub(crate) mod quorum;
pub mod replica;
pub mod round;
pub mod stamp_clock;
