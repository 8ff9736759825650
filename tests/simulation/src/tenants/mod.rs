//! Simulates tenants under an enforced access policy and the usual faults. One of them is [hostile].
//!
//! | principal | grants |
//! |---|---|
//! | `blog`, the [victim] | writes keyspace `blog`, and the prefixes `a` and `p` in `DEFAULT` |
//! | `reader` | reads the same |
//! | `shop` | writes keyspace `shop`, and the prefix `q` in `DEFAULT`, which shares a region with `p`; sets barriers |
//!
//! The invariants are:
//!
//! 1. The victim's transactions are atomic, and its readers see every acknowledged one.
//! 2. No response to the hostile tenant has a key of the victim, or tells two of its regions apart.
//! 3. Once the faults are healed, the victim commits, GC advances and a backup succeeds, while the attack goes on.

mod gate;
mod generate;
mod hostile;
mod victim;

use crate::check::atomicity::GC_LIFE;
use crate::machine::Machine;
use crate::run::{self, finish, panic_message, start_faults, unless_violated};
use crate::world::World;
use bytes::Bytes;
use gate::Gate;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;
use yadkv_access::{Table, Tenant};
use yadkv_backup::JobLimits;
use yadkv_backup::job::{self, Claim, Input};
use yadkv_backup::repository::Repository;
use yadkv_backup::storage::memory::Memory;
use yadkv_backup::task::{RateLimit, TaskDispatcher, Worker};
use yadkv_client::{Client, DEFAULT_KEYSPACE};
use yadkv_proto::accesspb::change::Action;
use yadkv_proto::accesspb::{
    Change, ChangeAccessRequest, ChangeAccessResponse, Grant, Policy, Role,
};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, JobSpec, JobState, Selection};
use yadkv_proto::codec;
use yadkv_proto::pdpb::{SplitRegionsRequest, SplitRegionsResponse};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{MakeKeyspaceRequest, MakeKeyspaceResponse};

const FAULTS: Duration = Duration::from_secs(16);
/// The time that a healed cluster gets for each kind of progress.
const PROGRESS: Duration = Duration::from_secs(60);

/// The numbers of the clients' machines.
const ADMIN: usize = 0;
const WRITER: usize = 1;
const READER: usize = 2;
const HOSTILE: usize = 3;

/// The keyspaces in the order of their ids, which start at 1.
const KEYSPACES: [&str; 2] = ["shop", "blog"];
/// The transactional keys that the hostile tenant may write.
const HOSTILE_PREFIXES: [&[u8]; 2] = [b"x\0\0\0q", b"x\0\0\x01"];
/// Every key of the victim has this text within its first eight bytes, which the key encoding keeps together.
const SECRET: &str = "EVE";
/// A region boundary in keyspace `blog`.
const SECRET_BOUNDARY: &[u8] = b"x\0\0\x02EVE2";

/// The statistics of one seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The victim's acknowledged transactions, and the snapshots that were checked.
    pub commits: u64,
    pub snapshots: u64,
    /// The calls to which the hostile tenant has got a response or a refusal.
    pub calls: BTreeSet<&'static str>,
    /// Its prewrites that have taken their locks.
    pub prewrites: u64,
    pub events: u64,
}

/// What the clients of a run share.
#[derive(Default)]
struct Observed {
    report: Report,
    /// The latest start timestamps of the victim, which the hostile tenant is allowed to guess.
    timestamps: VecDeque<u64>,
}

type Shared = Arc<Mutex<Observed>>;

/// Runs a seed, and returns the violation if it fails.
pub fn run(seed: u64) -> Result<Report, String> {
    let ended = catch_unwind(AssertUnwindSafe(|| phases(seed)));
    ended.unwrap_or_else(|panic| Err(format!("panic: {}", panic_message(&*panic))))
}

fn phases(seed: u64) -> Result<Report, String> {
    let world = &mut World::new(seed, 3 + (seed % 3) as usize);
    world.scheduler.lock().trace.is_on = false;
    world.invariants.atomicity.exempt = HOSTILE_PREFIXES.to_vec();
    for pd in &mut world.pds {
        pd.gc_life = GC_LIFE;
    }
    run::start(world)?;
    let admin = Gate::new(world, ADMIN, None).connect(DEFAULT_KEYSPACE);
    let admin = finish(world, "connecting", async { Ok(admin.await) })?;
    finish(world, "the setup", set_up(admin.clone()))?;

    let shared = Shared::default();
    let (writer, reader) = (enrol(world, WRITER, "blog"), enrol(world, READER, "reader"));
    victim::start(world, &writer, &reader, &shared);
    let attacker = enrol(world, HOSTILE, "shop");
    hostile::start(world, &attacker, &admin, &shared);
    start_faults(world, FAULTS);
    unless_violated(world, |world| world.run_for(FAULTS))?;
    world.heal();

    check_progress(world, &admin, &shared)?;
    let report = shared.lock().report.clone();
    Ok(Report {
        events: world.events,
        ..report
    })
}

fn grants() -> Vec<Grant> {
    let grant = |principal: &str, role: Role, keyspace, prefix: &'static str| Grant {
        principal: principal.into(),
        role: role.into(),
        keyspace,
        prefix: prefix.into(),
    };
    let mut grants = vec![
        grant("shop", Role::Write, Some(0), "q"),
        grant("shop", Role::Write, Some(1), ""),
        grant("shop", Role::Barrier, None, ""),
    ];
    for (principal, role) in [("blog", Role::Write), ("reader", Role::Read)] {
        grants.push(grant(principal, role, Some(0), "a"));
        grants.push(grant(principal, role, Some(0), "p"));
        grants.push(grant(principal, role, Some(2), ""));
    }
    grants
}

/// Makes the servers treat a client's machine as a tenant.
fn enrol(world: &mut World, client: usize, name: &str) -> Gate {
    let policy = Policy {
        grants: grants(),
        ..Policy::default()
    };
    let tenant = Tenant {
        name: name.into(),
        rights: Table::new(&policy, []).granted(name).clone(),
    };
    for store in &mut world.stores {
        store
            .tenants
            .insert(Machine::Client(client), tenant.clone());
    }
    Gate::new(world, client, Some(tenant))
}

async fn set_up(client: Client) -> Result<(), String> {
    let admin = client.admin();
    for name in KEYSPACES {
        let request = |header| {
            MakeKeyspaceRequest {
                header,
                name: name.into(),
            }
            .into()
        };
        // A slow response makes the SDK repeat the request, which is then refused. The grants check the result.
        let _ = admin
            .ask::<MakeKeyspaceResponse>("create a keyspace", request)
            .await;
    }
    for grant in grants() {
        let change = Change {
            action: Some(Action::Grant(grant)),
            ..Change::default()
        };
        let request = |header| {
            ChangeAccessRequest {
                header,
                change: Some(change.clone()),
            }
            .into()
        };
        let granted = admin.ask::<ChangeAccessResponse>("grant", request).await;
        granted.map_err(|error| error.to_string())?;
    }
    let split = |header| {
        SplitRegionsRequest {
            header,
            split_keys: vec![codec::encode(SECRET_BOUNDARY)],
            ..Default::default()
        }
        .into()
    };
    while !admin
        .ask("split", split)
        .await
        .is_ok_and(|done: SplitRegionsResponse| done.finished_percentage == 100)
    {}
    Ok(())
}

fn check_progress(world: &mut World, admin: &Client, shared: &Shared) -> Result<(), String> {
    let before = shared.lock().report.clone();
    let has_worked = |_: &World| {
        let report = &shared.lock().report;
        report.commits >= before.commits + 20 && report.snapshots >= before.snapshots + 20
    };
    if !unless_violated(world, |world| world.run_until(PROGRESS, has_worked))? {
        return Err("the victim makes no progress in a quiet cluster".into());
    }

    let client = admin.clone();
    let now = async move { client.timestamp().await.map_err(|error| error.to_string()) };
    let healed_ts = finish(world, "a timestamp", now)?.version();
    let has_collected = |world: &World| {
        let mut members = world.pds.iter().filter_map(|pd| pd.process.as_ref());
        members.any(|process| process.member.cluster().safe_point() > Ts(healed_ts))
    };
    if !unless_violated(world, |world| world.run_until(PROGRESS, has_collected))? {
        return Err("GC does not advance in a quiet cluster".into());
    }
    finish(world, "the backup", back_up(admin.clone()))
}

async fn back_up(client: Client) -> Result<(), String> {
    let keyspaces = KEYSPACES.into_iter().chain([DEFAULT_KEYSPACE]);
    let backup = BackupSpec {
        selection: Some(Selection {
            keyspaces: keyspaces.map(String::from).collect(),
            v1: false,
        }),
        ..BackupSpec::default()
    };
    let spec = JobSpec {
        destination: "memory".into(),
        local: true,
        kind: Some(Kind::Backup(backup)),
    };
    let worker = Worker {
        client: client.clone(),
        repository: Repository::new(Arc::new(Memory::default())),
        rate_limit: Arc::new(RateLimit::new(0)),
        streams: Arc::default(),
        limits: JobLimits::default(),
    };
    let failed = |error: &dyn std::fmt::Display| format!("the admin's backup fails: {error}");
    let claim = Claim::submit(client, spec)
        .await
        .map_err(|error| failed(&error))?;
    let input = Input::Repository(TaskDispatcher::local(worker, 2));
    let job = job::run(&claim, &input)
        .await
        .map_err(|error| failed(&error))?;
    if job.state() != JobState::Succeeded {
        return Err(failed(&job.error));
    }
    Ok(())
}

fn concat(prefix: &[u8], suffix: &[u8]) -> Bytes {
    [prefix, suffix].concat().into()
}
