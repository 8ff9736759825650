//! Sends a snapshot of the whole state to a member that needs truncated log entries.
//!
//! The leader holds one engine snapshot, so the records match the applied index. The protocol is
//! stop-and-wait, over the Raft transport:
//!
//! ```text
//! chunk 0: header       ──▶  Wanted(1)
//! chunk n: records      ──▶  Wanted(n + 1)
//! last chunk            ──▶  Taken, after installation
//! ```
//!
//! Each member has at most one transfer. A chunk is resent after [`RESEND_INTERVAL`], and the transfer fails
//! after [`IDLE_TIMEOUT`] without a response. Every snapshot that Raft requests is reported back
//! exactly once, so that Raft resumes appends or retries, unless the term or role has changed and
//! Raft has forgotten it.
//!
//! See section 7 of the Raft paper. See also "Safety hazards" in the manual.

use super::{SnapshotStats, TRANSFER_FORMAT};
use crate::cluster::record::{self, FORMAT};
use crate::replica::group::Group;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_consensus::{ChunkEncoder, Role, chunk};
use yadkv_engine::Snapshot;
use yadkv_proto::id::{PeerId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::placementpb::ClusterRecord;
use yadkv_proto::storagepb::AppliedRecord;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotHead, StateMessage};

const RESEND_INTERVAL: Duration = Duration::from_millis(500);

const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout after the last chunk, while installation blocks the receiver's driver.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The backoff after two rejections in a row. A single one may only mean that the receiver has
/// restarted.
const REJECTION_BACKOFF: Duration = Duration::from_secs(10);

/// The outgoing snapshots of one term.
#[derive(Default)]
struct TermTransfers {
    term: Term,
    /// The number of transfers started in the term.
    started: u64,
    running: BTreeMap<PeerId, OutgoingSnapshot>,
    /// The members whose failure is not reported yet, because Raft accepts no input during a round.
    unreported: Vec<PeerId>,
    /// The members that rejected their last snapshot.
    rejected: BTreeSet<PeerId>,
}

struct OutgoingSnapshot {
    view: Box<dyn Snapshot + Send>,
    chunker: ChunkEncoder,
    transfer: u64,
    /// The chunk in flight.
    chunk: SnapshotChunk,
    /// The time at which it was last sent.
    sent: Moment,
    /// The time of the last response.
    last_response: Moment,
    rejected: bool,
}

impl OutgoingSnapshot {
    fn timeout(&self) -> Duration {
        if self.rejected {
            REJECTION_BACKOFF
        } else if self.chunk.last {
            INSTALL_TIMEOUT
        } else {
            IDLE_TIMEOUT
        }
    }

    fn resend_after(&self) -> Duration {
        if self.chunk.last {
            RESEND_INTERVAL * 4
        } else {
            RESEND_INTERVAL
        }
    }
}

#[derive(Default)]
pub(in crate::replica) struct SnapshotSender {
    current: TermTransfers,
    stats: SnapshotStats,
    /// The chunks that the replica has not collected yet.
    outgoing: Vec<(PeerId, StateMessage)>,
}

impl SnapshotSender {
    pub(in crate::replica) fn start(&mut self, group: &Group, members: Vec<PeerId>, now: Now) {
        for to in members {
            match self.prepare(group, now) {
                Ok(transfer) => {
                    let position = transfer.chunk.head.as_ref().and_then(|head| head.applied);
                    let index = position.unwrap_or_default().index;
                    tracing::info!(member = to.0, index, "sending a snapshot");
                    self.current.running.insert(to, transfer);
                    self.send_chunk(to, now.moment);
                }
                Err(reason) => {
                    tracing::warn!(member = to.0, reason, "cannot send a snapshot");
                    self.current.running.remove(&to);
                    self.current.unreported.push(to);
                }
            }
        }
    }

    fn prepare(&mut self, group: &Group, now: Now) -> Result<OutgoingSnapshot, String> {
        let term = group.node.term();
        if self.current.term != term {
            self.current = TermTransfers {
                term,
                ..TermTransfers::default()
            };
        }
        let view = group.kv.clone().owned_snapshot();
        let found = view.get(record::META, record::CLUSTER_KEY);
        let found = found.map_err(|error| error.to_string())?;
        let bytes = found.ok_or("no entry was applied yet")?;
        let cluster: ClusterRecord = record::decode(record::META, record::CLUSTER_KEY, &bytes)
            .map_err(|error| error.to_string())?;
        self.current.started += 1;
        let head = SnapshotHead {
            format: TRANSFER_FORMAT,
            cluster_id: cluster.cluster_id,
            term: term.0,
            applied: Some(AppliedRecord {
                format: FORMAT,
                index: cluster.applied_index,
                term: cluster.applied_term,
                ..AppliedRecord::default()
            }),
            ..SnapshotHead::default()
        };
        let bytes_max = usize::try_from(group.config.log.chunk_bytes).unwrap_or(usize::MAX);
        Ok(OutgoingSnapshot {
            view,
            chunker: ChunkEncoder::new(&record::ALL, KeyRange::default(), bytes_max),
            transfer: self.current.started,
            chunk: chunk::first(head),
            sent: now.moment,
            last_response: now.moment,
            rejected: false,
        })
    }

    /// Returns whether a transfer to a member is running or not yet reported.
    pub(in crate::replica) fn is_sending(&self, to: PeerId) -> bool {
        self.current.running.contains_key(&to) || self.current.unreported.contains(&to)
    }

    fn send_chunk(&mut self, to: PeerId, now: Moment) {
        let term = self.current.term.0;
        if let Some(transfer) = self.current.running.get_mut(&to) {
            transfer.sent = now;
            let message = StateMessage {
                term,
                transfer: transfer.transfer,
                what: Some(What::Chunk(transfer.chunk.clone())),
            };
            self.outgoing.push((to, message));
        }
    }

    /// Handles a receiver's response.
    pub(in crate::replica) fn on_response(
        &mut self,
        group: &mut Group,
        from: PeerId,
        message: StateMessage,
        now: Now,
    ) {
        let current = message.term == self.current.term.0;
        let running = self.current.running.get_mut(&from);
        let this =
            |peer: &&mut OutgoingSnapshot| peer.transfer == message.transfer && !peer.rejected;
        let Some(transfer) = running.filter(|peer| current && this(peer)) else {
            return;
        };
        transfer.last_response = now.moment;
        match message.what {
            Some(What::Taken(true)) => {
                self.current.rejected.remove(&from);
                self.finish(group, from, true);
            }
            Some(What::Refused(reason)) => {
                tracing::warn!(member = from.0, reason, "snapshot was rejected");
                if self.current.rejected.insert(from) {
                    self.finish(group, from, false)
                } else {
                    transfer.rejected = true;
                }
            }
            Some(What::Wanted(number)) if number == transfer.chunk.number + 1 => {
                match transfer.chunker.next(&*transfer.view) {
                    Ok(Some(chunk)) => {
                        transfer.chunk = chunk;
                        self.send_chunk(from, now.moment);
                    }
                    // The last chunk is in flight, and `Taken` follows.
                    Ok(None) => {}
                    Err(error) => {
                        tracing::warn!(member = from.0, %error, "cannot read the snapshot");
                        self.finish(group, from, false);
                    }
                }
            }
            _ => {}
        }
    }

    fn finish(&mut self, group: &mut Group, to: PeerId, taken: bool) {
        self.current.running.remove(&to);
        if taken {
            self.stats.sent += 1;
        } else {
            self.stats.failed += 1;
        }
        group.node.report_snapshot(to, taken);
    }

    /// Drops the transfers of a past term, and reports failed ones to Raft.
    pub(in crate::replica) fn report_failures(&mut self, group: &mut Group) {
        let leads = group.node.role() == Role::Leader && group.node.term() == self.current.term;
        if !leads {
            self.current.running.clear();
            self.current.unreported.clear();
        }
        for to in std::mem::take(&mut self.current.unreported) {
            self.finish(group, to, false);
        }
    }

    /// Resends unacknowledged chunks and times out transfers.
    pub(in crate::replica) fn tick(&mut self, group: &mut Group, now: Moment) {
        let members: Vec<_> = self.current.running.keys().copied().collect();
        for to in members {
            let Some(transfer) = self.current.running.get(&to) else {
                continue;
            };
            if now.since(transfer.last_response) >= transfer.timeout() {
                let refused = transfer.rejected;
                tracing::info!(member = to.0, refused, "snapshot transfer abandoned");
                self.finish(group, to, false);
            } else if now.since(transfer.sent) >= transfer.resend_after() && !transfer.rejected {
                self.send_chunk(to, now);
            }
        }
    }

    pub(in crate::replica) fn take_outgoing(&mut self) -> Vec<(PeerId, StateMessage)> {
        std::mem::take(&mut self.outgoing)
    }

    pub(in crate::replica) fn stats(&self) -> SnapshotStats {
        self.stats
    }
}
