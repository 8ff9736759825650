//! Runs the golden scripts in `tests/scripts`. `UPDATE_GOLDENFILES=1 cargo test` rewrites them.
//!
//! `R` is a region id. `S` is a store: a number, `leader` (of region 1), `leaderR` or `follower`.
//!
//! # Setup
//!
//! - `cluster [BOUNDARY…]` starts the stores and elects leaders.
//! - Before it, `log_entries N`, `lag_entries N`, `split_size KEYS`, `apply_queue BYTES` (queue and
//!   batch size) and `unapplied BYTES` change the settings.
//! - `configure [NAME=VALUE…]` changes settings online, with times in seconds.
//!
//! # Requests
//!
//! - `put S K V [ttl=N]`, `get S K`, `delete S K`, `ttl S K`, `cas S K OLD NEW` (`""` is absent).
//! - `scan S A B [limit=N] [reverse] [key_only]`, `delete_range S A B`, `checksum S`.
//! - `split S K…`, and `check S` for a consistency check.
//! - Options: `v2`, `replica`, `version=N`, `region=N`, `store=N`, `peer=N`, `cf=NAME`. With
//!   `later`, the response is printed by `responses`.
//! - `fill PREFIX N` puts N keys, each on its region's leader.
//!
//! # Operators
//!
//! - `transfer R S`, `merge SOURCE TARGET`, `evict_leaders S`.
//! - `change R CHANGE…` takes `learnS`, `voteS`, `demoteS` or `removeS`. Without changes, it leaves
//!   the joint state.
//! - `release S R TARGET` releases a merge source for a snapshot of its target.
//!
//! # Time and faults
//!
//! - `tick [N]`, `clock S [behind_ms=N]`, `partition S…`, `heal`.
//! - `crash S`, `power_loss S`, `start S`. `crash_in N` stops lifecycle tasks after N steps.
//! - `stall S` and `unstall S` pause and resume apply.
//! - `flushes`, `split_reports`, `split_ids`, `snapshots` and `merges` take a boolean, and enable
//!   or disable those operations.
//! - `disk_space S normal|almost_full|full`, `disk_stall S BOOL`.
//! - `corrupt S A B` corrupts an SST file with that raw key range. `diverge S K V` writes a pair to
//!   one store. `lose_region S R` deletes a region's metadata.
//!
//! # Inspection
//!
//! - `leader R`, `members R`, `regions`, `logs R`, `inspect S R`, `hibernating`, `corruption S`.
//! - `same` prints whether all running replicas hold the same data, and `holds S` lists a store's
//!   replicas.
//! - `reported R` and `size [R]` print the last PD heartbeat.
//! - `sent` and `compared` count snapshots and consistency checks.

use bytes::Bytes;
mod commands;

use crate::harness::{Cluster, ResponseSlot};
use commands::show::{regions, show};
use goldenscript::{ArgumentConsumer, Command, Context as ScriptContext, Runner};
use std::error::Error;
use std::fmt::Write as _;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_engine::{Direction, Engine};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::metapb;
use yadkv_proto::pdpb::ChangePeer;
use yadkv_proto::yadkvpb::CheckRegionRequest;
use yadkv_storage_core::config::Config;
use yadkv_storage_core::raftstore::inspect::{Inspected, Inspection};
use yadkv_storage_core::raftstore::message::{
    AdminInput, ConfChangeTask, Input, LifecycleInput, MergeTask, StoreInput,
};
use yadkv_storage_core::region::{layout, records};

struct Script {
    cluster: Cluster,
    next_peer: u64,
    waiting: Vec<(String, ResponseSlot)>,
    config: Config,
}

type Failure = Box<dyn Error>;

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

fn operand(args: &mut ArgumentConsumer<'_>) -> Result<Bytes, Failure> {
    let written = args.next_pos().ok_or("an argument is missing")?;
    Ok(Bytes::from(written.to_string()))
}

fn take<T: std::str::FromStr>(
    args: &mut ArgumentConsumer<'_>,
    key: &str,
) -> Result<Option<T>, Failure> {
    let parse = |text: &str| {
        text.parse()
            .map_err(|_| format!("{key}={text} does not parse").into())
    };
    args.take_key(key).map(parse).transpose()
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &ScriptContext) -> Result<String, Failure> {
        let mut args = command.consume_args();
        let mut out = String::new();
        match command.name.as_str() {
            "cluster" => {
                let mut boundaries = vec![""];
                while let Some(boundary) = args.next_pos() {
                    boundaries.push(boundary);
                }
                self.cluster = Cluster::with_config(&boundaries, self.config.clone());
                for _ in 0..30 {
                    self.cluster.tick();
                }
            }
            "tick" => {
                for _ in 0..args.next_pos().unwrap_or("1").parse::<u32>()? {
                    self.cluster.tick();
                }
            }
            "partition" => {
                while let Some(store) = args.next_pos() {
                    let store = self.store(store)?;
                    self.cluster.partitioned.insert(store);
                }
            }
            "log_entries" => {
                self.config.log_entries = args.next_pos().ok_or("how many?")?.parse()?
            }
            "apply_queue" => {
                self.config.apply_queue_bytes = args.next_pos().ok_or("bytes?")?.parse()?;
                self.config.apply_bytes = self.config.apply_queue_bytes;
            }
            "unapplied" => {
                self.config.unapplied_bytes_max = args.next_pos().ok_or("bytes?")?.parse()?
            }
            "lag_entries" => {
                self.config.lag_entries = args.next_pos().ok_or("how many?")?.parse()?
            }
            "change" => self.change(&mut args)?,
            "merge" => self.merge(&mut args)?,
            "merges" => self.cluster.merges = args.next_pos().ok_or("true or false?")?.parse()?,
            "corrupt" => self.corrupt(&mut args)?,
            "lose_region" => self.lose_region(&mut args)?,
            "disk_space" => self.disk_space(&mut args)?,
            "clock" => {
                let store = self.store(args.next_pos().ok_or("which store?")?)?;
                let behind = take(&mut args, "behind_ms")?.unwrap_or(0);
                self.cluster.behind_ms.insert(store, behind);
            }
            "disk_stall" => self.disk_stall(&mut args)?,
            "evict_leaders" => self.evict_leaders(&mut args)?,
            "release" => {
                let mut number = || args.next_pos().unwrap_or_default().parse();
                let (store, region, target) = (number()?, number()?, number()?);
                let replaced = [region, target].map(RegionId);
                let region = RegionId(region);
                let replaced = Arc::from(replaced);
                let input = Input::Lifecycle(LifecycleInput::ReleaseSource { region, replaced });
                self.cluster.input(store, input);
            }
            "corruption" => out = self.corruption(&mut args)?,
            "diverge" => self.diverge(&mut args)?,
            "members" => out = self.members(&mut args)?,
            "snapshots" => {
                self.cluster.snapshots = args.next_pos().ok_or("true or false?")?.parse()?
            }
            "sent" => writeln!(out, "{}", self.cluster.snapshots_sent)?,
            "crash_in" => self.cluster.steps_max = Some(args.next_pos().ok_or("steps?")?.parse()?),
            "holds" => out = self.holds(&mut args)?,
            "flushes" => self.cluster.flushes = args.next_pos().ok_or("true or false?")?.parse()?,
            "logs" => out = self.logs(&mut args)?,
            "split_size" => {
                self.config.split_keys = args.next_pos().ok_or("how many keys?")?.parse()?
            }
            "configure" => self.configure(&mut args)?,
            "split_reports" => {
                self.cluster.acks_splits = args.next_pos().ok_or("true or false?")?.parse()?
            }
            "split_ids" => self.cluster.ids = args.next_pos().ok_or("true or false?")?.parse()?,
            "regions" => out = regions(&self.cluster.regions) + "\n",
            "heal" => self.cluster.partitioned.clear(),
            "crash" | "power_loss" | "start" | "stall" | "unstall" => {
                let written = args.next_pos().ok_or("which store?")?;
                let store = self.store(written)?;
                self.process(&command.name, store);
            }
            "transfer" => {
                let region: u64 = args.next_pos().ok_or("which region?")?.parse()?;
                let to: u64 = args.next_pos().ok_or("to which store?")?.parse()?;
                let leader = self.cluster.leader(region).ok_or("no leader")?;
                let peers = &self.cluster.region(region)?.peers;
                let peer = *peers.iter().find(|peer| peer.store_id == to).ok_or("no")?;
                let region = yadkv_proto::id::RegionId(region);
                self.cluster.input(
                    leader,
                    Input::Admin(region, AdminInput::TransferLeader(peer)),
                );
                self.cluster.settle();
            }
            "leader" => {
                let region = args.next_pos().unwrap_or("1").parse()?;
                writeln!(out, "{:?}", self.cluster.leader(region))?;
            }
            "compared" => writeln!(out, "{}", self.cluster.compared)?,
            "hibernating" => {
                let running = self.cluster.stores.iter();
                let hibernating = running.filter_map(|(id, store)| {
                    let worker = &store.running.as_ref()?.worker;
                    Some(format!("{id}: {}", worker.hibernating()))
                });
                writeln!(out, "{}", hibernating.collect::<Vec<_>>().join(", "))?;
            }
            "same" => writeln!(out, "{}", self.same())?,
            "reported" => {
                let region = args.next_pos().unwrap_or("1").parse()?;
                let report = self.cluster.reported.get(&region).ok_or("no report")?;
                let leader = report.leader.map_or(0, |peer| peer.store_id);
                let lag = report.pending_peers.iter().map(|peer| peer.store_id);
                let lag: Vec<_> = lag.collect();
                write!(out, "store {leader} leads, lagging: {lag:?}")?;
                for down in &report.down_peers {
                    let (peer, seconds) = (down.peer.unwrap_or_default(), down.down_seconds);
                    write!(out, ", {} down for {seconds} s", peer.store_id)?;
                }
                writeln!(out)?;
            }
            "size" => out = self.size(&mut args)?,
            "responses" => {
                for (name, pending) in &self.waiting {
                    let shown = pending.take().map_or("waiting".into(), show);
                    writeln!(out, "{name}: {shown}")?;
                }
                self.waiting.clear();
            }
            "inspect" => out = self.inspect(&mut args)?,
            "fill" => self.fill(&mut args)?,
            name => out = self.call(name, &mut args)?,
        }
        args.reject_next()?;
        Ok(out)
    }
}

impl Script {
    /// Sends a membership change to a region's leader.
    fn change(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let region: u64 = args.next_pos().ok_or("which region?")?.parse()?;
        let leader = self.cluster.leader(region).ok_or("no leader")?;
        let descriptor = self.cluster.region(region)?;
        let mut changes = Vec::new();
        while let Some(written) = args.next_pos() {
            let (kind, store) = written.split_at(written.len() - 1);
            let store_id: u64 = store.parse()?;
            let known = descriptor
                .peers
                .iter()
                .find(|peer| peer.store_id == store_id);
            self.next_peer += 1;
            let new = metapb::Peer {
                id: 1000 + self.next_peer,
                store_id,
                ..Default::default()
            };
            let kind = match kind {
                "learn" | "demote" => ConfChangeType::AddLearnerNode,
                "vote" => ConfChangeType::AddNode,
                _ => ConfChangeType::RemoveNode,
            };
            changes.push(ChangePeer {
                peer: Some(known.copied().unwrap_or(new)),
                change_type: kind as i32,
            });
        }
        let task = ConfChangeTask {
            epoch: descriptor.region_epoch.unwrap(),
            changes,
        };
        self.cluster.input(
            leader,
            Input::Admin(RegionId(region), AdminInput::ChangePeers(task)),
        );
        self.cluster.settle();
        Ok(())
    }

    /// Sends a merge request to the source's leader.
    fn merge(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let source: u64 = args.next_pos().ok_or("which region?")?.parse()?;
        let target: u64 = args.next_pos().ok_or("into which?")?.parse()?;
        let leader = self.cluster.leader(source).ok_or("no leader")?;
        let task = MergeTask {
            epoch: self.cluster.region(source)?.region_epoch.unwrap(),
            target: self.cluster.region(target)?,
        };
        let input = Input::Admin(RegionId(source), AdminInput::Merge(task));
        self.cluster.input(leader, input);
        self.cluster.settle();
        Ok(())
    }

    fn members(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let region: u64 = args.next_pos().unwrap_or("1").parse()?;
        let region = self.cluster.region(region)?;
        let shown = region.peers.iter().map(|peer| {
            let role = peer.role().as_str_name();
            format!("{}: {role} {}", peer.store_id, peer.id)
        });
        let shown: Vec<_> = shown.collect();
        let conf_ver = region.region_epoch.unwrap().conf_ver;
        Ok(format!("c{conf_ver}  {}\n", shown.join("  ")))
    }

    /// Lists a store's region records, including tombstones, and its staged files.
    fn holds(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let id = self.store(args.next_pos().ok_or("which store?")?)?;
        let store = &self.cluster.stores[&id];
        let mut shown = Vec::new();
        for record in records::load_regions(&store.kv)? {
            let region = record.region.clone().unwrap_or_default();
            let range = yadkv_proto::key::KeyRange::of(&region);
            let pairs = pairs(&store.kv, &range.start, &range.end).len();
            let log = yadkv_consensus::LogStore::open(std::sync::Arc::new(store.raft.clone()), 0)?;
            let log = log.owner(RegionId(region.id))?.map_or(0, |peer| peer.0);
            let peer = record.peer.unwrap_or_default().id;
            let state = record.state().as_str_name();
            shown.push(format!(
                "region {} {state} peer {peer}, log of peer {log}, {pairs} pairs\n",
                region.id
            ));
        }
        let staged = yadkv_engine::Ingest::staged(&store.kv)?.len();
        shown.push(format!("{staged} staged sets\n"));
        Ok(shown.concat())
    }

    fn store(&self, written: &str) -> Result<u64, Failure> {
        match written {
            "leader" => Ok(self.cluster.leader(1).ok_or("no leader")?),
            "follower" => {
                let leader = self.cluster.leader(1).ok_or("no leader")?;
                Ok(if leader == 1 { 2 } else { 1 })
            }
            other => match other.strip_prefix("leader") {
                Some(region) => Ok(self.cluster.leader(region.parse()?).ok_or("no leader")?),
                None => Ok(other.parse()?),
            },
        }
    }

    /// Prints the log range of a region on each store.
    fn logs(&self, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let region = RegionId(args.next_pos().unwrap_or("1").parse()?);
        let log = |(id, store): (&u64, &crate::harness::Store)| {
            let node = store.running.as_ref()?.worker.peer(region)?.node();
            Some(format!(
                "{id}: {}..={}",
                node.truncated_index().next(),
                node.last_index()
            ))
        };
        let logs: Vec<_> = self.cluster.stores.iter().filter_map(log).collect();
        Ok(logs.join("  ") + "\n")
    }

    fn inspect(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let store = self.store(args.next_pos().ok_or("which store?")?)?;
        let region = RegionId(args.next_pos().unwrap_or("1").parse()?);
        let (sender, pending) = std::sync::mpsc::channel();
        let inspection = Inspection {
            from: region,
            limit: 1,
            reply: Box::new(move |found| sender.send(found).unwrap()),
        };
        self.cluster
            .input(store, Input::Store(StoreInput::Inspect(inspection)));
        let Some(found) = pending.recv()?.pop() else {
            return Ok("nothing\n".into());
        };
        let Inspected::Active(replica) = found else {
            return Ok(format!("{} in transition\n", found.region()));
        };
        let mut out = String::new();
        let (leader, term) = (replica.leader.map_or(0, |peer| peer.0), replica.term.0);
        write!(out, "{:?} of {leader} in term {term}, ", replica.role)?;
        write!(
            out,
            "commit {}, applied {}, ",
            replica.commit, replica.applied
        )?;
        write!(out, "log {}..={}, ", replica.first, replica.last)?;
        writeln!(
            out,
            "merge target {:?}, {:?}",
            replica.merge_target, replica.waiting
        )?;
        for follower in &replica.followers {
            let lag = replica.last.0 - follower.matched.0;
            let (store, state) = (follower.peer.store_id, follower.replication);
            let (elapsed, snapshot) = (follower.since_last_message, follower.snapshot);
            writeln!(
                out,
                "  {store}: {state:?}, lag {lag}, last message {elapsed:?}, snapshot {snapshot:?}"
            )?;
        }
        Ok(out)
    }

    /// Puts keys with a common prefix, each on its region's leader.
    fn fill(&mut self, args: &mut ArgumentConsumer<'_>) -> Result<(), Failure> {
        let head = operand(args)?;
        let count: u32 = args.next_pos().ok_or("how many?")?.parse()?;
        for number in 0..count {
            let key = Bytes::from([&head[..], format!("{number:04}").as_bytes()].concat());
            let region = self.cluster.context(1, &key, ApiVersion::V1).region_id;
            let store = self.cluster.leader(region).ok_or("no leader")?;
            let context = self.cluster.context(store, &key, ApiVersion::V1);
            let put = RawPutRequest {
                context: Some(Box::new(context)),
                key,
                value: Bytes::from_static(b"v"),
                ..Default::default()
            };
            let pending = self.cluster.call(store, put.into()).take();
            let shown = pending.map_or("waiting".into(), show);
            if shown != "ok" {
                return Err(format!("put {number}: {shown}").into());
            }
        }
        Ok(())
    }

    fn process(&mut self, command: &str, store: u64) {
        match command {
            "crash" | "power_loss" => {
                self.cluster.steps_max = None;
                self.cluster.crash(store);
                // The data engine has no WAL, so any crash loses its unflushed writes.
                self.cluster.stores[&store].kv.power_loss(0);
                if command == "crash" {
                    return;
                }
                self.cluster.stores[&store].raft.power_loss(0);
            }
            "start" => self.cluster.start(store),
            "stall" => {
                self.cluster.stalled.insert(store);
            }
            _ => self.cluster.unstall(store),
        }
    }

    fn call(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String, Failure> {
        let written = args.next_pos().ok_or("which store?")?;
        let store = self.store(written)?;
        let request = self.request(name, store, args)?;
        if take::<bool>(args, "later")?.unwrap_or(false) {
            let pending = self.cluster.submit(store, request);
            self.waiting.push((name.into(), pending));
            return Ok(String::new());
        }
        let pending = self.cluster.call(store, request).take();
        Ok(format!("{}\n", pending.map_or("waiting".into(), show)))
    }

    fn request(
        &self,
        name: &str,
        store: u64,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<StoreRequest, Failure> {
        let api = if take::<bool>(args, "v2")?.unwrap_or(false) {
            ApiVersion::V2
        } else {
            ApiVersion::V1
        };
        let ttl = take(args, "ttl")?.unwrap_or(0);
        let cf: String = take(args, "cf")?.unwrap_or_default();
        let mut operands = Vec::new();
        while let Ok(operand) = operand(args) {
            operands.push(operand);
        }
        let first = operands.first().cloned().unwrap_or_default();
        let second = operands.get(1).cloned().unwrap_or_default();
        let stored_key = if api == ApiVersion::V2 {
            yadkv_proto::codec::encode(&first)
        } else {
            first.clone()
        };
        let mut context = self.cluster.context(store, &stored_key, api);
        context.replica_read = take(args, "replica")?.unwrap_or(false);
        if let Some(version) = take(args, "version")? {
            context.region_epoch.as_mut().unwrap().version = version;
        }
        context.region_id = take(args, "region")?.unwrap_or(context.region_id);
        let peer = context.peer.as_mut().unwrap();
        peer.id = take(args, "peer")?.unwrap_or(peer.id);
        peer.store_id = take(args, "store")?.unwrap_or(peer.store_id);
        let context = Some(Box::new(context));
        let (limit, reverse, key_only) = (
            take(args, "limit")?.unwrap_or(100),
            take(args, "reverse")?.unwrap_or(false),
            take(args, "key_only")?.unwrap_or(false),
        );
        Ok(match name {
            "put" => RawPutRequest {
                increment: None,
                context,
                key: first,
                value: second,
                cf,
                ttl,
                for_cas: false,
            }
            .into(),
            "get" => RawGetRequest {
                context,
                key: first,
                cf,
            }
            .into(),
            "delete" => RawDeleteRequest {
                context,
                key: first,
                cf,
                for_cas: false,
            }
            .into(),
            "ttl" => RawGetKeyTtlRequest {
                context,
                key: first,
                cf,
            }
            .into(),
            "cas" => RawCasRequest {
                context,
                key: first,
                previous_not_exist: second.is_empty(),
                previous_value: second,
                value: operands.get(2).cloned().unwrap_or_default(),
                cf,
                ttl,
                delete: false,
            }
            .into(),
            "scan" => RawScanRequest {
                context,
                start_key: first,
                end_key: second,
                limit,
                reverse,
                cf,
                key_only,
                bytes_limit: 0,
                rows_limit: 0,
            }
            .into(),
            "delete_range" => RawDeleteRangeRequest {
                context,
                start_key: first,
                end_key: second,
                cf,
            }
            .into(),
            "split" => SplitRegionRequest {
                context,
                split_keys: operands,
                is_raw_kv: api == ApiVersion::V1,
                ..Default::default()
            }
            .into(),
            "check" => CheckRegionRequest { context }.into(),
            "checksum" => RawChecksumRequest {
                estimates_size: false,
                context,
                algorithm: 0,
                ranges: vec![KeyRange::default()],
            }
            .into(),
            other => return Err(format!("unknown command {other}").into()),
        })
    }

    /// Compares what the running replicas of each region hold.
    fn same(&self) -> bool {
        self.cluster.regions.iter().all(|region| {
            let contents = self.cluster.stores.values().filter_map(|store| {
                let running = store.running.as_ref()?;
                running.worker.peer(RegionId(region.id))?;
                Some(pairs(&store.kv, &region.start_key, &region.end_key))
            });
            let contents: Vec<_> = contents.collect();
            contents.windows(2).all(|pair| pair[0] == pair[1])
        })
    }
}

type Pair = (yadkv_engine::ColumnFamily, Vec<u8>, Vec<u8>);

fn pairs(kv: &yadkv_engine::memory::Memory, start: &[u8], end: &[u8]) -> Vec<Pair> {
    let snapshot = kv.snapshot();
    let mut pairs = Vec::new();
    for family in layout::DATA {
        let visit = &mut |key: &[u8], value: &[u8]| {
            pairs.push((family, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        // Corrupt data counts as absent.
        let _ = snapshot.scan(family, start, end, Direction::Forward, visit);
    }
    pairs
}

fn run(name: &str) {
    let mut script = Script {
        cluster: Cluster::new(&[""]),
        next_peer: 0,
        waiting: Vec::new(),
        config: Config::default(),
    };
    goldenscript::run(&mut script, format!("tests/scripts/{name}")).unwrap();
}

#[test]
fn raw() {
    run("raw");
}

#[test]
fn routing() {
    run("routing");
}

#[test]
fn leaders() {
    run("leaders");
}

#[test]
fn hibernate() {
    run("hibernate");
}

#[test]
fn restart() {
    run("restart");
}

#[test]
fn ttl() {
    run("ttl");
}

#[test]
fn pending_peers() {
    run("pending_peers");
}

#[test]
fn split() {
    run("split");
}

#[test]
fn split_size() {
    run("split_size");
}

#[test]
fn region_size() {
    run("region_size");
}

#[test]
fn conf_change() {
    run("conf_change");
}

#[test]
fn merge() {
    run("merge");
}

#[test]
fn released_merge_source() {
    run("released_merge_source");
}

#[test]
fn snapshots() {
    run("snapshots");
}

#[test]
fn corruption() {
    run("corruption");
}

#[test]
fn disk_full() {
    run("disk_full");
}

#[test]
fn consistency_check() {
    run("consistency_check");
}

#[test]
fn log_compaction() {
    run("log_compaction");
}

#[test]
fn unflushed_split() {
    run("unflushed_split");
}

#[test]
fn down_peers() {
    run("down_peers");
}

#[test]
fn apply_backlog() {
    run("apply_backlog");
}

#[test]
fn evict_leaders() {
    run("evict_leaders");
}

#[test]
fn configure() {
    run("configure");
}
