//! Accessors and small rules for the messages of disaster recovery.

use crate::accesspb::Policy;
use crate::backuppb::{ClusterMetadata, Keyspace, Space};
use crate::codec;
use crate::extensionpb::{Evidence, LogSequence};
use crate::key::KeyRange;
use crate::keyspacepb::KeyspaceState;
use crate::metapb::Region;
use crate::pdpb::RequestHeader;
use crate::placementpb::KeyspaceRecord;
use crate::recoverypb::{
    Metadata, MetadataCopy, NewRegion, Replica, Survivor, SyncMetadataRequest, SyncMetadataResponse,
};
use crate::storagepb::V1Owner;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The advice that follows every error after which an operator might erase a store.
pub const BEFORE_ERASING_A_STORE: &str = "Do not erase the data directory unless `yadkv ctl recover \
    --lost-stores ID` (a dry run) reports that no range depends on this store. See \"Disaster recovery\" in the manual";

/// The same for a PD member.
pub const BEFORE_ERASING_A_MEMBER: &str = "Do not erase the data directory unless `yadkv ctl member` \
    shows that the other members have a leader. See \"Disaster recovery\" in the manual";

/// The explanation for a store whose directory is an old copy.
pub const OUTDATED_STORE: &str = "the data directory is older than one that this store has already used, so the \
    store stays frozen. Restart it with the newer directory. If that is gone, run `yadkv ctl recover`, which replaces \
    its replicas. See \"Disaster recovery\" in the manual";

/// The distance from the highest known version to that of the rebuilt regions. It exceeds what lost stores
/// can have reached unseen, so that PD and the clients' caches prefer the rebuilt regions.
pub const VERSION_STEP: u64 = 1 << 20;

/// Returns whether a recovery has rebuilt a key's region, given two of its versions that are close in time.
pub fn was_rebuilt(earlier_version: u64, version: u64) -> bool {
    version.saturating_sub(earlier_version) >= VERSION_STEP / 2
}

impl LogSequence {
    /// Returns whether this is a later value of the directory that has reported `known`. An old copy must not
    /// overwrite the evidence against it.
    pub fn follows(&self, known: &Self) -> bool {
        let continues = self.boot_id == known.boot_id || self.opened >= known.current;
        continues && self.current > known.current
    }
}

/// The prefix of a generation in `RequestHeader::caller_id`.
const GENERATION: &str = "yadkv-generation-";
/// A copy is rewritten once its ceiling is off by this much, so an idle store writes nothing.
const CEILING_TOLERANCE_MS: u64 = 1000;

impl RequestHeader {
    /// Makes every PD of an earlier generation reject the request.
    #[must_use]
    pub fn with_generation(mut self, generation: u64) -> Self {
        if generation != 0 {
            self.caller_id = format!("{GENERATION}{generation}");
        }
        self
    }

    /// Returns whether the header says what a store knows of PD.
    pub fn speaks_for_a_store(&self) -> bool {
        self.generation() != 0 || self.evidence.is_some()
    }

    /// Returns the newest generation of PD that the caller knows.
    pub fn generation(&self) -> u64 {
        let number = self.caller_id.strip_prefix(GENERATION);
        number.and_then(|number| number.parse().ok()).unwrap_or(0)
    }
}

impl Metadata {
    /// Returns the generation and the applied index, which order all copies.
    pub fn version(&self) -> (u64, u64) {
        self.cluster.as_ref().map_or((0, 0), |cluster| {
            (cluster.generation, cluster.applied_index)
        })
    }

    /// Returns what this copy proves about PD's state.
    pub fn evidence(&self) -> Evidence {
        let Some(cluster) = &self.cluster else {
            return Evidence::default();
        };
        Evidence {
            generation: cluster.generation,
            term: cluster.applied_term,
            index: cluster.applied_index,
            id_bound: cluster.id_bound,
            keyspaces: self.keyspaces.len() as u64,
            ..Evidence::default()
        }
    }

    /// Adds what the copy has missed but the stores reveal: the owner of the API V1 keys, and the
    /// keyspaces that have regions of their own. Such a keyspace is named after its id.
    pub fn complete<'a>(&mut self, v1_owner: V1Owner, regions: impl Iterator<Item = &'a Region>) {
        if v1_owner != V1Owner::Nobody || self.cluster.is_none() {
            self.cluster.get_or_insert_default().set_v1_owner(v1_owner);
        }
        let last_known = self.keyspaces.iter().map(|keyspace| keyspace.id).max();
        let found: BTreeSet<u32> = regions.filter_map(keyspace_of).chain([0]).collect();
        let unknown = found.into_iter().filter(|id| Some(*id) > last_known);
        self.keyspaces.extend(unknown.map(|id| KeyspaceRecord {
            format: 1,
            id,
            name: match id {
                0 => "DEFAULT".into(),
                id => format!("recovered-{id}"),
            },
            ..KeyspaceRecord::default()
        }));
    }

    /// Returns the part that belongs in a backup.
    pub fn for_backup(&self) -> ClusterMetadata {
        let cluster = self.cluster.clone().unwrap_or_default();
        let mut metadata = ClusterMetadata {
            v1_owner: cluster.v1_owner,
            rules: self.rules.clone(),
            settings: cluster.settings,
            ..ClusterMetadata::default()
        };
        for record in &self.keyspaces {
            let mut keyspace = Keyspace {
                id: record.id,
                name: record.name.clone(),
                state: record.state,
                created_ms: record.created_ms,
                is_etcd: record.is_etcd,
                ..Keyspace::default()
            };
            if record.state() == KeyspaceState::Tombstone {
                keyspace.deleted_ms = record.changed_ms;
            }
            if record.deleted {
                // PD frees the name by appending "~" and the id.
                let name_bytes = keyspace.name.find('~').unwrap_or(keyspace.name.len());
                keyspace.name.truncate(name_bytes);
                metadata.deleted.push(keyspace);
            } else {
                metadata.keyspaces.push(keyspace);
            }
        }
        metadata
    }

    /// Returns the part of the access policy that outlives the cluster. Tokens do not, and neither does a trial period.
    pub fn policy_for_backup(&self) -> Policy {
        let policy = self.policy.clone().unwrap_or_default();
        Policy {
            mode: policy.mode,
            grants: policy.grants,
            revoked: policy.revoked,
            quotas: policy.quotas,
            ..Policy::default()
        }
    }
}

/// Returns the keyspace that contains a whole region.
fn keyspace_of(region: &Region) -> Option<u32> {
    let [mode @ (b'r' | b'x'), 0, high, low, ..] = codec::decode(&region.start_key).ok()?[..]
    else {
        return None;
    };
    let space = Space {
        keyspace: Some(u16::from_be_bytes([high, low]).into()),
        txn: mode == b'x',
    };
    space
        .keyspace
        .filter(|_| space.routing_range().covers(&KeyRange::of(region)))
}

impl MetadataCopy {
    /// Returns the [version](Metadata::version) of the metadata.
    pub fn version(&self) -> (u64, u64) {
        self.metadata.as_ref().map_or((0, 0), Metadata::version)
    }

    /// Returns the request that refreshes this copy.
    pub fn request(&self, header: Option<RequestHeader>) -> SyncMetadataRequest {
        let (generation, index) = self.version();
        SyncMetadataRequest {
            header,
            generation,
            index,
            demand: Vec::new(),
        }
    }

    /// Returns the copy to persist after PD's response, or `None` if this one is still good.
    pub fn refreshed(&self, response: SyncMetadataResponse, wall_ms: u64) -> Option<Self> {
        let newer = response
            .metadata
            .filter(|metadata| metadata.version() > self.version());
        let error_ms = self.ceiling_at(wall_ms).abs_diff(response.ceiling_ms);
        (newer.is_some() || error_ms > CEILING_TOLERANCE_MS).then(|| Self {
            metadata: newer
                .map(|metadata| *metadata)
                .or_else(|| self.metadata.clone()),
            ceiling_ms: response.ceiling_ms,
            received_ms: wall_ms,
        })
    }

    /// Returns how far PD's timestamps can have got when the store's clock shows `wall_ms`.
    pub fn ceiling_at(&self, wall_ms: u64) -> u64 {
        self.ceiling_ms
            .saturating_add(wall_ms.saturating_sub(self.received_ms))
    }
}

macro_rules! described {
    ($($name:ident),*) => {$(
        impl $name {
            /// Returns the region descriptor.
            pub fn descriptor(&self) -> &Region {
                static NONE: LazyLock<Region> = LazyLock::new(Region::default);
                self.region.as_ref().unwrap_or(&NONE)
            }

            /// Returns the region's key range.
            pub fn range(&self) -> KeyRange {
                KeyRange::of(self.descriptor())
            }
        }
    )*};
}
described!(Replica, Survivor, NewRegion);

impl NewRegion {
    /// Returns the store of the only voter.
    pub fn store_id(&self) -> u64 {
        self.descriptor()
            .peers
            .first()
            .map_or(0, |peer| peer.store_id)
    }
}
