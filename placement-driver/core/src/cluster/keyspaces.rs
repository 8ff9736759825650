//! Applies the commands that create and delete keyspaces, and change their state.

use super::record::{self, FORMAT};
use super::{ApplyResult, Cluster, CommandError};
use bytes::Bytes;
use yadkv_access::policy::forget_keyspace;
use yadkv_engine::WriteBatch;
use yadkv_proto::codec;
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::placementpb::{self, KeyspaceRecord};
use yadkv_proto::space::Space;

impl Cluster {
    /// Returns a keyspace unless it has been deleted.
    pub fn keyspace_by_id(&self, id: u32) -> Option<&KeyspaceRecord> {
        self.keyspaces()
            .find(|keyspace| keyspace.id == id && !keyspace.deleted)
    }

    /// Returns whether a region boundary separates two deleted keyspaces, so that no client will need it again.
    ///
    /// The end of the last keyspace does not, because a new one may begin there while a merge is under way.
    pub fn is_between_deleted_keyspaces(&self, boundary: &[u8]) -> bool {
        let Ok(key) = codec::decode(boundary) else {
            return false;
        };
        let [b'r' | b'x', high, middle, low] = key[..] else {
            return false;
        };
        let deleted = &self.deleted_keyspaces;
        // Keyspace 0 is never deleted.
        let id = u32::from_be_bytes([0, high, middle, low]);
        deleted.contains(&id) && deleted.contains(&id.saturating_sub(1))
    }

    pub(super) fn save_keyspace(&mut self, keyspace: KeyspaceRecord, batch: &mut WriteBatch) {
        let key = Bytes::copy_from_slice(&keyspace.id.to_be_bytes());
        batch.put(record::KEYSPACE, key, record::encode(&keyspace));
        if keyspace.deleted {
            self.deleted_keyspaces.insert(keyspace.id);
        }
        self.keyspaces.insert(keyspace.name.clone(), keyspace);
    }

    pub(super) fn make_keyspace(
        &mut self,
        make: placementpb::MakeKeyspace,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        if self.keyspaces.contains_key(&make.name) {
            return Err(CommandError::KeyspaceExists(make.name));
        }
        // Deleted keyspaces count. The id is the prefix of the keys, so a reused one would show the old keys, or
        // have its new ones purged.
        let last = self.keyspaces.values().map(|keyspace| keyspace.id).max();
        let next = last.map_or(0, |last| last + 1);
        // Clients decode all boundaries in their keyspace, so skip ids whose range is split at a
        // raw V1 key.
        let is_free = |id: &u16| {
            let parts = [b'r', b'x'].map(|mode| codec::keyspace(mode, *id));
            let starts = self.regions.iter().map(|region| &region.start_key);
            let mut inside = starts.filter(|key| parts.iter().any(|part| part.contains(key)));
            inside.all(|key| codec::is_encoded(key))
        };
        let mut free = (next..=u32::from(u16::MAX)).filter_map(|id| u16::try_from(id).ok());
        let id = free.find(is_free).ok_or(CommandError::TooManyKeyspaces)?;
        let keyspace = KeyspaceRecord {
            format: FORMAT,
            id: id.into(),
            name: make.name,
            created_ms: make.now_ms,
            ..KeyspaceRecord::default()
        };
        self.save_keyspace(keyspace, batch);
        Ok(())
    }

    /// Makes a keyspace a tombstone whose keys the stores remove, and frees its name.
    pub(super) fn delete_keyspace(
        &mut self,
        delete: placementpb::DeleteKeyspace,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let known = self.keyspace_by_id(delete.id).cloned();
        let mut keyspace = known.ok_or(CommandError::NoKeyspace(delete.id))?;
        // Apply checks this, because the keyspace may have been enabled since the request.
        if keyspace.state() == KeyspaceState::Enabled {
            return Err(CommandError::KeyspaceEnabled(keyspace.name));
        }
        // A restore or import that has fenced these keys would go on writing while the stores remove them.
        let ranges = [false, true].map(|txn| {
            Space {
                keyspace: Some(delete.id),
                txn,
            }
            .routing_range()
            .into()
        });
        self.jobs.check_unfenced(&ranges, 0)?;
        self.keyspaces.remove(&keyspace.name);
        // No valid name has this character.
        keyspace.name = format!("{}~{}", keyspace.name, keyspace.id);
        keyspace.set_state(KeyspaceState::Tombstone);
        keyspace.deleted = true;
        keyspace.changed_ms = delete.now_ms;
        self.save_keyspace(keyspace, batch);
        let mut policy = self.policy().clone();
        forget_keyspace(&mut policy, delete.id);
        self.save_policy(policy, batch);
        Ok(())
    }

    pub(super) fn mark_etcd_keyspace(&mut self, id: u32, batch: &mut WriteBatch) -> ApplyResult {
        let known = self.keyspace_by_id(id).cloned();
        let mut keyspace = known.ok_or(CommandError::NoKeyspace(id))?;
        keyspace.is_etcd = true;
        self.save_keyspace(keyspace, batch);
        Ok(())
    }

    pub(super) fn set_keyspace_state(
        &mut self,
        set: &placementpb::SetKeyspaceState,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let known = self.keyspace_by_id(set.id);
        let mut keyspace = known.cloned().ok_or(CommandError::NoKeyspace(set.id))?;
        use KeyspaceState::{Archived, Disabled, Enabled, Tombstone};
        let from = keyspace.state();
        let to = set.state();
        match (from, to) {
            (from, to) if from == to => return Ok(()),
            // Clients that name no keyspace use this one, so it stays enabled.
            _ if keyspace.id == 0 => {}
            (Enabled, Disabled) | (Disabled, Enabled | Archived) | (Archived, Tombstone) => {
                keyspace.set_state(to);
                keyspace.changed_ms = set.now_ms;
                self.save_keyspace(keyspace, batch);
                return Ok(());
            }
            _ => {}
        }
        Err(CommandError::KeyspaceState {
            name: keyspace.name,
            from: from.as_str_name(),
            to: to.as_str_name(),
        })
    }
}
