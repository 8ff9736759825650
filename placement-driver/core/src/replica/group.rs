//! The Raft node with its log, and the state machine that it applies entries to.

use super::membership::Membership;
use crate::cluster::metadata::is_changed_by;
use crate::cluster::record::FORMAT;
use crate::cluster::{ApplyResult, Cluster};
use crate::config::Config;
use crate::error::{Fatal, OpenError};
use prost::Message;
use std::sync::Arc;
use yadkv_consensus::{
    CONF_CHANGE_ENTRY, ConfChange, FIRST_INDEX, FIRST_TERM, LogStore, Members, Node, Ready, Start,
};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::placementpb::MembersEntry;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

/// The id of PD's own Raft group.
pub const GROUP: RegionId = RegionId(0);

/// The kind of an entry that carries commands.
const NORMAL: u32 = 0;

/// An applied entry, with one result per command.
pub(crate) struct AppliedEntry {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) results: Vec<ApplyResult>,
}

/// The local view of the Raft group, on which the replica's components operate.
pub(super) struct Group {
    pub(super) config: Config,
    /// The state engine.
    pub(super) kv: Arc<dyn Engine>,
    pub(super) log: LogStore,
    pub(super) node: Node,
    pub(super) cluster: Cluster,
    pub(super) membership: Membership,
    /// No later entry has changed the [`Cluster::metadata`] that stores copy.
    pub(super) metadata_index: Index,
    /// Applied conf changes, which the node accepts only after the round is persisted.
    conf_changes: Vec<(ConfChange, Members)>,
}

impl Group {
    /// Loads the state, checks that this member belongs to it, and opens the Raft node.
    pub(super) fn open(
        config: Config,
        kv: Arc<dyn Engine>,
        log: LogStore,
        start: Start,
        now: Now,
    ) -> Result<Self, OpenError> {
        let cluster = Cluster::load(&*kv, FIRST_INDEX, FIRST_TERM)?;
        let listed = config.member_ids();
        let changed = !cluster.members().is_empty();
        // With another list, this member would count quorums that need not intersect those of the others.
        if cluster.id().is_some() && !changed && cluster.member_ids() != listed {
            let formed = cluster.member_ids().to_vec();
            return Err(OpenError::OtherMembers { formed, listed });
        }
        let membership = Membership::of(cluster.members(), &config);
        if membership.get(config.member).is_none() {
            return Err(OpenError::Removed(config.member.0));
        }
        let applied = cluster.applied().0;
        let node = open_node(&config, &log, &membership, applied, start, now.moment)?;
        let mut group = Self {
            config,
            kv,
            log,
            node,
            cluster,
            membership,
            metadata_index: applied,
            conf_changes: Vec::new(),
        };
        group.load_membership();
        Ok(group)
    }

    /// Continues from a snapshot's state, with a new node on the reset log.
    pub(super) fn reopen(&mut self, cluster: Cluster, now: Now) -> Result<(), Fatal> {
        let applied = cluster.applied().0;
        self.cluster = cluster;
        self.metadata_index = applied;
        self.load_membership();
        let opened = open_node(
            &self.config,
            &self.log,
            &self.membership,
            applied,
            Start::Restart,
            now.moment,
        );
        self.node = opened.map_err(|error| Fatal::Log(error.to_string()))?;
        Ok(())
    }

    /// Applies committed entries in one batch, which is written before any result is returned.
    ///
    /// The batch is not synced: the log keeps unflushed entries and replays them after a crash.
    pub(super) fn apply(&mut self, entries: &[LogEntry]) -> Result<Vec<AppliedEntry>, Fatal> {
        let mut batch = WriteBatch::new();
        let mut applied = Vec::with_capacity(entries.len());
        for entry in entries {
            let index = Index(entry.index);
            let term = Term(entry.term);
            let fatal = |reason: String| Fatal::Entry { index, reason };
            let results = match entry.kind {
                NORMAL => {
                    let commands = Cluster::decode(&entry.data).map_err(fatal)?;
                    if commands
                        .iter()
                        .flat_map(|command| &command.operation)
                        .any(is_changed_by)
                    {
                        self.metadata_index = index;
                    }
                    let apply = |command| self.cluster.apply(command, &mut batch);
                    commands.into_iter().map(apply).collect()
                }
                CONF_CHANGE_ENTRY => {
                    self.apply_conf_change(entry).map_err(fatal)?;
                    self.metadata_index = index;
                    vec![Ok(())]
                }
                kind => {
                    return Err(fatal(format!(
                        "unknown entry kind {kind} from a newer release"
                    )));
                }
            };
            // The index is in the same batch as the changes, so a replay neither repeats nor skips a command.
            self.cluster.set_applied(index, term, &mut batch);
            applied.push(AppliedEntry {
                index,
                term,
                results,
            });
        }
        self.kv.write(batch, Durability::Buffered)?;
        Ok(applied)
    }

    /// Completes a Ready, and informs the node of the entries applied in the meantime.
    pub(super) fn persisted(&mut self, ready: Ready, now: Now) -> Vec<RaftMessage> {
        let messages = self.node.persisted(ready, now.moment);
        for (change, members) in std::mem::take(&mut self.conf_changes) {
            self.node.apply_conf_change(&change, &members, now.moment);
            // A promoted member cannot lead until it learns that the change is committed.
            self.node.announce_commit();
        }
        self.node.applied(self.cluster.applied().0);
        messages
    }

    pub(super) fn is_empty(&self) -> bool {
        self.node.last_index() == FIRST_INDEX
    }

    /// Returns whether the group has never had another member. The log is checked too, because the
    /// state may lag behind it after a crash.
    pub(super) fn has_always_been_alone(&self) -> Result<bool, OpenError> {
        let cluster = &self.cluster;
        let own = self.config.member;
        if self.config.member_ids() != [own.0] || !cluster.members().is_empty() {
            return Ok(false);
        }
        let first = cluster.applied().0.next();
        let last = self.node.last_index();
        for entry in self.log.all_entries(GROUP, first, last) {
            if adds_other_members(&entry?, own) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn apply_conf_change(&mut self, entry: &LogEntry) -> Result<(), String> {
        let decoded = MembersEntry::decode(entry.context.clone());
        let decoded = decoded.map_err(|error| error.to_string())?;
        if decoded.format != FORMAT {
            let format = decoded.format;
            return Err(format!(
                "format {format}, but this release supports {FORMAT}"
            ));
        }
        let next = Membership::of(&decoded.members, &self.config);
        let change = self.membership.conf_change_to(&next);
        let change =
            change.ok_or("the new membership is not one conf change away from the old one")?;
        self.conf_changes.push((change, next.to_raft()));
        self.cluster.set_members(decoded);
        self.load_membership();
        Ok(())
    }

    /// Adopts the membership of the replicated state.
    pub(super) fn load_membership(&mut self) {
        let changed = !self.cluster.members().is_empty() || !self.config.addresses.is_empty();
        let membership = Membership::of(self.cluster.members(), &self.config);
        if membership != self.membership {
            let members = membership.records().iter();
            let shown: Vec<_> = members
                .map(|member| {
                    format!(
                        "{} {} {}",
                        member.id,
                        member.address,
                        member.role().as_str_name()
                    )
                })
                .collect();
            tracing::info!(members = shown.join(", "), "membership changed");
        }
        if let Some(known) = self.config.members.first().filter(|_| changed) {
            self.config.members = membership.addresses(&known.client_url);
        }
        self.membership = membership;
    }
}

fn open_node(
    config: &Config,
    log: &LogStore,
    membership: &Membership,
    applied: Index,
    start: Start,
    now: Moment,
) -> Result<Node, yadkv_consensus::OpenError> {
    let mut raft = yadkv_consensus::Config::new(GROUP, config.member, config.boot_id, config.seed);
    raft.sends_snapshots = true;
    Node::open(raft, log.clone(), membership.to_raft(), applied, start, now)
}

/// Returns whether an entry adds other members. An undecodable entry counts as doing so.
fn adds_other_members(entry: &LogEntry, own: PeerId) -> bool {
    if entry.kind == CONF_CHANGE_ENTRY {
        return true;
    }
    let Ok(commands) = Cluster::decode(&entry.data) else {
        return true;
    };
    commands.into_iter().any(|command| match command.operation {
        Some(Operation::FormCluster(form)) => form.member_ids != [own.0],
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::placementpb::{Command, Entry, FormCluster, RaiseIdBound};

    #[test]
    fn entries_that_add_members_are_detected() {
        let entry = |operation: Operation| LogEntry {
            data: Entry {
                format: FORMAT,
                commands: vec![Command {
                    operation: Some(operation),
                }],
            }
            .encode_to_vec()
            .into(),
            ..LogEntry::default()
        };
        let forms = |member_ids: &[u64]| {
            entry(Operation::FormCluster(FormCluster {
                cluster_id: 7,
                member_ids: member_ids.to_vec(),
            }))
        };
        let members = LogEntry {
            kind: CONF_CHANGE_ENTRY,
            ..LogEntry::default()
        };
        let corrupt = LogEntry {
            data: "?".into(),
            ..LogEntry::default()
        };
        let other = entry(Operation::RaiseIdBound(RaiseIdBound::default()));
        let cases = [
            (LogEntry::default(), false),
            (forms(&[1]), false),
            (other, false),
            (forms(&[1, 2, 3]), true),
            (members, true),
            (corrupt, true),
        ];
        for (entry, brings) in cases {
            assert_eq!(adds_other_members(&entry, PeerId(1)), brings, "{entry:?}");
        }
    }
}
