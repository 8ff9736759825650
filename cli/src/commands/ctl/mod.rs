//! `yadkv ctl`: inspects and administers a running cluster.
//!
//! Most commands read PD's HTTP API ([`pd_api`]) and return an [`Output`]. With `--json` it is printed
//! as one object per line, with stable field names and sizes in bytes. Otherwise it is printed as
//! human-readable text.

mod access;
mod can_stop;
mod check;
mod cluster;
mod cluster_facts;
mod config;
mod contention;
mod diagnose;
mod dry_run;
mod gc;
mod key_encoding;
mod keyspace;
mod member;
mod operator;
mod pd_api;
mod profile;
mod propagation;
mod recover;
mod region;
mod region_detail;
mod rule;
mod servers;
mod slow;
mod store;
mod transactions;
mod unfence;
mod watch;
mod why;

use crate::connection::args::ClusterArgs;
use crate::connection::{Endpoints, check_schemes, http};
use crate::error::{CliResult, Context};
use crate::recovery::LossArgs;
use crate::table::Output;
use access::AccessAction;
use anyhow::anyhow;
use clap::{Args, Subcommand};
use config::ConfigAction;
use gc::GcAction;
use hyper::Method;
use key_encoding::SpaceArgs;
use keyspace::KeyspaceAction;
use member::MemberAction;
use profile::ProfileArgs;
use rule::RuleAction;
use serde_json::{Value, json};
use std::path::PathBuf;
use yadkv_admin_api::operator::OperatorBody;
use yadkv_admin_api::server::FilterBody;
use yadkv_client::Api;
use yadkv_client::Client;
use yadkv_doctor::health::RegionProblem;

/// Flags shared by all `ctl` commands.
#[derive(Args, Debug)]
pub(crate) struct CtlArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print one JSON object per line.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: CtlCommand,
}

#[derive(Debug, Subcommand)]
enum CtlCommand {
    /// Show cluster health: stores, unhealthy regions and running operators.
    #[command(visible_alias = "status")]
    Cluster,
    /// Check clocks, disks, limits, versions, certificates, replication, GC and backups, and say what to do. The command fails
    /// if a finding is an error.
    Doctor,
    /// Write the cluster's state, settings and metrics to one file for a bug report, without keys or values.
    DebugBundle {
        /// Write this new file instead of yadkv-debug-TIME.json.
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// List PD members, change PD's membership or transfer its leadership.
    Member {
        #[command(subcommand)]
        action: Option<MemberAction>,
    },
    /// List, inspect, drain or decommission stores.
    #[command(args_conflicts_with_subcommands = true)]
    Store {
        #[command(subcommand)]
        action: Option<StoreAction>,
        /// Show the details of this store.
        id: Option<u64>,
    },
    /// List, inspect, split, merge, move or check regions. --keyspace and --txn apply to --key, or filter the list.
    #[command(args_conflicts_with_subcommands = true)]
    Region {
        #[command(subcommand)]
        action: Option<RegionAction>,
        /// Show the details of this region.
        #[arg(conflicts_with_all = ["api", "keyspace", "txn"])]
        id: Option<u64>,
        /// Show the region that contains this key (with escapes) or region boundary.
        #[arg(long, conflicts_with = "id")]
        key: Option<String>,
        #[command(flatten)]
        space: SpaceArgs,
        /// List only regions with a peer on this store.
        #[arg(long, conflicts_with_all = ["id", "key"])]
        store: Option<u64>,
        /// List only regions with this problem.
        #[arg(long, value_enum, conflicts_with_all = ["id", "key"])]
        state: Option<RegionProblem>,
    },
    /// List or cancel scheduling operators.
    Operator {
        #[command(subcommand)]
        action: OperatorAction,
    },
    /// List the locks of unfinished transactions. The next reader of a key resolves its expired
    /// lock.
    Locks {
        /// List only the locks in this keyspace.
        #[arg(long, value_name = "NAME")]
        keyspace: Option<String>,
        /// Has no effect, because only transactional keys have locks.
        #[arg(long)]
        txn: bool,
        /// List at most this many locks.
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// List the keys for which transactions have competed most in the last 10 to 20 s.
    Contention {
        /// List at most this many keys.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
        limit: u8,
    },
    /// List the newest requests that took a store 250 ms or more, with their key, client and cause.
    Slow {
        /// List at most this many requests.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
        limit: u16,
        /// List only the requests of the call whose `tracing` span has this id.
        #[arg(long, value_name = "ID")]
        trace_id: Option<String>,
    },
    /// Show the lock and the MVCC versions of a transactional key.
    Mvcc {
        /// Specify the key, with escapes.
        key: String,
        #[command(flatten)]
        space: SpaceArgs,
    },
    /// Show and change the access policy: grants, tokens and enforcement.
    Access {
        #[command(subcommand)]
        action: Option<AccessAction>,
    },
    /// List, create, disable, limit or delete API V2 keyspaces.
    Keyspace {
        #[command(subcommand)]
        action: Option<KeyspaceAction>,
    },
    /// Manage placement rules, which set the replica count, stores and leader location for a key
    /// range.
    Rule {
        #[command(subcommand)]
        action: Option<RuleAction>,
    },
    /// Show MVCC GC status: safe point, garbage rows, and anything blocking GC.
    Gc {
        #[command(subcommand)]
        action: Option<GcAction>,
    },
    /// List the watches on each store with their lag and its cause, and the ranges that record history.
    Watch,
    /// Rebuild the regions that have permanently lost their quorum. Without --apply, only show which
    /// keys survive and which may lose writes.
    Recover(LossArgs),
    /// Open the key ranges that are fenced without a job. Their keys stay as they are, and may be half restored.
    Unfence,
    /// Fetch a timestamp from PD's timestamp oracle (TSO).
    Tso,
    /// Show server settings or change them online.
    Config {
        #[command(subcommand)]
        action: ConfigAction,
    },
    /// Collect a CPU or heap profile from one server.
    Profile(ProfileArgs),
    /// Show a server's log filter, or change it until the server restarts.
    Log {
        /// Specify a PD address or a store's status address.
        server: String,
        /// Set log levels by module, for example info,yadkv_storage_core=debug.
        filter: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
enum StoreAction {
    /// Decommission a store: move all its replicas away, then remove it permanently.
    Remove {
        /// Specify the store id.
        id: u64,
        /// Show the replicas that would move and what would block them, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Move all replicas off a store for maintenance. It stays in the cluster, empty, until
    /// `store keep`.
    Drain {
        /// Specify the store id.
        id: u64,
        /// Show the replicas that would move and what would block them, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Succeed if every region keeps a caught-up quorum without a store. Run it before you stop one.
    CanStop {
        /// Specify the store id.
        id: u64,
        /// Keep asking for this long, such as 10m.
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        wait: Option<std::time::Duration>,
    },
    /// Return a store to service that is drained or still being decommissioned.
    Keep {
        /// Specify the store id.
        id: u64,
    },
}

#[derive(Debug, Subcommand)]
enum OperatorAction {
    /// List running and recently finished operators.
    List,
    /// Cancel a region's running operator.
    Cancel {
        /// Specify the region id.
        region: u64,
    },
}

#[derive(Debug, Subcommand)]
enum RegionAction {
    /// Split regions at the given keys and print the resulting regions.
    Split {
        /// Specify keys with escapes as for `raw put`, or region boundaries as printed by
        /// `ctl region --json`.
        #[arg(required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        space: SpaceArgs,
        /// Fail unless all keys are in this region.
        #[arg(long)]
        region: Option<u64>,
    },
    /// Add a replica on a store, first as a learner and then as a voter.
    AddPeer {
        /// Specify the region id.
        region: u64,
        /// Specify the store id.
        store: u64,
    },
    /// Remove a region's replica from a store.
    RemovePeer {
        /// Specify the region id.
        region: u64,
        /// Specify the store id.
        store: u64,
    },
    /// Move a region's replica from one store to another.
    MovePeer {
        /// Specify the region id.
        region: u64,
        /// Specify the id of the source store.
        from: u64,
        /// Specify the id of the destination store.
        to: u64,
    },
    /// Merge a region into an adjacent region, after moving its replicas to that region's stores.
    Merge {
        /// Specify the id of the source region.
        region: u64,
        /// Specify the id of the target region.
        into: u64,
    },
    /// Explain a region's placement, with the benefit and cost of possible moves.
    Why {
        /// Specify the region id.
        region: u64,
    },
    /// Check the replicas of one region, or of every region in turn, for consistency. The command
    /// fails if any differ or cannot be compared.
    Check {
        /// Check only this region.
        region: Option<u64>,
    },
    /// Transfer a region's leadership to its replica on a store.
    TransferLeader {
        /// Specify the region id.
        region: u64,
        /// Specify the store id.
        store: u64,
    },
}

impl RegionAction {
    /// Returns the operator request for PD, or `None` if the action creates no operator.
    fn operator_body(&self) -> Option<OperatorBody> {
        Some(match *self {
            Self::Split { .. } | Self::Check { .. } | Self::Why { .. } => return None,
            Self::AddPeer { region, store } => OperatorBody::AddPeer {
                region_id: region,
                store_id: store,
            },
            Self::RemovePeer { region, store } => OperatorBody::RemovePeer {
                region_id: region,
                store_id: store,
            },
            Self::MovePeer { region, from, to } => OperatorBody::TransferPeer {
                region_id: region,
                from_store_id: from,
                to_store_id: to,
            },
            Self::Merge { region, into } => OperatorBody::MergeRegion {
                source_region_id: region,
                target_region_id: into,
            },
            Self::TransferLeader { region, store } => OperatorBody::TransferLeader {
                region_id: region,
                to_store_id: store,
            },
        })
    }
}

pub(crate) async fn run(args: CtlArgs) -> CliResult {
    let pd = args.cluster.checked_endpoints().await?;
    if let CtlCommand::Region {
        action: Some(RegionAction::Check { region }),
        ..
    } = args.command
    {
        return check::run(&pd, region, args.json).await;
    }
    if let CtlCommand::Doctor = args.command {
        return diagnose::doctor(&pd, args.json).await;
    }
    if let CtlCommand::Config { action } = &args.command {
        let result = config::run(&pd, action).await?;
        result.shown.print(args.json)?;
        return if result.failed.is_empty() {
            Ok(())
        } else {
            Err(anyhow!(result.failed.join("; ")))
        };
    }
    show(&pd, &args).await?.print(args.json)
}

async fn show(pd: &Endpoints, args: &CtlArgs) -> CliResult<Output> {
    match &args.command {
        CtlCommand::Cluster => cluster::show(pd).await,
        CtlCommand::Operator { action } => operator::run(pd, action).await.map(Output::rows),
        CtlCommand::Store {
            action: Some(action),
            ..
        } => match *action {
            StoreAction::Remove { id, dry_run: true }
            | StoreAction::Drain { id, dry_run: true } => dry_run::store(pd, id, args.json).await,
            StoreAction::Remove { id, .. } => store::set_state(pd, id, "Offline").await,
            StoreAction::Drain { id, .. } => store::set_state(pd, id, "Draining").await,
            StoreAction::Keep { id } => store::set_state(pd, id, "Up").await,
            StoreAction::CanStop { id, wait } => {
                can_stop::run(pd, id, wait.unwrap_or_default(), args.json).await
            }
        },
        CtlCommand::Store { id: None, .. } => store::list(pd).await,
        CtlCommand::Store { id: Some(id), .. } => store::one(pd, *id).await,
        CtlCommand::Region {
            action: Some(RegionAction::Why { region }),
            ..
        } => why::show(pd, *region).await,
        CtlCommand::Region {
            action:
                Some(RegionAction::Split {
                    keys,
                    space,
                    region,
                }),
            ..
        } => region::split(pd, space, keys, *region).await,
        CtlCommand::Region {
            action: Some(action),
            ..
        } => match action.operator_body() {
            Some(body) => operator::create(pd, &body).await.map(Output::rows),
            None => unreachable!("`run` or an earlier arm has handled it"),
        },
        CtlCommand::Region { id: Some(id), .. } => region_detail::show(pd, *id).await,
        CtlCommand::Region {
            key: Some(key),
            space,
            ..
        } => region_detail::show(pd, region::id_by_key(pd, space, key).await?).await,
        CtlCommand::Region {
            space,
            store,
            state,
            ..
        } => region::list(pd, space, *store, *state).await,
        CtlCommand::Locks {
            keyspace, limit, ..
        } => transactions::locks(pd, keyspace.clone(), *limit).await,
        CtlCommand::Contention { limit } => contention::show(pd, usize::from(*limit)).await,
        CtlCommand::Slow { limit, trace_id } => {
            slow::show(pd, usize::from(*limit), trace_id.as_deref()).await
        }
        CtlCommand::Mvcc { key, space } => transactions::mvcc(pd, space, key).await,
        CtlCommand::DebugBundle { output } => diagnose::bundle::write(pd, output.as_deref()).await,
        CtlCommand::Access { action } => access::run(pd, action.as_ref()).await,
        CtlCommand::Keyspace { action } => keyspace::run(pd, action.as_ref()).await,
        CtlCommand::Rule { action } => rule::run(pd, action.as_ref(), args.json).await,
        CtlCommand::Gc { action } => gc::run(pd, action.as_ref()).await,
        CtlCommand::Unfence => unfence::run(pd).await,
        CtlCommand::Watch => watch::show(pd).await,
        CtlCommand::Recover(loss) => recover::run(pd, loss, args.json).await,
        CtlCommand::Profile(args) => profile::run(pd, args).await.map(Output::rows),
        CtlCommand::Log { server, filter } => {
            check_schemes(server, pd.files.is_some(), "--tls-ca")?;
            let server = pd.at(server);
            log(&server, filter.as_deref()).await.map(Output::rows)
        }
        CtlCommand::Member { action } => member::run(pd, action.as_ref()).await.map(Output::rows),
        CtlCommand::Config { .. } | CtlCommand::Doctor => unreachable!("`run` has handled it"),
        CtlCommand::Tso => {
            let client = pd.connect(Api::V1).await?;
            Ok(Output::rows(vec![timestamp(&client).await?]))
        }
    }
}

async fn log(server: &Endpoints, filter: Option<&str>) -> CliResult<Vec<Value>> {
    let wanted = filter.map(|filter| {
        json!(FilterBody {
            filter: filter.into()
        })
    });
    let method = wanted.as_ref().map_or(Method::GET, |_| Method::PUT);
    Ok(vec![
        http::request_json(server, method, "/log", wanted).await?,
    ])
}

async fn timestamp(client: &Client) -> CliResult<Value> {
    let timestamp = client.timestamp().await.context("timestamp")?;
    Ok(json!({
        "physical": timestamp.physical_ms,
        "logical": timestamp.logical,
        "version": timestamp.version(),
    }))
}
