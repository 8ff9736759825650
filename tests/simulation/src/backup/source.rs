//! The first cluster, which is backed up by concurrent jobs while clients write.

use super::actor::{Actor, Shared};
use super::model::{self, EXPIRING_KEY, KEYS, STEP_KEY, State};
use crate::check::changes::SharedModel;
use crate::run::{finish, start_faults, unless_violated};
use crate::world::World;
use futures::FutureExt;
use futures::executor::block_on;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::repository::Repository;
use yadkv_backup::verify::Verifier;
use yadkv_client::bulk::ExportOptions;
use yadkv_client::{DEFAULT_KEYSPACE, TransactionResult};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, JobState, Selection, VerifySpec};
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::DataKind;

const FAULTS: Duration = Duration::from_secs(20);
/// The TTL outlasts the backups and usually the restore.
const TTL: Duration = Duration::from_secs(200);
/// The number of backups after which the run goes on to the restore.
const BACKUPS_MIN: usize = 2;

/// A backup whose job has succeeded.
#[derive(Clone, Debug)]
pub(super) struct TakenBackup {
    pub(super) id: u64,
    pub(super) ts: u64,
    /// The last raw step before the job.
    raw_step: u64,
    /// The model's raw keys at the timestamp, except [`EXPIRING_KEY`].
    pub(super) raw: State,
}

/// The observations of the first cluster's clients.
#[derive(Clone, Default)]
pub(super) struct Taken {
    pub(super) backups: Vec<TakenBackup>,
    /// The last raw step that is known to be done.
    raw_step: u64,
    /// The steps and commit timestamps of the acknowledged transactions.
    pub(super) commits: Vec<(u64, u64)>,
    /// The expiry of [`EXPIRING_KEY`].
    pub(super) expires_ms: u64,
}

type Observed = Arc<Mutex<Taken>>;

pub(super) fn default_keyspace() -> Selection {
    Selection {
        keyspaces: vec![DEFAULT_KEYSPACE.into()],
        v1: false,
    }
}

pub(super) fn backup_spec() -> Kind {
    Kind::Backup(BackupSpec {
        selection: Some(default_keyspace()),
        ..BackupSpec::default()
    })
}

pub(super) fn back_up(
    world: &mut World,
    shared: &Arc<Shared>,
    model: &SharedModel,
) -> Result<Taken, String> {
    let actors: Vec<Actor> = (0..3)
        .map(|number| Actor::connect(world, number, shared))
        .collect::<Result<_, _>>()?;
    let observed = Observed::new(Mutex::new(finish(
        world,
        "the setup",
        set_up(actors[0].clone()),
    )?));
    world.spawn(0, write_raw(actors[0].clone(), observed.clone()));
    world.spawn(0, write_transactions(actors[0].clone(), observed.clone()));
    world.spawn(0, actors[0].clone().prune(Duration::from_secs(3600)));
    for (number, actor) in actors.iter().enumerate().skip(1) {
        world.spawn(number, actor.clone().coordinate());
        world.spawn(number, take_backups(actor.clone(), observed.clone()));
    }
    start_faults(world, FAULTS);
    unless_violated(world, |world| world.run_for(FAULTS))?;
    world.heal();
    let has_enough = |_: &World| observed.lock().backups.len() >= BACKUPS_MIN;
    if !unless_violated(world, |world| {
        world.run_until(Duration::from_secs(300), has_enough)
    })? {
        return Err("backups do not succeed in a quiet cluster".into());
    }
    let mut taken = observed.lock().clone();
    block_on(check_repository(
        &Repository::new(shared.objects.clone()),
        &taken,
    ))?;
    for backup in &mut taken.backups {
        backup.raw = raw_keys(model, backup)?;
    }
    Ok(taken)
}

async fn set_up(actor: Actor) -> Result<Taken, String> {
    let client = &actor.client;
    let raw = actor.client.raw();
    actor
        .retry(|| raw.batch_put(model::raw_state(KEYS - 1)))
        .await;
    actor
        .retry(|| raw.put_with_ttl(EXPIRING_KEY, "", TTL))
        .await;
    actor.retry(|| commit_step(&actor)).await;
    let space = client.space(client.own_space(false));
    let page = space
        .export(KeyRange::new(EXPIRING_KEY, ""), ExportOptions::default())
        .next_page()
        .await;
    let row = page
        .map_err(|error| error.to_string())?
        .and_then(|mut page| page.rows.pop());
    Ok(Taken {
        raw_step: KEYS - 1,
        expires_ms: row.ok_or("the expiring key is missing")?.expires_ms,
        ..Taken::default()
    })
}

/// Takes one step at a time. A compare-and-swap makes a late copy of an earlier step harmless.
async fn write_raw(actor: Actor, observed: Observed) {
    let raw = actor.client.raw();
    for step in KEYS.. {
        let swap = || {
            raw.compare_and_swap(
                model::key(step),
                Some(model::number(step - KEYS)),
                model::number(step),
            )
        };
        actor.retry(swap).await;
        observed.lock().raw_step = step;
        actor.sleep_up_to(30).await;
    }
}

pub(super) async fn write_transactions(actor: Actor, observed: Observed) {
    loop {
        let commit = actor.retry(|| commit_step(&actor)).await;
        observed.lock().commits.push(commit);
        actor.sleep_up_to(200).await;
    }
}

/// Returns the step and its commit timestamp.
async fn commit_step(actor: &Actor) -> TransactionResult<(u64, u64)> {
    let transaction = actor.client.transactions().begin().await?;
    let step = transaction
        .get(STEP_KEY)
        .await?
        .and_then(|value| model::parse(&value))
        .unwrap_or(0)
        + 1;
    for (key, value) in model::transaction(step) {
        match value {
            Some(value) => transaction.put(key, value)?,
            None => transaction.delete(key)?,
        }
    }
    Ok((step, transaction.commit().await?.version()))
}

async fn take_backups(actor: Actor, observed: Observed) {
    loop {
        let raw_step = observed.lock().raw_step;
        let job = actor.run_job(backup_spec()).await;
        if job.state() == JobState::Succeeded {
            observed.lock().backups.push(TakenBackup {
                id: job.backup_id,
                ts: job.ts,
                raw_step,
                raw: State::new(),
            });
        } else if [
            "too old",
            "GC has passed the job",
            "is missing",
            "is corrupt",
        ]
        .iter()
        .any(|sign| job.error.contains(sign))
        {
            actor.violated(format!(
                "a backup fails for a reason other than a fault: {}",
                job.error
            ));
        }
    }
}

/// Returns the raw keys at a backup's timestamp, which must follow every write from before its job.
fn raw_keys(model: &SharedModel, backup: &TakenBackup) -> Result<State, String> {
    let keys = model
        .lock()
        .state_at(DataKind::RawV2Data, backup.ts)
        .into_iter();
    let mut state = State::from_iter(keys.map(|(key, (value, _))| (key, value)));
    state.remove(EXPIRING_KEY.as_bytes());
    let is_included = |(key, value): (_, bytes::Bytes)| {
        state.get(&key).and_then(|found| model::parse(found)) >= model::parse(&value)
    };
    if model::raw_state(backup.raw_step)
        .into_iter()
        .all(is_included)
    {
        Ok(state)
    } else {
        Err(format!(
            "backup {} lacks a write from before its job",
            backup.id
        ))
    }
}

/// Checks that every successful backup is listed and intact.
async fn check_repository(repository: &Repository, taken: &Taken) -> Result<(), String> {
    let failed = |error: yadkv_backup::Error| format!("the repository is not intact: {error}");
    let catalog = repository.catalog().await.map_err(failed)?;
    for TakenBackup { id, .. } in &taken.backups {
        if !catalog
            .backups
            .iter()
            .any(|backup| backup.id == *id && backup.complete)
        {
            return Err(format!("the successful backup {id} is not in the catalog"));
        }
    }
    let verifier = Verifier {
        repository,
        check_piece: &|piece| async move { repository.check_piece(&piece).await.map(drop) }.boxed(),
        concurrency: 1,
        observe: &|_| (),
    };
    verifier
        .run(VerifySpec::default())
        .await
        .and_then(|report| report.result())
        .map_err(failed)
}
