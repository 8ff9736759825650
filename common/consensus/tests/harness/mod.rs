//! A test cluster with a manual clock and network, which runs each node in the servers' Ready loop.
//!
//! It checks at every step that at most one node has a valid lease, that all nodes apply the same
//! entries, and that each term has one leader.
#![allow(unreachable_pub)]

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;
use yadkv_consensus::{
    CONF_CHANGE_ENTRY, Config, FAMILIES, FIRST_INDEX, FIRST_TERM, LogStore, Members, Node, Ready,
    Role, Start, StepError, is_from_leader, uninitialized_response,
};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine as _, WriteBatch};
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

mod state;

pub use state::{Snapshot, parse_change};
use state::{State, next_members};

pub const GROUP: RegionId = RegionId(1);
/// The limit after which a cluster that is still active counts as livelocked.
const ROUNDS_MAX: usize = 10_000;

/// A disk, and the node that runs on it, if any.
pub struct Machine {
    pub disk: Memory,
    pub node: Option<Node>,
    pub boot: u64,
    /// The durable state from which the state machine restarts.
    base: State,
    members: Members,
    pub applied: Vec<LogEntry>,
    pub paused: bool,
}

pub struct Cluster {
    pub now: Moment,
    pub machines: BTreeMap<u64, Machine>,
    pub network: VecDeque<RaftMessage>,
    pub held: Vec<RaftMessage>,
    pub hold_kinds: BTreeSet<u32>,
    pub partitions: BTreeSet<(u64, u64)>,
    /// The snapshots in flight.
    pub snapshots: VecDeque<Snapshot>,
    /// The follower batching limit for nodes that start from now on.
    pub follower_batch_bytes: u64,
    pub trace: bool,
    pub log: String,
    leaders: BTreeMap<u64, u64>,
    history: BTreeMap<u64, LogEntry>,
}

impl Cluster {
    pub fn new(voters: u64, learners: u64) -> Self {
        let members = Members {
            voters: (1..=voters).map(PeerId).collect(),
            learners: (voters + 1..=voters + learners).map(PeerId).collect(),
            ..Members::default()
        };
        let mut cluster = Self {
            now: Moment::default().after(Duration::from_secs(1000)),
            machines: BTreeMap::new(),
            network: VecDeque::new(),
            held: Vec::new(),
            hold_kinds: BTreeSet::new(),
            partitions: BTreeSet::new(),
            snapshots: VecDeque::new(),
            follower_batch_bytes: 0,
            trace: false,
            log: String::new(),
            leaders: BTreeMap::new(),
            history: BTreeMap::new(),
        };
        for id in 1..=voters + learners {
            cluster.join(id);
            let machine = cluster.machines.get_mut(&id).unwrap();
            machine.base = State {
                index: FIRST_INDEX,
                term: FIRST_TERM,
                members: members.clone(),
            };
            cluster.start(id);
        }
        cluster
    }

    /// Adds an empty machine.
    pub fn join(&mut self, id: u64) {
        let machine = Machine {
            disk: Memory::new(FAMILIES.len()),
            node: None,
            boot: 0,
            base: State::default(),
            members: Members::default(),
            applied: Vec::new(),
            paused: false,
        };
        assert!(self.machines.insert(id, machine).is_none());
    }

    /// Starts a node, bootstrapping the group on its first start.
    pub fn start(&mut self, id: u64) {
        let now = self.now;
        let machine = self.machines.get_mut(&id).unwrap();
        assert!(machine.node.is_none(), "{id} runs already");
        machine.boot += 1;
        machine.disk.restart();
        let store = LogStore::open(Arc::new(machine.disk.clone()), 1 << 20).unwrap();
        let mut batch = WriteBatch::new();
        let first = store.bootstrap(GROUP, PeerId(id), &mut batch).unwrap();
        machine.disk.write(batch, Durability::Synced).unwrap();
        let start = if first {
            Start::Bootstrap
        } else {
            Start::Restart
        };
        // The state machine loses everything since its base, and applies it again.
        machine.applied.clear();
        machine.members = machine.base.members.clone();
        let mut config = Config::new(GROUP, PeerId(id), machine.boot, 1);
        config.sends_snapshots = true;
        config.follower_batch_bytes_max = self.follower_batch_bytes;
        let (members, applied) = (machine.members.clone(), machine.base.index);
        machine.node = Some(Node::open(config, store, members, applied, start, now).unwrap());
    }

    /// Stops a node. `keep` adds a power loss that keeps only that many unsynced batches.
    pub fn stop(&mut self, id: u64, keep: Option<usize>) {
        let machine = self.machines.get_mut(&id).unwrap();
        machine.node = None;
        if let Some(keep) = keep {
            machine.disk.power_loss(keep);
        }
    }

    pub fn node(&mut self, id: u64) -> &mut Node {
        self.machines.get_mut(&id).unwrap().node.as_mut().unwrap()
    }

    pub fn running(&self) -> Vec<u64> {
        let running = self
            .machines
            .iter()
            .filter(|(_, m)| m.node.is_some() && !m.paused);
        running.map(|(id, _)| *id).collect()
    }

    pub fn advance(&mut self, ms: u64) {
        self.now = self.now.after(Duration::from_millis(ms));
    }

    /// Ticks every node and delivers the resulting messages.
    pub fn tick_all(&mut self) {
        self.advance(100);
        for id in self.running() {
            let now = self.now;
            self.node(id).tick(now);
            self.work(id);
        }
        self.deliver_all();
    }

    /// Runs a node's Ready loop until it is idle.
    pub fn work(&mut self, id: u64) {
        for _ in 0..ROUNDS_MAX {
            let now = self.now;
            let node = self.node(id);
            let mut batch = WriteBatch::new();
            let Some(ready) = node.ready(&mut batch, now) else {
                assert!(!self.node(id).has_ready() || self.node(id).corruption().is_some());
                self.check();
                return;
            };
            self.finish(id, ready, batch);
        }
        panic!("{id} never becomes idle");
    }

    fn finish(&mut self, id: u64, mut ready: Ready, batch: WriteBatch) {
        let now = self.now;
        if let Some(change) = ready.role {
            let leader = change
                .leader
                .map_or("-".to_owned(), |peer| peer.0.to_string());
            let _ = writeln!(
                self.log,
                "{id} {:?} {} leader={leader}",
                change.role, change.term
            );
            if change.role == Role::Leader {
                let before = self.leaders.insert(change.term.0, id);
                assert!(
                    before.is_none_or(|other| other == id),
                    "two leaders in one term"
                );
            }
        }
        self.send(std::mem::take(&mut ready.send_now));
        self.take_snapshots(id, std::mem::take(&mut ready.snapshots));
        // A conf change is an input to the node, so it must wait for the write.
        let committed = std::mem::take(&mut ready.committed);
        let changes = committed
            .iter()
            .any(|entry| entry.kind == CONF_CHANGE_ENTRY);
        let (early, late) = if changes {
            (Vec::new(), committed)
        } else {
            (committed, Vec::new())
        };
        self.apply(id, early);
        for read in &ready.reads {
            let _ = writeln!(self.log, "{id} read {} at {}", read.token.0, read.index);
        }
        for token in &ready.lost_reads {
            let _ = writeln!(self.log, "{id} read {} lost", token.0);
        }
        // ANCHOR: write-then-send
        let durability = if ready.must_sync {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        if !batch.is_empty() {
            self.machines[&id].disk.write(batch, durability).unwrap();
        }
        let messages = self.node(id).persisted(ready, now);
        self.send(messages);
        // ANCHOR_END: write-then-send
        self.apply(id, late);
    }

    fn send(&mut self, messages: Vec<RaftMessage>) {
        for message in messages {
            if self.hold_kinds.contains(&message.kind) {
                self.held.push(message);
            } else {
                self.network.push_back(message);
            }
        }
    }

    fn apply(&mut self, id: u64, entries: Vec<LogEntry>) {
        let Some(last) = entries.last().map(|entry| Index(entry.index)) else {
            return;
        };
        for entry in entries {
            let known = self
                .history
                .entry(entry.index)
                .or_insert_with(|| entry.clone());
            assert_eq!(
                *known, entry,
                "{id} applies something else than another node"
            );
            let machine = self.machines.get_mut(&id).unwrap();
            let before = machine.applied.last().map(|before| Index(before.index));
            let expected = before.unwrap_or(machine.base.index).next().0;
            assert_eq!(entry.index, expected, "applied in order");
            let _ = writeln!(
                self.log,
                "{id} apply {}/{} {:?}",
                entry.index,
                entry.term,
                match entry.kind {
                    CONF_CHANGE_ENTRY => String::from_utf8_lossy(&entry.context),
                    _ => String::from_utf8_lossy(&entry.data),
                }
            );
            let change = (entry.kind == CONF_CHANGE_ENTRY).then(|| parse_change(&entry.context));
            machine.applied.push(entry);
            if let Some(change) = change {
                machine.members = next_members(&machine.members, &change);
                let (members, now) = (machine.members.clone(), self.now);
                self.node(id).apply_conf_change(&change, &members, now);
            }
        }
        self.node(id).applied(last);
    }

    /// Delivers messages until the network is idle.
    pub fn deliver_all(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let Some(message) = self.network.pop_front() else {
                return;
            };
            self.deliver(message);
        }
        panic!("the network never becomes idle");
    }

    /// Delivers a message that was sent before the partition.
    #[cfg(feature = "planted-bugs")]
    pub fn deliver_across_partition(&mut self, message: RaftMessage) {
        let partitions = std::mem::take(&mut self.partitions);
        self.deliver(message);
        self.partitions = partitions;
    }

    pub fn deliver(&mut self, message: RaftMessage) {
        let (from, to) = (message.from, message.to);
        let lost = self.partitions.contains(&(from, to));
        let up = self
            .machines
            .get(&to)
            .is_some_and(|m| m.node.is_some() && !m.paused);
        if self.trace {
            let suffix = if lost || !up { " lost" } else { "" };
            let _ = writeln!(self.log, "{}{suffix}", show(&message));
        }
        let uninitialized = self
            .machines
            .get(&to)
            .is_some_and(|machine| machine.boot == 0);
        if uninitialized && !lost && is_from_leader(&message) {
            return self.network.extend(uninitialized_response(&message));
        }
        if lost || !up {
            return;
        }
        let now = self.now;
        let kind = message.kind;
        match self.node(to).step(message, now) {
            Ok(()) => {}
            Err(error @ (StepError::VoteHold | StepError::LeaderAlive)) => {
                let _ = writeln!(
                    self.log,
                    "{to} rejects {} from {from}: {error}",
                    kind_name(kind)
                );
            }
            Err(error) => {
                let _ = writeln!(
                    self.log,
                    "{to} drops {} from {from}: {error}",
                    kind_name(kind)
                );
            }
        }
        self.work(to);
    }

    /// Checks that at most one node holds a lease.
    pub fn check(&self) {
        let now = self.now;
        let holders: Vec<u64> = self
            .machines
            .iter()
            .filter(|(_, machine)| {
                let lease = machine.node.as_ref().and_then(Node::lease);
                lease.is_some_and(|until| now < until)
            })
            .map(|(id, _)| *id)
            .collect();
        assert!(holders.len() <= 1, "{holders:?} hold a lease at once");
    }

    pub fn propose(&mut self, id: u64, data: &str) -> Result<(Term, Index), String> {
        let now = self.now;
        let proposed = self
            .node(id)
            .propose(Bytes::copy_from_slice(data.as_bytes()), now);
        let proposal = proposed.map_err(|error| error.to_string())?;
        Ok((proposal.term, proposal.index))
    }

    pub fn leader(&self) -> Option<u64> {
        let leads = |machine: &Machine| {
            machine
                .node
                .as_ref()
                .is_some_and(|n| n.role() == Role::Leader)
        };
        let newest = self.machines.iter().filter(|(_, machine)| leads(machine));
        newest
            .max_by_key(|(_, machine)| machine.node.as_ref().map(Node::term))
            .map(|(id, _)| *id)
    }
}

/// Returns the name of a message type without its `Msg` prefix.
pub fn kind_name(kind: u32) -> &'static str {
    const NAMES: [&str; 19] = [
        "Hup",
        "Beat",
        "Propose",
        "Append",
        "AppendResponse",
        "RequestVote",
        "RequestVoteResponse",
        "Snapshot",
        "Heartbeat",
        "HeartbeatResponse",
        "Unreachable",
        "SnapStatus",
        "CheckQuorum",
        "TransferLeader",
        "TimeoutNow",
        "ReadIndex",
        "ReadIndexResp",
        "RequestPreVote",
        "RequestPreVoteResponse",
    ];
    NAMES.get(kind as usize).copied().unwrap_or("?")
}

pub fn kind_number(name: &str) -> Option<u32> {
    (0..19).find(|kind| kind_name(*kind) == name)
}

/// Formats a message on one line.
pub fn show(message: &RaftMessage) -> String {
    let mut line = format!(
        "{}→{} {} t{}",
        message.from,
        message.to,
        kind_name(message.kind),
        message.term
    );
    if message.index != 0 || message.log_term != 0 {
        let _ = write!(line, " at {}/{}", message.index, message.log_term);
    }
    if !message.entries.is_empty() && message.entries[0].index != 0 {
        let entries: Vec<String> = message
            .entries
            .iter()
            .map(|e| format!("{}/{}", e.index, e.term))
            .collect();
        let _ = write!(line, " [{}]", entries.join(" "));
    }
    if message.commit != 0 {
        let _ = write!(line, " commit={}", message.commit);
    }
    if message.reject {
        let _ = write!(line, " reject hint={}", message.reject_hint);
    }
    if !message.context.is_empty() {
        line.push_str(if message.context.len() == 25 {
            " +read"
        } else {
            " +transfer"
        });
    }
    line
}
