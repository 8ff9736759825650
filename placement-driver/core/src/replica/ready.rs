//! The replica's Ready loop: collect writes, apply committed entries, send, and persist.

use super::Replica;
use super::group::AppliedEntry;
use super::log_compaction::LogCompaction;
use super::snapshot::install;
use super::snapshot::receive::CompleteSnapshot;
use crate::error::Fatal;
use yadkv_consensus::{CONF_CHANGE_ENTRY, ReadReady, ReadToken, Ready};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::time::Now;
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{Envelope, RaftMessage};

/// The writes and messages of one Raft Ready iteration.
#[derive(Debug)]
pub struct Round {
    /// The writes for the Raft engine, possibly none.
    pub batch: WriteBatch,
    /// True if the batch must be synced before [`crate::Member::persisted`].
    pub must_sync: bool,
    /// The messages to send before writing the batch.
    pub send_now: Vec<Envelope>,
    work: Work,
}

/// The work that remains after a round has been persisted.
#[derive(Debug)]
enum Work {
    Raft(Box<Ready>),
    /// The round only truncates the log or sends messages.
    Nothing,
    Install(Box<CompleteSnapshot>),
}

impl Round {
    /// Returns whether a snapshot has replaced the state, so that the batch resets the log.
    pub fn installs_snapshot(&self) -> bool {
        matches!(self.work, Work::Install(_))
    }

    /// Takes the confirmed and the lost ReadIndex requests, if the round has a Raft Ready.
    pub(crate) fn take_reads(&mut self) -> Option<(Vec<ReadReady>, Vec<ReadToken>)> {
        let Work::Raft(ready) = &mut self.work else {
            return None;
        };
        Some((
            std::mem::take(&mut ready.reads),
            std::mem::take(&mut ready.lost_reads),
        ))
    }
}

impl Replica {
    /// Returns whether a round would have work to do.
    pub(crate) fn has_ready(&self) -> bool {
        self.group.node.has_ready()
            || self.receiver.has_complete()
            || !self.outbox.is_empty()
            || self.compaction.prefix(&self.group).is_some()
    }

    /// Starts to install a complete snapshot, if there is one, in a round of its own.
    pub(crate) fn install_snapshot(&mut self) -> Result<Option<Round>, Fatal> {
        let Some(mut snapshot) = self.receiver.take_complete() else {
            return Ok(None);
        };
        Ok(Some(Round {
            // The leader takes the acknowledgement to mean that this member has the state, so the reset of the log
            // must be durable first.
            batch: install::begin(&self.group, &mut snapshot)?,
            must_sync: true,
            send_now: Vec::new(),
            work: Work::Install(snapshot),
        }))
    }

    /// Starts a round, which must then pass through [`Self::apply`] and [`Self::collect_messages`].
    pub(crate) fn ready(&mut self, now: Now) -> Result<Option<Round>, Fatal> {
        // A member that cannot read its log must neither vote nor skip an entry.
        if let Some(corruption) = self.group.node.corruption() {
            return Err(Fatal::Log(corruption));
        }
        let mut batch = WriteBatch::new();
        self.compaction.truncate(&mut self.group, &mut batch);
        let (must_sync, work) = match self.group.node.ready(&mut batch, now.moment) {
            Some(ready) => (ready.must_sync, Work::Raft(Box::new(ready))),
            None if batch.is_empty() && self.outbox.is_empty() => return Ok(None),
            None => (false, Work::Nothing),
        };
        Ok(Some(Round {
            batch,
            must_sync,
            send_now: Vec::new(),
            work,
        }))
    }

    /// Applies the round's committed entries.
    pub(crate) fn apply(&mut self, round: &mut Round) -> Result<Vec<AppliedEntry>, Fatal> {
        let entries = match &mut round.work {
            Work::Raft(ready) if !ready.committed.is_empty() => {
                std::mem::take(&mut ready.committed)
            }
            _ => return Ok(Vec::new()),
        };
        for entry in &entries {
            self.compaction.on_applied(&self.group.config.log, entry);
        }
        let applied = self.group.apply(&entries)?;
        if entries.iter().any(|entry| entry.kind == CONF_CHANGE_ENTRY) {
            self.incarnations.prune_contacts(&self.group);
        }
        Ok(applied)
    }

    /// Starts the snapshots that Raft requests, and adds all outgoing messages to the round.
    pub(crate) fn collect_messages(&mut self, round: &mut Round, now: Now) {
        if let Work::Raft(ready) = &mut round.work {
            self.send_snapshots(std::mem::take(&mut ready.snapshots), now);
            round.send_now = self.envelopes(std::mem::take(&mut ready.send_now));
        }
        round.send_now.append(&mut self.outbox);
    }

    /// Completes a round whose batch has been written. Returns the Raft messages that waited for it.
    pub(crate) fn persisted(&mut self, round: Round, now: Now) -> Result<Vec<Envelope>, Fatal> {
        match round.work {
            Work::Raft(ready) => {
                let messages = self.group.persisted(*ready, now);
                return Ok(self.envelopes(messages));
            }
            Work::Nothing => {}
            Work::Install(snapshot) => {
                install::finish(&mut self.group, snapshot.cluster, now)?;
                self.incarnations.prune_contacts(&self.group);
                self.compaction = LogCompaction::default();
                // The installation has synced the state.
                self.compaction.on_flushed(self.group.cluster.applied().0);
                self.receiver.on_installed(snapshot.id);
                self.respond_to_snapshot(snapshot.id, What::Taken(true));
            }
        }
        Ok(Vec::new())
    }

    pub(crate) fn take_outbox(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.outbox)
    }

    /// Returns the index up to which the state engine should be flushed, if a flush is due.
    pub(crate) fn flush(&mut self, now: Now) -> Option<Index> {
        if self.receiver.has_complete() {
            return None;
        }
        self.compaction.flush(&self.group, now)
    }

    pub(crate) fn on_flushed(&mut self, index: Index) {
        self.compaction.on_flushed(index);
    }

    fn envelopes(&self, messages: Vec<RaftMessage>) -> Vec<Envelope> {
        let wrap = |message: RaftMessage| {
            let mut envelope = self.envelope(PeerId(message.to));
            envelope.message = Some(message);
            envelope
        };
        messages.into_iter().map(wrap).collect()
    }
}
