//! The cluster metadata: PD's replicated state machine, and the leader's volatile heartbeat
//! reports.
//!
//! [`Cluster`] is the replicated part. A log entry carries a batch of commands. [`Cluster::apply`]
//! validates each against the state left by the earlier ones, and updates both memory and a write
//! batch. [`Cluster::set_applied`] adds the applied index, so that data and index are written atomically.
//! The batch is not synced, because the log replays whatever a crash loses.
//!
//! # Invariants
//!
//! - Apply is deterministic, and a rejected command changes nothing.
//! - The id bound, the timestamp bound and the GC safe point never decrease.
//! - The regions tile the key space.
//! - An entry that is corrupt or too new stops the member; skipping it would make members diverge.
//!
//! See also "Safety hazards" in the manual.

mod access;
mod barriers;
pub mod bootstrap;
pub mod capacity;
pub mod id_allocator;
pub mod jobs;
mod keyspaces;
pub(crate) mod metadata;
pub mod pending_regions;
pub mod record;
pub mod region_load;
pub mod region_map;
pub mod reports;
pub mod slow_store;
pub mod tuning;

use crate::cluster::jobs::{JobError, Jobs};
use crate::cluster::record::{FORMAT, LoadError, Records};
use crate::cluster::region_map::{RegionMap, RegionMapError};
use crate::cluster::tuning::Tuning;
use crate::key_text;
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use yadkv_access::Table;
use yadkv_access::policy::PolicyError;
use yadkv_engine::{Engine, WriteBatch};
use yadkv_proto::backuppb::Job;
use yadkv_proto::codec;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::{ClusterId, Index, PeerId, RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{NodeState, Region, Store, StoreState};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{
    self, AccessRecord, AdmitMember, ClusterRecord, Command, Entry, GcBarrier, KeyspaceRecord,
    LeaderHint, LeaderRecord, MemberLife, MemberRecord, MembersEntry, RegionRecord, RuleRecord,
    SetStoreState, StoreRecord,
};
use yadkv_proto::release;
use yadkv_proto::storagepb::{Rule, Setting, V1Owner};
use yadkv_proto::ts::Ts;

/// Every scheduler pass matches every rule against every store.
const RULES_MAX: usize = 256;
/// The limit on cluster-wide settings, which exceeds the number that exist.
const SETTINGS_MAX: usize = 256;

/// The command level from which each tenant has its own limits on jobs and barriers.
const TENANT_LEVEL: u32 = 11;

/// The name of keyspace 0, which exists from bootstrap.
pub const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// The reason why a command was rejected without effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Another store in state Up has this address.
    #[error(
        "address {address} belongs to store {}: if its data is lost, remove it (`yadkv ctl \
         store remove {}`) and restart this store; otherwise use a different address",
        owner.0,
        owner.0
    )]
    AddressTaken { address: String, owner: StoreId },
    /// The store was permanently removed.
    #[error("store {id} is a tombstone and can never rejoin. If a recovery has declared it lost, save its data with `yadkv store dump`", id = .0.0)]
    Tombstone(StoreId),
    #[error("store id {0} was not allocated by this cluster: request one with AllocID")]
    UnknownId(StoreId),
    #[error(transparent)]
    RegionMap(#[from] RegionMapError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// Transactional clients decode every boundary and would fail on this one.
    #[error(
        "transactions cannot use the V1 key space: a region starts at the raw key {0}. Use API \
         V2, or a cluster without raw region boundaries"
    )]
    RawBoundary(String),
    /// GC may already have removed the versions that a barrier should protect.
    #[error("timestamp {ts} is below the GC safe point {safe_point}: use a later timestamp")]
    BelowSafePoint { ts: Ts, safe_point: Ts },
    /// Barriers are limited because they are rewritten with every entry.
    #[error("there are {0} GC barriers: delete some first")]
    TooManyBarriers(usize),
    #[error("{0:?} has {1} GC barriers, which is the limit for one principal: delete some first")]
    TooManyOwnBarriers(String, usize),
    #[error("{0:?} no longer has the barrier role")]
    NoBarrierRole(String),
    /// Settings are limited because they are rewritten with every entry.
    #[error("the limit of {SETTINGS_MAX} cluster-wide settings has been reached")]
    TooManySettings,
    #[error("rule {0:?} overlaps this range: remove it, or change its range first")]
    RulesOverlap(String),
    #[error("there are {RULES_MAX} rules: remove one first")]
    TooManyRules,
    #[error("there is no rule {0:?}")]
    NoRule(String),
    #[error("keyspace {0:?} already exists")]
    KeyspaceExists(String),
    /// The id is part of every key, which limits its range.
    #[error("no keyspace id is available: the highest is {}", u16::MAX)]
    TooManyKeyspaces,
    #[error("keyspace {name:?} is {from}: it cannot become {to}")]
    KeyspaceState {
        name: String,
        from: &'static str,
        to: &'static str,
    },
    #[error("keyspace {0:?} is enabled: disable it first, and check that nothing still needs it")]
    KeyspaceEnabled(String),
    #[error("there is no keyspace {0}")]
    NoKeyspace(u32),
    #[error("store {0} does not exist, or has been removed: list the stores")]
    NoStore(u64),
    /// An earlier command has made this one obsolete.
    #[error("another request has already made this change")]
    AlreadyDone,
}

pub type ApplyResult = Result<(), CommandError>;

/// The replicated state machine.
#[derive(Debug, Default)]
pub struct Cluster {
    meta: ClusterRecord,
    stores: BTreeMap<StoreId, Store>,
    sequences: BTreeMap<StoreId, LogSequence>,
    /// The lowest log entry version among the stores, cached for heartbeat responses.
    entry_level: Option<u32>,
    regions: RegionMap,
    /// The regions that start at a manual split key, and until when that boundary is protected from
    /// merges, in milliseconds since the Unix epoch.
    protected_until: BTreeMap<RegionId, u64>,
    leaders: BTreeMap<RegionId, LeaderHint>,
    keyspaces: BTreeMap<String, KeyspaceRecord>,
    rules: BTreeMap<String, Rule>,
    jobs: Jobs,
    access: AccessRecord,
    /// The policy, compiled when it is first needed.
    table: OnceLock<Table>,
    tuning: Tuning,
}

fn min_entry_level(stores: &BTreeMap<StoreId, Store>) -> Option<u32> {
    let is_live = |store: &&Store| store.state() != StoreState::Tombstone;
    stores.values().filter(is_live).map(release::entries).min()
}

impl Cluster {
    /// Loads the state from an engine opened with [`record::FAMILIES`]. An empty engine counts as
    /// applied up to (`first_index`, `first_term`), where a new log starts.
    pub fn load(
        engine: &dyn Engine,
        first_index: Index,
        first_term: Term,
    ) -> Result<Self, LoadError> {
        let mut records = Records::load(engine)?;
        records.cluster.get_or_insert_with(|| ClusterRecord {
            format: FORMAT,
            applied_index: first_index.0,
            applied_term: first_term.0,
            ..ClusterRecord::default()
        });
        Self::from_records(records)
    }

    pub(crate) fn from_records(records: Records) -> Result<Self, LoadError> {
        let Records {
            cluster,
            access,
            tuning,
            stores,
            regions,
            leaders,
            keyspaces,
            rules,
            jobs,
            schedules,
        } = records;
        let missing = || LoadError::corrupt(record::META, record::CLUSTER_KEY, "no such record");
        let kept = regions.iter().filter(|record| record.kept_until_ms > 0);
        let kept = kept.filter_map(|record| {
            Some((RegionId(record.region.as_ref()?.id), record.kept_until_ms))
        });
        let kept = kept.collect();
        let regions = regions.into_iter().filter_map(|record| record.region);
        let regions = RegionMap::load(regions.collect())
            .map_err(|error| LoadError::corrupt(record::REGION, b"", error))?;
        let sequences = stores.iter().filter_map(|record| record.sequence);
        let sequences = sequences.map(|one| (StoreId(one.store_id), one)).collect();
        let stores = stores.into_iter().filter_map(|record| record.store);
        let stores = stores.map(|store| (StoreId(store.id), store)).collect();
        let leaders = leaders.into_iter().filter_map(|record| record.leader);
        Ok(Self {
            meta: cluster.ok_or_else(missing)?,
            entry_level: min_entry_level(&stores),
            stores,
            sequences,
            regions,
            protected_until: kept,
            leaders: leaders
                .map(|hint| (RegionId(hint.region_id), hint))
                .collect(),
            keyspaces: keyspaces
                .into_iter()
                .map(|keyspace| (keyspace.name.clone(), keyspace))
                .collect(),
            rules: rules
                .into_iter()
                .filter_map(|record| record.rule)
                .map(|rule| (rule.name.clone(), rule))
                .collect(),
            jobs: Jobs::new(jobs, schedules),
            access,
            table: OnceLock::new(),
            tuning: Tuning(tuning),
        })
    }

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

    /// Applies a membership change.
    pub fn set_members(&mut self, entry: MembersEntry) {
        let meta = &mut self.meta;
        let ids: Vec<u64> = entry.members.iter().map(|member| member.id).collect();
        let new = ids.iter().find(|id| !meta.member_ids.contains(id));
        meta.lives.retain(|life| ids.contains(&life.member_id));
        if let Some(id) = new.filter(|_| entry.life != 0) {
            meta.lives.push(MemberLife {
                member_id: *id,
                life: entry.life,
                // Entries are applied in order and without gaps.
                since: meta.applied_index + 1,
            });
        }
        let before = meta.member_ids.iter().chain(&ids);
        let bound = before.map(|id| id + 1).max().unwrap_or(0);
        meta.member_id_bound = meta.member_id_bound.max(bound);
        meta.member_ids = ids;
        meta.members = entry.members;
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

    /// Decodes the data of a committed normal entry.
    pub fn decode(data: &Bytes) -> Result<Vec<Command>, String> {
        if data.is_empty() {
            return Ok(Vec::new());
        }
        let entry = Entry::decode(data.clone()).map_err(|error| error.to_string())?;
        match entry.format {
            FORMAT
                if entry
                    .commands
                    .iter()
                    .all(|command| command.operation.is_some()) =>
            {
                Ok(entry.commands)
            }
            FORMAT => Err("unknown command from a newer release".to_owned()),
            other => Err(format!(
                "format {other}, but this release supports {FORMAT}"
            )),
        }
    }

    /// Encodes commands as the data of an entry.
    pub fn encode(commands: Vec<Command>) -> Bytes {
        record::encode(&Entry {
            format: FORMAT,
            commands,
        })
    }

    /// Applies one command to memory and to `batch`.
    pub fn apply(&mut self, command: Command, batch: &mut WriteBatch) -> ApplyResult {
        match command
            .operation
            .expect("decode refuses a command without operation")
        {
            Operation::FormCluster(form) => self.form(form),
            Operation::AdmitMember(admit) => self.admit_member(&admit),
            Operation::ClaimV1(claim) => self.claim_v1(claim.owner()),
            Operation::PutStore(put) => self.put_store(put.store.unwrap_or_default(), false, batch),
            Operation::MoveStore(put) => self.put_store(put.store.unwrap_or_default(), true, batch),
            Operation::SetStoreState(set) => self.set_store_state(&set, batch),
            Operation::RaiseIdBound(raise) => {
                self.meta.id_bound = self.meta.id_bound.max(raise.bound);
                Ok(())
            }
            Operation::RaiseTsoBound(raise) => {
                self.meta.tso_bound_ms = self.meta.tso_bound_ms.max(raise.bound_ms);
                Ok(())
            }
            Operation::RaiseGcSafePoint(raise) => {
                self.meta.gc_safe_point = self.meta.gc_safe_point.max(raise.safe_point);
                Ok(())
            }
            Operation::RaiseSafePoint(raise) => {
                let barriers = self.meta.barriers.iter().map(|barrier| barrier.ts);
                let highest = barriers.min().unwrap_or(u64::MAX);
                let safe_point = raise.safe_point.min(highest);
                self.meta.safe_point = self.meta.safe_point.max(safe_point);
                Ok(())
            }
            Operation::SetBarrier(set) => self.set_barrier(set),
            Operation::DeleteBarrier(delete) => {
                let gone = delete.barrier.unwrap_or_default();
                self.meta.barriers.retain(|barrier| *barrier != gone);
                Ok(())
            }
            Operation::SetRule(set) => self.set_rule(set.rule.unwrap_or_default(), batch),
            Operation::RemoveRule(remove) => {
                batch.delete(record::META, record::rule_key(&remove.name));
                let removed = self.rules.remove(&remove.name);
                removed.map(drop).ok_or(CommandError::NoRule(remove.name))
            }
            Operation::SaveJob(save) => self.save_job(*save.job.unwrap_or_default(), batch),
            Operation::SetSchedule(set) => Ok(self
                .jobs
                .set_schedule(set.schedule.unwrap_or_default(), batch)?),
            Operation::RemoveSchedule(remove) => {
                Ok(self.jobs.remove_schedule(remove.name, batch)?)
            }
            Operation::SetSettings(set) => self.set_settings(set.settings),
            Operation::MakeKeyspace(make) => self.make_keyspace(make, batch),
            Operation::SetKeyspaceState(set) => self.set_keyspace_state(&set, batch),
            Operation::DeleteKeyspace(delete) => self.delete_keyspace(delete, batch),
            Operation::ChangeAccess(change) => self.change_access(change, batch),
            Operation::RaiseLevel(raise) => {
                self.meta.level = self.meta.level.max(raise.level);
                Ok(())
            }
            Operation::Tune(tune) => self.tune(&tune, batch),
            Operation::Bootstrap(first) => self.bootstrap(first, batch),
            Operation::ReplaceRegions(replace) => self.replace(replace, batch),
            Operation::NoteLeaders(note) => {
                self.save_leader_hints(note.leaders, batch);
                self.save_sequences(note.sequences, batch);
                Ok(())
            }
        }
    }

    /// Records in `batch` that all entries up to (`index`, `term`) have been applied.
    pub fn set_applied(&mut self, index: Index, term: Term, batch: &mut WriteBatch) {
        assert!(
            index.0 > self.meta.applied_index,
            "entries apply once and in order"
        );
        self.meta.applied_index = index.0;
        self.meta.applied_term = term.0;
        batch.put(
            record::META,
            record::CLUSTER_KEY,
            record::encode(&self.meta),
        );
    }

    fn form(&mut self, form: placementpb::FormCluster) -> ApplyResult {
        if self.meta.cluster_id != 0 || form.cluster_id == 0 {
            return Err(CommandError::AlreadyDone);
        }
        self.meta.cluster_id = form.cluster_id;
        self.meta.member_ids = form.member_ids;
        Ok(())
    }

    fn set_rule(&mut self, rule: Rule, batch: &mut WriteBatch) -> ApplyResult {
        let range = |rule: &Rule| KeyRange::new(rule.start_key.clone(), rule.end_key.clone());
        let mut others = self.rules.values().filter(|other| other.name != rule.name);
        let overlaps = |other: &&Rule| !range(other).intersect(&range(&rule)).is_empty();
        if let Some(other) = others.find(overlaps) {
            return Err(CommandError::RulesOverlap(other.name.clone()));
        }
        if self.rules.len() >= RULES_MAX && !self.rules.contains_key(&rule.name) {
            return Err(CommandError::TooManyRules);
        }
        let record = RuleRecord {
            format: FORMAT,
            rule: Some(rule.clone()),
        };
        batch.put(
            record::META,
            record::rule_key(&rule.name),
            record::encode(&record),
        );
        self.rules.insert(rule.name.clone(), rule);
        Ok(())
    }

    fn save_job(&mut self, job: Job, batch: &mut WriteBatch) -> ApplyResult {
        let taken_ms = job.backup_ms().unwrap_or(0).max(job.restorable_ms);
        // A tenant's own backup says nothing about the safety of the cluster.
        let counts = job.principal.is_empty();
        self.jobs.save(job, self.limits_each_tenant(), batch)?;
        if counts {
            self.meta.last_backup_ms = self.meta.last_backup_ms.max(taken_ms);
        }
        Ok(())
    }

    fn set_settings(&mut self, settings: Vec<Setting>) -> ApplyResult {
        let known = &mut self.meta.settings;
        let is_new = |one: &&Setting| !known.iter().any(|other| other.name == one.name);
        if known.len() + settings.iter().filter(is_new).count() > SETTINGS_MAX {
            return Err(CommandError::TooManySettings);
        }
        for setting in settings {
            known.retain(|one| one.name != setting.name);
            known.push(setting);
        }
        Ok(())
    }

    fn admit_member(&mut self, admit: &AdmitMember) -> ApplyResult {
        let known = self.incarnation(PeerId(admit.member_id));
        let replaced = known.map_or(0, |known| known.life) == admit.replaces;
        let member = self.meta.member_ids.contains(&admit.member_id);
        if !replaced || !member || [0, admit.replaces].contains(&admit.life) {
            return Err(CommandError::AlreadyDone);
        }
        let incarnations = &mut self.meta.lives;
        incarnations.retain(|life| life.member_id != admit.member_id);
        incarnations.push(MemberLife {
            member_id: admit.member_id,
            life: admit.life,
            // Entries are applied in order and without gaps.
            since: self.meta.applied_index + 1,
        });
        incarnations.sort_by_key(|life| life.member_id);
        Ok(())
    }

    fn claim_v1(&mut self, owner: V1Owner) -> ApplyResult {
        self.check_claim(owner)?;
        self.meta.set_v1_owner(owner);
        Ok(())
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

    fn put_store(&mut self, new: Store, moves: bool, batch: &mut WriteBatch) -> ApplyResult {
        let id = StoreId(new.id);
        if id == StoreId::NONE || id.0 >= self.meta.id_bound {
            return Err(CommandError::UnknownId(id));
        }
        let old = self.stores.get(&id);
        if old.is_some_and(|old| old.state() == StoreState::Tombstone) {
            return Err(CommandError::Tombstone(id));
        }
        if let Some(owner) = self.address_owner(&new).filter(|_| !moves) {
            return Err(CommandError::AddressTaken {
                address: new.address,
                owner,
            });
        }
        let mut store = new;
        store.state = old.map_or(StoreState::Up as i32, |old| old.state);
        store.node_state = old.map_or(NodeState::Serving as i32, |old| old.node_state);
        self.tuning.restore_labels(&mut store);
        self.save_store(store, batch);
        Ok(())
    }

    fn set_store_state(&mut self, set: &SetStoreState, batch: &mut WriteBatch) -> ApplyResult {
        let id = StoreId(set.store_id);
        let mut store = self
            .stores
            .get(&id)
            .cloned()
            .ok_or(CommandError::UnknownId(id))?;
        use StoreState::{Offline, Tombstone, Up};
        match (store.state(), set.state()) {
            (Tombstone, _) => return Err(CommandError::Tombstone(id)),
            (Up, Offline) | (Offline, Up | Tombstone) => {}
            (Offline, Offline) if set.stays != is_drained(&store) => {}
            _ => return Err(CommandError::AlreadyDone),
        }
        store.set_state(set.state());
        store.set_node_state(if set.stays {
            DRAINED
        } else {
            NodeState::Serving
        });
        if set.state() == Tombstone {
            self.forget_tuning(id, batch);
        }
        self.save_store(store, batch);
        Ok(())
    }

    fn save_store(&mut self, store: Store, batch: &mut WriteBatch) {
        let value = StoreRecord {
            format: FORMAT,
            store: Some(store.clone()),
            sequence: self.sequence(StoreId(store.id)),
        };
        let key = record::id_key(store.id);
        batch.put(record::STORE, key, record::encode(&value));
        self.stores.insert(StoreId(store.id), store);
        self.entry_level = min_entry_level(&self.stores);
    }

    fn save_sequences(&mut self, sequences: Vec<LogSequence>, batch: &mut WriteBatch) {
        for sequence in sequences {
            let id = StoreId(sequence.store_id);
            if let Some(store) = self.stores.get(&id).cloned() {
                self.sequences.insert(id, sequence);
                self.save_store(store, batch);
            }
        }
    }

    fn bootstrap(&mut self, first: placementpb::Bootstrap, batch: &mut WriteBatch) -> ApplyResult {
        if self.is_bootstrapped() {
            return Err(CommandError::AlreadyDone);
        }
        self.regions.bootstrap(first.regions.clone())?;
        for region in first.regions {
            self.save_region(region, first.kept_until_ms, batch);
        }
        let keyspace = KeyspaceRecord {
            format: FORMAT,
            id: 0,
            name: DEFAULT_KEYSPACE.to_owned(),
            created_ms: first.now_ms,
            ..KeyspaceRecord::default()
        };
        self.save_keyspace(keyspace, batch);
        Ok(())
    }

    fn replace(
        &mut self,
        replace: placementpb::ReplaceRegions,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let removed: Vec<_> = replace.removed.iter().map(|id| RegionId(*id)).collect();
        let starts = removed.iter().filter_map(|id| {
            let start = self.regions.by_id(*id)?.start_key.clone();
            Some((start, self.protected_until_ms(*id)))
        });
        let starts: BTreeMap<Bytes, u64> = starts.collect();
        self.regions.replace(&removed, replace.added.clone())?;
        for id in removed {
            self.protected_until.remove(&id);
            if self.regions.by_id(id).is_none() {
                batch.delete(record::REGION, record::id_key(id.0));
                batch.delete(record::LEADER, record::id_key(id.0));
                self.leaders.remove(&id);
            }
        }
        for region in replace.added {
            let known = starts.get(&region.start_key).copied();
            self.save_region(region, known.unwrap_or(replace.kept_until_ms), batch);
        }
        Ok(())
    }

    fn save_region(&mut self, region: Region, kept_until_ms: u64, batch: &mut WriteBatch) {
        let id = RegionId(region.id);
        if kept_until_ms > 0 {
            self.protected_until.insert(id, kept_until_ms);
        }
        let value = RegionRecord {
            format: FORMAT,
            region: Some(region),
            kept_until_ms,
        };
        batch.put(record::REGION, record::id_key(id.0), record::encode(&value));
    }

    /// Stores the leader hints that are not stale and whose regions exist.
    fn save_leader_hints(&mut self, leaders: Vec<LeaderHint>, batch: &mut WriteBatch) {
        for hint in leaders {
            let id = RegionId(hint.region_id);
            let newer = self
                .leaders
                .get(&id)
                .is_none_or(|known| hint.term >= known.term);
            if newer && self.regions.by_id(id).is_some() {
                let value = LeaderRecord {
                    format: FORMAT,
                    leader: Some(hint),
                };
                batch.put(record::LEADER, record::id_key(id.0), record::encode(&value));
                self.leaders.insert(id, hint);
            }
        }
    }
}

/// Returns the start and end keys of a keyspace's raw and transactional ranges.
pub fn keyspace_boundaries(keyspace: &KeyspaceRecord) -> [Bytes; 4] {
    // No larger id is ever allocated.
    codec::keyspace_borders(u16::try_from(keyspace.id).unwrap_or(u16::MAX))
}

/// The node state of an Offline store that remains in the cluster when empty. All other stores are
/// Serving.
const DRAINED: NodeState = NodeState::Preparing;

/// Returns whether a store is draining or drained, as opposed to being decommissioned.
pub fn is_drained(store: &Store) -> bool {
    store.state() == StoreState::Offline && store.node_state() == DRAINED
}

#[cfg(test)]
mod tests;
