//! Replicas that wait to become part of a neighbour, and those that missed that they have.
//!
//! *Place*: part of [`Worker`], after every tick and every change that was applied.
//!
//! *What a replica that waits sees of the target here*:
//!
//! | the target's replica on this store | what follows |
//! |---|---|
//! | has the epoch that was named | it is called: if it leads, it proposes the merge |
//! | has a later one, or is part of another region, and has merged the source | the source's replica is over |
//! | the same, and has not | the merge has failed: rollback |
//! | has an earlier one, or there is none | nothing yet; in the end the placement driver knows ([`crate::peer`], lonely) |
//!
//! *Life of a replica whose region is part of another one, where a snapshot comes of that*: it lets go, once nobody beside it
//! needs it whom the snapshot does not replace as well → nobody answers for it, its data stays → the snapshot takes its
//! place. If another one comes first, or none since the target's log is sent after all, the replicas beside it are looked at
//! again, and the target may take it in as if it still answered. If nothing ever comes, it ends by the placement driver's word.
//!
//! *Invariants*: what a replica has applied of the target's log is what every other will apply, so one that went on
//! without the source proves that all do. The data of a source ends here only in the batch that takes it in, or when no
//! replica here, none that is about to be here included, has yet to do that.
//!
//! *Next stop*: [`crate::apply`], its merge.

use super::Worker;
use crate::apply::{Change, Progress};
use crate::message::{Lookup, MergeCall};
use crate::peer::{ALONE_MAX, Peer};
use crate::planted::{self, Planted};
use crate::records::{StoreError, load_regions};
use crate::size::Size;
use crate::view::{RegionView, Remains};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Region, RegionEpoch};
use yadkv_proto::storagepb::PeerState;
use yadkv_proto::time::{Moment, Now};

/// How the target stands to the one that was named.
enum Target {
    AsNamed,
    /// It has taken the source in.
    Merged,
    /// It went on without.
    Changed,
    Unknown,
}

impl Worker {
    /// A replica may wait: does what is to be done about it.
    pub(super) fn watch_merge(&mut self, region: RegionId, now: Now) {
        let Some(peer) = self.peers.get(&region) else {
            return;
        };
        let Some(waits) = peer.waits_for() else {
            return;
        };
        let target = waits.target.clone().unwrap_or_default();
        match self.target_of(region, &target) {
            Target::AsNamed => {
                self.effects.merges.push(MergeCall {
                    target: RegionId(target.id),
                    expected: target.region_epoch.unwrap_or_default(),
                    source: peer.view().region().clone(),
                    commit: Index(waits.commit),
                    size: peer.size().clone(),
                });
                if planted::is(Planted::RollbackWithoutProof) {
                    self.give_up(region, now);
                }
            }
            Target::Merged => self.destroy(region, now),
            Target::Changed => self.give_up(region, now),
            Target::Unknown => {}
        }
    }

    fn give_up(&mut self, region: RegionId, now: Now) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.give_merge_up(now, &mut self.effects);
            self.touched.push(region);
        }
    }

    fn target_of(&self, source: RegionId, target: &Region) -> Target {
        let id = RegionId(target.id);
        let directory = &self.shared.directory;
        let heir = || {
            let views = directory.all();
            views.into_iter().find(|view| view.has_merged(id))
        };
        let answers = |view: &Arc<RegionView>| view.remains().is_none();
        let Some(view) = directory.get(id).filter(answers).or_else(heir) else {
            return Target::Unknown;
        };
        let same = view.id() == id;
        let known = view.region().region_epoch.unwrap_or_default();
        let named = target.region_epoch.unwrap_or_default();
        if same && known == named {
            Target::AsNamed
        } else if same && !is_later(known, named) {
            Target::Unknown
        } else if view.has_merged(source) {
            Target::Merged
        } else {
            Target::Changed
        }
    }

    /// A snapshot is coming of a region that has taken this one in, or was cut off one that has: nobody answers for the
    /// replica here any more, and its data stays until then. But a replica beside it, other than those that the snapshot
    /// replaces, may have yet to take it in: unless that is clear already, the placement driver is asked. One that it does not
    /// know any more holds nothing up: two would wait for each other. If that takes this one in after all, it still can.
    pub(super) fn give_way(
        &mut self,
        region: RegionId,
        replaced: Arc<[RegionId]>,
        now: Now,
    ) -> Result<(), StoreError> {
        let Some(peer) = self.peers.get(&region) else {
            return Ok(());
        };
        let gone = Gone::new(peer);
        if peer.has_unapplied() || self.comes_beside(&gone.region)? {
            // What is about to be here may need it: the snapshot comes again.
            return Ok(());
        }
        let needed = self.may_need(&gone, &replaced);
        if needed.iter().any(|view| view.vanished().is_none()) {
            let lookup = Lookup::of(peer.view(), now.moment);
            self.effects.lookups.push(lookup);
            return Ok(());
        }
        let Some(peer) = self.peers.shift_remove(&region) else {
            return Ok(());
        };
        tracing::info!(
            region = region.0,
            peer = peer.view().peer().id,
            "the region is part of another one: its replica lets go"
        );
        let view = peer.view().clone();
        peer.end();
        view.leave(Remains {
            target: gone.target,
            replaced,
            vanished: gone.since.0.into(),
        });
        Ok(())
    }

    /// Those here that are part of a region, if a snapshot of it may take their place as well. If not, what has to happen
    /// first is begun: they let go. And where one has let go already, for another snapshot that has not come, nobody else
    /// may have yet to take it in.
    pub(super) fn make_room(
        &mut self,
        region: RegionId,
        merged: &[u64],
        now: Now,
    ) -> Result<Option<Vec<RegionId>>, StoreError> {
        let ids = merged.iter().map(|id| RegionId(*id));
        let all: Vec<_> = ids.filter_map(|id| self.shared.directory.get(id)).collect();
        let replaced = all.iter().map(|view| view.id()).chain([region]);
        let replaced: Arc<[RegionId]> = replaced.collect();
        let mut free = true;
        for view in &all {
            let Some(remains) = view.remains() else {
                self.effects.yields.push((view.id(), replaced.clone()));
                free = false;
                continue;
            };
            let gone = Gone::left(view, remains);
            if self.comes_beside(&gone.region)? {
                free = false;
            } else if !self.may_need(&gone, &replaced).is_empty() {
                self.effects.lookups.push(Lookup::of(view, now.moment));
                free = false;
            }
        }
        Ok(free.then(|| all.iter().map(|view| view.id()).collect()))
    }

    /// Replicas that have let go, and whose place was taken since, are forgotten.
    pub(super) fn forget_replaced(&mut self) -> Result<(), StoreError> {
        for view in self.shared.directory.all() {
            if view.remains().is_some() && self.living(view.id())?.is_none() {
                self.effects.forget.push(view.id());
            }
        }
        Ok(())
    }

    /// Something was applied of a replica that nobody answers for: what was cut off it lives. One that has let go may have
    /// been taken in after all, from its log.
    pub(super) fn applied_unanswered(&mut self, progress: Progress) {
        for change in progress.changes {
            match change {
                Change::Split(done) => self
                    .effects
                    .adopt
                    .extend(done.created(false, Size::default())),
                Change::TakenIn(region) => self.bury(RegionId(region.id)),
                _ => {}
            }
        }
    }

    /// The placement driver knows no such region. If its keys are in one that came later, it has become part of another
    /// region. A replica of that one which has yet to follow here needs this one's data: it would lie beside it, in a
    /// version that the placement driver no longer knows it in. So those beside are asked about.
    pub(super) fn vanished(
        &mut self,
        region: RegionId,
        owner: &Region,
        now: Now,
    ) -> Result<(), StoreError> {
        let own = match self.peers.get_mut(&region) {
            Some(peer) => {
                peer.vanished_since(now.moment);
                peer.view().clone()
            }
            None => match self.shared.directory.get(region) {
                Some(view) => view,
                None => return Ok(()),
            },
        };
        let later = owner.region_epoch.unwrap_or_default().version > own.version();
        let has = KeyRange::of(owner).contains(&own.region().start_key) && owner.id != region.0;
        if !later || !has {
            return Ok(());
        }
        let gone = match (self.peers.get(&region), own.remains()) {
            (Some(peer), _) => Gone::new(peer),
            (None, Some(remains)) => {
                remains.vanished.fetch_min(now.moment.0, Ordering::SeqCst);
                Gone::left(&own, remains)
            }
            (None, None) => return Ok(()),
        };
        let all = self.still_need(gone);
        let lookups = all.iter().map(|view| Lookup::of(view, now.moment));
        self.effects.lookups.extend(lookups);
        let peer = self.peers.get(&region);
        let waits = peer.is_some_and(|peer| peer.has_unapplied());
        if !all.is_empty() || waits || self.comes_beside(own.region())? {
            return Ok(());
        }
        match peer {
            Some(_) => self.destroy(region, now),
            None => self.bury(region),
        }
        Ok(())
    }

    /// What has let go is asked about from time to time: the snapshot that was to take its place may never come.
    pub(super) fn ask_for_remains(&mut self, now: Moment) {
        if now.since(self.remains_asked) < ALONE_MAX {
            return;
        }
        self.remains_asked = now;
        let mut views = self.shared.directory.all();
        views.retain(|view| self.shard.owns(view.id()) && view.remains().is_some());
        let lookups = views.iter().map(|view| Lookup::of(view, now));
        self.effects.lookups.extend(lookups);
    }

    /// Replicas beside one whose region is part of another one that may have yet to take it in: not those that have, that
    /// will never follow, that are replaced together with it, or that were as the placement driver knew them since it knows
    /// the region no more.
    fn may_need(&self, gone: &Gone, replaced: &[RegionId]) -> Vec<Arc<RegionView>> {
        let id = RegionId(gone.region.id);
        // A halted one never does, in no later life of the store either. One that has let go has taken in nothing that the
        // snapshot was not to replace as well.
        let may_follow = |view: &Arc<RegionView>| {
            let pending = match view.remains() {
                Some(remains) => remains.replaced.contains(&id),
                None => view.confirmed_at() < gone.since,
            };
            pending && !view.is_halted() && !view.has_merged(id)
        };
        let mut all = self.shared.directory.all();
        all.retain(|view| {
            gone.borders(view.region()) && may_follow(view) && !replaced.contains(&view.id())
        });
        all
    }

    /// Likewise, but replicas that are over as well do not hold each other up: only whoever may need one of them does, since that one may
    /// have taken the first one in by then.
    fn still_need(&self, gone: Gone) -> Vec<Arc<RegionView>> {
        let mut seen = BTreeSet::from([gone.region.id]);
        let (mut over, mut needed) = (vec![gone], Vec::new());
        while let Some(gone) = over.pop() {
            for view in self.may_need(&gone, &[]) {
                if !seen.insert(view.region().id) {
                    continue;
                }
                match view.vanished().filter(|_| view.remains().is_none()) {
                    Some(since) => over.push(Gone {
                        region: view.region().clone(),
                        target: None,
                        since,
                    }),
                    None => needed.push(view),
                }
            }
        }
        needed
    }

    /// Whether there will be a replica beside a region that is on the disk and not open yet: just cut off, or on the move.
    fn comes_beside(&self, region: &Region) -> Result<bool, StoreError> {
        let all = load_regions(&*self.shared.kv)?;
        Ok(all.iter().any(|record| {
            let other = record.region.as_ref().filter(|other| other.id != region.id);
            other.is_some_and(|other| {
                record.state() != PeerState::Tombstone
                    && are_neighbours(other, region)
                    && self.shared.directory.get(RegionId(other.id)).is_none()
            })
        }))
    }
}

/// A replica whose region is part of another one.
struct Gone {
    region: Region,
    /// What it waits to become part of, if it knows.
    target: Option<Region>,
    /// Since when the placement driver says so; the end of time if it has not.
    since: Moment,
}

impl Gone {
    fn new(peer: &Peer) -> Self {
        Self {
            region: peer.view().region().clone(),
            target: peer.waits_for().and_then(|waits| waits.target.clone()),
            since: peer.vanished().unwrap_or(Moment(u64::MAX)),
        }
    }

    /// One that has let go.
    fn left(view: &RegionView, remains: &Remains) -> Self {
        Self {
            region: view.region().clone(),
            target: remains.target.clone(),
            since: Moment(remains.vanished.load(Ordering::SeqCst)),
        }
    }

    /// Whether another region is beside it, on the side of the target if that is known.
    fn borders(&self, other: &Region) -> bool {
        let target = self.target.as_ref();
        let on_the_left = target.is_none_or(|target| target.end_key == self.region.start_key);
        let on_the_right = target.is_none_or(|target| target.start_key == self.region.end_key);
        (on_the_left && is_left_of(other, &self.region))
            || (on_the_right && is_left_of(&self.region, other))
    }
}

fn is_left_of(one: &Region, next: &Region) -> bool {
    one.end_key == next.start_key && !one.end_key.is_empty()
}

fn are_neighbours(one: &Region, other: &Region) -> bool {
    is_left_of(one, other) || is_left_of(other, one)
}

/// Whether an epoch comes after another one. Neither number ever goes back.
fn is_later(epoch: RegionEpoch, than: RegionEpoch) -> bool {
    epoch.version > than.version || epoch.conf_ver > than.conf_ver
}
