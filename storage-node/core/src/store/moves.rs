//! Starts and completes the lifecycle tasks of [`crate::raftstore::snapshot::install`].
//!
//! The worker stops the peer, submits the task, and afterwards opens whatever the engines hold.
//! Meanwhile it drops the region's messages and rejects its requests.
//!
//! A snapshot is installed only if it is beyond the commit index and the log lacks its entry, so
//! acknowledged entries are never discarded.

use super::Worker;
use crate::disk_space::DiskSpace;
use crate::records::StoreError;
use crate::snapshot::install::{Move, Moved};
use crate::snapshot::receive::Received;
use yadkv_consensus::Role;
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::{Moment, Now};

enum Verdict {
    /// Install it, replacing these released merge sources.
    Install(Vec<RegionId>),
    /// The local log already covers it.
    Needless,
    Refuse(String),
}

impl Worker {
    /// Installs, skips or rejects a staged snapshot.
    pub(super) fn consider(
        &mut self,
        mut received: Box<Received>,
        now: Now,
    ) -> Result<(), StoreError> {
        let region = RegionId(received.head.region.id);
        match self.judge(&received, now)? {
            Verdict::Install(replaced) => {
                received.replaced = replaced;
                if let Some(peer) = self.peers.shift_remove(&region) {
                    peer.end();
                }
                self.moving.insert(region);
                self.effects.moves.push(Move::Install(received));
            }
            Verdict::Needless => received.done(),
            Verdict::Refuse(reason) => {
                tracing::info!(region = region.0, reason, "snapshot rejected");
                received.refuse(reason);
            }
        }
        Ok(())
    }

    fn judge(&mut self, received: &Received, now: Now) -> Result<Verdict, StoreError> {
        let head = &received.head;
        let region = RegionId(head.region.id);
        let refuse = |reason: &str| Ok(Verdict::Refuse(reason.into()));
        if self.disk_space != DiskSpace::Plenty {
            return refuse("the disk is almost full");
        }
        if self.moving.contains(&region) {
            return refuse("the replica is being installed or destroyed");
        }
        if let Some(peer) = self.peers.get(&region) {
            if peer.view().peer().id != head.to.id {
                return refuse("this store has another peer of the region");
            }
            let node = peer.node();
            let (index, term) = (Index(head.applied.index), Term(head.applied.term));
            if node.role() == Role::Leader || head.term < node.term().0 {
                return refuse("the sender is no longer the leader");
            }
            if index <= node.commit() || node.term_at(index) == Some(term) {
                return Ok(Verdict::Needless);
            }
        } else if self.living(region)?.is_some() || self.owner(region)?.is_some() {
            // A replica that exists on disk may have voted or acknowledged entries.
            return refuse("the replica is not open yet");
        }
        Ok(match self.make_room(region, &head.merged, now)? {
            Some(replaced) => Verdict::Install(replaced),
            None => Verdict::Refuse("local merge sources must be released first".into()),
        })
    }

    /// Stops and destroys a removed peer.
    pub(super) fn destroy(&mut self, region: RegionId, now: Now) {
        let Some(peer) = self.peers.shift_remove(&region) else {
            return;
        };
        tracing::info!(
            region = region.0,
            peer = peer.view().peer().id,
            moment = now.moment.0,
            "destroying removed replica"
        );
        peer.end();
        self.bury(region);
    }

    /// Schedules the destruction of a replica without a peer, after its pending apply tasks.
    pub(super) fn bury(&mut self, region: RegionId) {
        if self.moving.insert(region) {
            self.effects.moves.push(Move::Destroy(region));
        }
    }

    /// Reopens the regions whose lifecycle tasks have finished.
    pub(super) fn moved(&mut self, moved: Vec<Moved>, now: Now) -> Result<(), StoreError> {
        self.forget_replaced()?;
        for Moved { region } in moved {
            self.moving.remove(&region);
            self.effects.settled.push(region);
            self.reopen(region, now)?;
            self.touched.push(region);
            self.take_early(region, now)?;
        }
        Ok(())
    }

    /// Handles PD's descriptor from a lookup that started at `asked`.
    pub(super) fn located(&mut self, region: &Region, asked: Moment, now: Now) {
        let id = RegionId(region.id);
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        if peer.is_removed_by(region) {
            return self.destroy(id, now);
        }
        let version = region.region_epoch.unwrap_or_default().version;
        if version == peer.view().version() {
            peer.view().confirm(asked);
        }
    }
}
