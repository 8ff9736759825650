//! Reads the state, for the services and for the checks of apply.

use super::jobs::Jobs;
use super::region_map::RegionMap;
use super::{ApplyResult, Cluster, CommandError, keyspace_boundaries};
use crate::key_text;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::extensionpb::Pause;
use yadkv_proto::id::{ClusterId, Index, PeerId, RegionId, StoreId, Term};
use yadkv_proto::metapb::{Store, StoreState};
use yadkv_proto::placementpb::{GcBarrier, KeyspaceRecord, LeaderHint, MemberLife, MemberRecord};
use yadkv_proto::storagepb::{Rule, Setting, V1Owner};
use yadkv_proto::ts::Ts;
use yadkv_proto::{codec, release};

/// The command level from which each tenant has its own limits on jobs and barriers.
const TENANT_LEVEL: u32 = 11;

impl Cluster {
    /// Returns the cluster id, or `None` until the first leader has chosen it.
    pub fn id(&self) -> Option<ClusterId> {
        (self.meta.cluster_id != 0).then_some(ClusterId(self.meta.cluster_id))
    }

    /// Returns the member ids, which are empty until the cluster has formed.
    pub fn member_ids(&self) -> &[u64] {
        &self.meta.member_ids
    }

    /// Returns the members. The list is empty until the first membership change.
    pub fn members(&self) -> &[MemberRecord] {
        &self.meta.members
    }

    /// Returns the exclusive upper bound of all member ids ever used, or 0 before the first
    /// membership change.
    pub fn member_id_bound(&self) -> u64 {
        self.meta.member_id_bound
    }

    /// Returns the incarnations of the admitted members, ordered by id.
    pub fn incarnations(&self) -> &[MemberLife] {
        &self.meta.lives
    }

    pub fn v1_owner(&self) -> V1Owner {
        self.meta.v1_owner()
    }

    /// Returns a member's incarnation, if it has been admitted.
    pub fn incarnation(&self, member: PeerId) -> Option<&MemberLife> {
        let mut incarnations = self.meta.lives.iter();
        incarnations.find(|life| life.member_id == member.0)
    }

    /// Returns the exclusive upper bound of all ids that may have been allocated.
    pub fn id_bound(&self) -> u64 {
        self.meta.id_bound
    }

    /// Returns the exclusive upper bound of the physical part of all issued timestamps, in
    /// milliseconds since the Unix epoch.
    pub fn tso_bound_ms(&self) -> u64 {
        self.meta.tso_bound_ms
    }

    /// Returns the periods in which PD has issued no timestamps.
    pub fn pauses(&self) -> &[Pause] {
        &self.meta.pauses
    }

    /// Returns the safe point that clients have requested. GC ignores it.
    pub fn requested_safe_point(&self) -> Ts {
        Ts(self.meta.gc_safe_point)
    }

    /// Returns the GC safe point, initially 0. GC removes versions that were superseded at or
    /// before it.
    pub fn safe_point(&self) -> Ts {
        Ts(self.meta.safe_point)
    }

    pub fn barriers(&self) -> &[GcBarrier] {
        &self.meta.barriers
    }

    /// Returns the persisted command level, which every member has (`release::COMMANDS` in `proto`). It is 0
    /// until the first `RaiseLevel`.
    pub fn level(&self) -> u32 {
        self.meta.level
    }

    /// Returns whether each tenant has its own limits on jobs and barriers. A log can have entries from before
    /// that, and every member must replay them with the result that they first had.
    pub(crate) fn limits_each_tenant(&self) -> bool {
        self.level() >= TENANT_LEVEL
    }

    /// Returns the cluster-wide settings.
    pub fn settings(&self) -> &[Setting] {
        &self.meta.settings
    }

    /// Returns the index and term of the last applied entry.
    pub fn applied(&self) -> (Index, Term) {
        (Index(self.meta.applied_index), Term(self.meta.applied_term))
    }

    pub fn is_bootstrapped(&self) -> bool {
        !self.regions.is_empty()
    }

    pub fn stores(&self) -> &BTreeMap<StoreId, Store> {
        &self.stores
    }

    /// Returns a store's last replicated log sequence.
    pub(crate) fn sequence(&self, store: StoreId) -> Option<LogSequence> {
        self.sequences.get(&store).copied()
    }

    /// Returns the log entry level that all stores can apply, including unresponsive ones.
    pub fn entry_level(&self) -> u32 {
        // The record of a store can be older than the oldest release, but that store can return only upgraded.
        self.entry_level.unwrap_or(0).max(release::OLDEST_ENTRIES)
    }

    pub fn regions(&self) -> &RegionMap {
        &self.regions
    }

    /// Returns until when a region's start key is protected from merges, in milliseconds since the
    /// Unix epoch. Returns 0 if it is not a manual split key.
    pub fn protected_until_ms(&self, region: RegionId) -> u64 {
        self.protected_until.get(&region).copied().unwrap_or(0)
    }

    /// Returns the last persisted leader of a region.
    pub fn leader_hint(&self, region: RegionId) -> Option<&LeaderHint> {
        self.leaders.get(&region)
    }

    /// Returns the keyspaces in name order, including the deleted ones, whose boundaries remain.
    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceRecord> + Clone {
        self.keyspaces.values()
    }

    pub(crate) fn keyspace_count(&self) -> usize {
        self.keyspaces.len()
    }

    pub fn keyspace(&self, name: &str) -> Option<&KeyspaceRecord> {
        self.keyspaces.get(name)
    }

    /// Returns the placement rules by name.
    pub fn rules(&self) -> &BTreeMap<String, Rule> {
        &self.rules
    }

    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Returns the time of the newest backup, in milliseconds since the Unix epoch, or 0.
    pub fn last_backup_ms(&self) -> u64 {
        self.meta.last_backup_ms
    }

    /// Returns whether regions are split at all boundaries of a keyspace. Clients continue scans in
    /// the next region and must not see another keyspace's keys.
    pub fn has_own_regions(&self, keyspace: &KeyspaceRecord) -> bool {
        let boundaries = keyspace_boundaries(keyspace);
        let is_boundary = |key: &Bytes| {
            let region = self.regions.by_key(key);
            region.is_some_and(|region| region.start_key == key)
        };
        boundaries.iter().all(is_boundary)
    }

    /// Checks that `owner` may claim the V1 key space. A claim is permanent.
    pub fn check_claim(&self, owner: V1Owner) -> ApplyResult {
        match (self.v1_owner(), owner) {
            (V1Owner::Raw, V1Owner::Nobody) if !self.is_bootstrapped() => {}
            (V1Owner::Nobody, V1Owner::Raw) => {}
            (V1Owner::Nobody, V1Owner::Transactions) => {
                let starts = self.regions.iter().map(|region| &region.start_key);
                let raw = starts
                    .filter(|key| !key.is_empty())
                    .find(|key| !codec::is_encoded(key));
                if let Some(key) = raw {
                    return Err(CommandError::RawBoundary(key_text::escape(key)));
                }
            }
            _ => return Err(CommandError::AlreadyDone),
        }
        Ok(())
    }

    /// Returns another store in state Up that is registered at a store's address.
    pub(crate) fn address_owner(&self, store: &Store) -> Option<StoreId> {
        let owner = self.stores.values().find(|other| {
            other.id != store.id
                && other.address == store.address
                && other.state() == StoreState::Up
        });
        owner.map(|owner| StoreId(owner.id))
    }
}
