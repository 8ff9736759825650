//! Applies the changes of PD's own membership: the first members, later lists, and their incarnations.

use super::{ApplyResult, Cluster, CommandError};
use yadkv_proto::id::PeerId;
use yadkv_proto::placementpb::{self, AdmitMember, MemberLife, MembersEntry};

impl Cluster {
    pub(super) fn form(&mut self, form: placementpb::FormCluster) -> ApplyResult {
        // Stores and members persist the first id, so another one would lock them all out.
        if self.meta.cluster_id != 0 || form.cluster_id == 0 {
            return Err(CommandError::AlreadyDone);
        }
        self.meta.cluster_id = form.cluster_id;
        self.meta.member_ids = form.member_ids;
        Ok(())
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
        // The bound covers removed members. If an id were used again, the old directory could vote as the new
        // member.
        let before = meta.member_ids.iter().chain(&ids);
        let bound = before.map(|id| id + 1).max().unwrap_or(0);
        meta.member_id_bound = meta.member_id_bound.max(bound);
        meta.member_ids = ids;
        meta.members = entry.members;
    }

    pub(super) fn admit_member(&mut self, admit: &AdmitMember) -> ApplyResult {
        let known = self.incarnation(PeerId(admit.member_id));
        // An admission names the incarnation that it replaces. One that was overtaken would otherwise displace a
        // directory that has voted since.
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
}
