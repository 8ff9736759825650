//! Installs a received snapshot in place of the local state.
//!
//! | step | engine | effect |
//! |---|---|---|
//! | replace | state, synced | only the snapshot's records remain, plus a marker with its index and term |
//! | reset | log, synced | the log starts at that index; term and vote are kept |
//! | reopen | | a new Raft node starts, and withholds its vote as after a restart |
//! | unmark | state, not synced | the marker is deleted |
//!
//! Unlike a region's data, PD's state is small enough to be replaced in one atomic batch. A crash
//! therefore leaves one of three states:
//!
//! 1. No marker. The member is unchanged and receives the snapshot again.
//! 2. A marker, and a log that starts before its index. The log may be short or conflicting, so
//!    [`resume`] resets it before Raft loads. It has not been used since the replacement, so no
//!    newer vote or entry is lost.
//! 3. A marker, and a log that starts at or after its index. Only the deletion was lost. The log is
//!    kept, because it may hold entries acknowledged since.
//!
//! The start of a log never moves back, so it distinguishes cases 2 and 3. The old log is untouched
//! until the new state is durable, and the member neither handles nor sends Raft messages until it
//! has reopened.
//!
//! The write blocks the driver thread, for seconds on a slow disk. A lagging member serves no
//! requests anyway, and the leader waits for it. See also "Safety hazards" in the manual.

use super::receiving::Arrival;
use super::truncate::Truncation;
use super::{Fatal, GROUP, Member, OpenError, Round, Work};
use crate::cluster::record::{self, FORMAT, LoadError};
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::replica::membership::Roster;
use yadkv_consensus::{LogStore, Node, Start};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, Term};
use yadkv_proto::placementpb::ArrivedRecord;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::state_message::What;

impl Member {
    pub(super) fn install(&mut self, mut arrival: Box<Arrival>) -> Result<Round, Fatal> {
        let position = arrival.cluster.applied();
        let (index, term) = position;
        tracing::info!(index = index.0, term = term.0, "installing a state");
        let arrived = ArrivedRecord {
            format: FORMAT,
            index: index.0,
            term: term.0,
        };
        let mut state = std::mem::take(&mut arrival.batch);
        let record = record::encode(&arrived);
        state.put(record::META, record::ARRIVED_KEY, record);
        self.kv.write(state, Durability::Synced)?;
        let mut batch = WriteBatch::new();
        let reset = self
            .log
            .reset(GROUP, self.config.member, position, &mut batch);
        reset.map_err(|error| Fatal::Log(error.to_string()))?;
        Ok(Round {
            batch,
            must_sync: true,
            send_now: Vec::new(),
            work: Work::Install(arrival),
        })
    }

    pub(super) fn installed(&mut self, arrival: Arrival, now: Now) -> Result<(), Fatal> {
        let applied = arrival.cluster.applied().0;
        self.cluster = arrival.cluster;
        self.take_roster();
        let opened = open_node(
            &self.config,
            &self.log,
            &self.roster,
            (applied, Start::Restart),
            now.moment,
        );
        self.node = opened.map_err(|error| Fatal::Log(error.to_string()))?;
        self.truncation = Truncation::default();
        self.truncation.durable(applied);
        forget(&*self.kv)?;
        self.taken = Some(arrival.id);
        self.transfers.installed += 1;
        self.retry = true;
        self.answer_state(arrival.id, What::Taken(true));
        Ok(())
    }
}

/// Completes an installation that a crash interrupted. Must run before Raft loads.
pub(super) fn resume(config: &Config, kv: &dyn Engine, log: &LogStore) -> Result<(), OpenError> {
    let found = kv.get(record::META, record::ARRIVED_KEY)?;
    let Some(bytes) = found else {
        return Ok(());
    };
    let arrived: ArrivedRecord = record::decode(record::META, record::ARRIVED_KEY, &bytes)?;
    let position = (Index(arrived.index), Term(arrived.term));
    if position.0 == Index(0) {
        let reason = "the snapshot index is 0";
        return Err(LoadError::damaged(record::META, record::ARRIVED_KEY, reason).into());
    }
    let kept = planted::is(Planted::LogKeptOnResume);
    if log.truncated_index(GROUP)? < Some(position.0) && !kept {
        let mut batch = WriteBatch::new();
        log.reset(GROUP, config.member, position, &mut batch)?;
        log.engine().write(batch, Durability::Synced)?;
    }
    Ok(forget(kv)?)
}

/// Deletes the marker. The log reset must be durable.
fn forget(kv: &dyn Engine) -> yadkv_engine::Result<()> {
    let mut batch = WriteBatch::new();
    batch.delete(record::META, record::ARRIVED_KEY);
    kv.write(batch, Durability::Buffered)
}

pub(super) fn open_node(
    config: &Config,
    log: &LogStore,
    roster: &Roster,
    (applied, start): (Index, Start),
    now: Moment,
) -> Result<Node, yadkv_consensus::OpenError> {
    let mut raft = yadkv_consensus::Config::new(GROUP, config.member, config.boot_id, config.seed);
    raft.sends_snapshots = true;
    Node::open(raft, log.clone(), roster.raft(), applied, start, now)
}
