//! A Raft worker: drives a shard of the store's peers, with one log write for all of them (Raft
//! thesis, section 10.2).
//!
//! Each region belongs to exactly one worker, and only that worker touches its [`Peer`]. The
//! driver, a server thread or the simulation, repeats this round:
//!
//! 1. Call [`Worker::handle`] for a batch of inputs.
//! 2. Call [`Worker::round`], and send its `send_now` messages.
//! 3. Write and sync its batch, and [route](super::route) its effects.
//! 4. Call [`Worker::persisted`], and send the messages that had to wait for the sync.
//!
//! The driver may also run further rounds during the sync ([`unsynced`]). An engine error is fatal.
//! An invalid message is dropped and counted.
//!
//! A worker has three layers:
//!
//! | layer | modules | job |
//! |---|---|---|
//! | [`Worker`] | this one, [`handle`] | Runs the rounds, and passes each input on. |
//! | its parts | [`receive`], [`tick`], [`closed_ts`], [`unsynced`] | Each owns the state of one job. |
//! | [`WorkerCore`] | [`worker_core`] | Has the peers and the next round's work, which every part borrows. |
//!
//! The steps that create and destroy peers keep their state in the engines and the views, so they are
//! functions of the core: [`recover`], [`split`], [`merge`] and [`peer_lifecycle`].

mod catch_up;
mod closed_ts;
mod configure;
mod handle;
mod hibernate;
mod inspect;
mod liveness;
mod lost_stores;
mod merge;
mod peer_lifecycle;
mod pending_votes;
mod receive;
mod recover;
mod split;
mod tick;
mod uninitialized;
mod unsynced;
mod worker_core;

pub use unsynced::SYNC_STALL_TIMEOUT;

use super::inspect::PendingRequests;
use super::message::Round;
use super::peer::Peer;
use super::shard::Shard;
use super::snapshot::install::Engines;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::region::layout;
use crate::region::records::{StoreError, inconsistent};
use crate::region::store_state::StoreState;
use closed_ts::OpenRounds;
use lost_stores::LostStores;
use receive::Receiver;
use std::collections::BTreeMap;
use std::sync::Arc;
use tick::Ticker;
use unsynced::Unsynced;
use worker_core::WorkerCore;
use yadkv_consensus::LogStore;
use yadkv_engine::{Engine, Ingest, WriteBatch};
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::storagepb::RegionRecord;
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::Envelope;

/// The reason for dropping a message. The texts are metric label values and must not change.
type DropReason = &'static str;

/// The state that all workers of a store share.
#[derive(Clone)]
pub struct Shared {
    pub store: StoreId,
    /// Unique per process start, so that ReadIndex contexts of different runs cannot collide.
    pub boot_id: u64,
    /// Seed of the election timeouts.
    pub seed: u64,
    pub config: Config,
    pub kv: Arc<dyn Engine>,
    /// The data engine's SST ingestion interface.
    pub ingester: Arc<dyn Ingest>,
    pub log: LogStore,
    pub store_state: Arc<StoreState>,
}

impl Shared {
    pub fn engines(&self) -> Engines {
        Engines {
            kv: self.kv.clone(),
            ingester: self.ingester.clone(),
            log: self.log.clone(),
        }
    }

    /// Loads a region's record if it is active.
    fn active_record(&self, id: RegionId) -> Result<Option<RegionRecord>, StoreError> {
        let record: Option<RegionRecord> = layout::load(&*self.kv, &layout::region_key(id))?;
        Ok(record.filter(layout::is_active))
    }

    /// Returns the peer that owns the region's Raft state.
    fn log_owner(&self, id: RegionId) -> Result<Option<PeerId>, StoreError> {
        let owner = self.log.owner(id);
        owner.map_err(|error| inconsistent(id, error))
    }
}

/// One Raft worker of a store.
pub struct Worker {
    core: WorkerCore,
    receiver: Receiver,
    ticker: Ticker,
    closing: OpenRounds,
    unsynced: Unsynced,
}

impl Worker {
    /// Recovers the regions of this shard from the engines.
    pub fn open(shared: Shared, shard: Shard, now: Now) -> Result<Self, StoreError> {
        shared.store_state.stamps.restore(&shared.log)?;
        let mut worker = Self {
            receiver: Receiver::new(LostStores::load(&shared)?),
            core: WorkerCore::new(shared, shard),
            ticker: Ticker::new(now.moment),
            closing: OpenRounds::default(),
            unsynced: Unsynced::default(),
        };
        recover::recover(&mut worker.core, now)?;
        Ok(worker)
    }

    /// The peers, for inspection.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.core.peers()
    }

    /// The peer of a region, for inspection.
    pub fn peer(&self, region: RegionId) -> Option<&Peer> {
        self.core.peer(region)
    }

    /// Returns the pending requests of all peers.
    pub fn pending_requests(&self) -> PendingRequests {
        let peers = self.core.awake();
        peers.fold(PendingRequests::default(), |all, peer| {
            all + peer.pending_requests()
        })
    }

    /// Returns the number of hibernating peers.
    pub fn hibernating(&self) -> usize {
        self.core.peers.len() - self.core.awake().count()
    }

    /// Returns the number of peers woken because another store timed out or restarted.
    pub fn liveness_wake_ups(&self) -> usize {
        self.ticker.liveness_wake_ups()
    }

    /// Returns the counts of dropped messages by reason.
    pub fn dropped(&self) -> &BTreeMap<&'static str, u64> {
        self.receiver.dropped()
    }

    /// Returns whether the next round has work.
    pub fn wants_round(&self) -> bool {
        !self.core.touched.is_empty()
    }

    /// Collects the log writes, messages and effects of all touched regions.
    pub fn round(&mut self, now: Now) -> Round {
        self.unsynced.round_begins();
        let worker = &mut self.core;
        worker.touched.sort_unstable();
        worker.touched.dedup();
        let mut round = Round {
            batch: WriteBatch::with_capacity(worker.touched.len()),
            effects: std::mem::take(&mut worker.effects),
            send_now: Vec::with_capacity(worker.touched.len()),
            ..Default::default()
        };
        let Shared { store, config, .. } = &worker.shared;
        worker.touched.retain(|region| {
            let peer = worker.peers.get_mut(region);
            peer.is_some_and(|peer| peer.round(now, *store, config, &mut round))
        });
        for check in &round.effects.checks {
            let differences = &worker.shared.store_state.differences;
            match &check.difference {
                Some(difference) => differences.record(check.region, difference.groups.clone()),
                None if check.unresponsive.is_empty() => differences.clear(check.region),
                None => {}
            }
        }
        if round.must_sync {
            worker.shared.store_state.sequences.on_log_written();
        }
        if planted::is(Planted::FsyncSkipped) {
            round.must_sync = false;
        }
        round
    }

    /// Records that the round's batch is written. Any later sync covers it.
    pub fn written(&mut self, round: Round) {
        self.unsynced.written(&mut self.core, round);
    }

    /// Replaces [`Self::written`] if the batch and all earlier ones are already durable. Returns
    /// the messages to send.
    pub fn persisted(&mut self, round: Round, now: Now) -> Vec<Envelope> {
        self.unsynced.persisted(&mut self.core, round, now)
    }

    /// Returns whether all rounds are durable, as [`Self::persisted`] requires.
    pub fn is_synced(&self) -> bool {
        self.unsynced.is_synced()
    }

    /// Returns whether some rounds are not covered by a sync in flight.
    pub fn wants_sync(&self) -> bool {
        self.unsynced.wants_sync()
    }

    /// Records a sync. Call this before starting it.
    pub fn sync_started(&mut self) {
        self.unsynced.sync_started();
    }

    /// Records that the worker has come to another driver, which has this many syncs in flight.
    pub fn change_driver(&mut self, syncs: usize) {
        self.unsynced.change_driver(syncs);
    }

    /// Records that a sync has finished, and returns the messages to send.
    pub fn sync_finished(&mut self, now: Now) -> Vec<Envelope> {
        self.unsynced.sync_finished(&mut self.core, now)
    }
}
