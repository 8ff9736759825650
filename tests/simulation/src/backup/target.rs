//! The second cluster, into which a backup is restored over existing keys while clients read them.

use super::actor::{Actor, Shared};
use super::model::{self, EXPIRING_KEY, KEYS, STEP_KEY, State};
use super::source::{Taken, TakenBackup, backup_spec};
use super::stragglers::DELAY_MAX;
use crate::machine::EPOCH_MS;
use crate::run::{finish, start_faults, unless_violated};
use crate::world::World;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::select;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::Barrier;
use yadkv_client::bulk::ExportOptions;
use yadkv_client::{Pair, ScanOptions, Timestamp, TransactionError};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{JobState, RestoreSpec};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

const FAULTS: Duration = Duration::from_secs(15);
/// The values that clients write before and after the restore.
const OLD: Bytes = Bytes::from_static(b"old");
const NEW: Bytes = Bytes::from_static(b"new");
/// The time after its expiry by which a key must be gone. It exceeds the stores' clock skew.
const EXPIRY_SLACK_MS: u64 = 8000;

/// The timestamps of the last reads that found the old transactional value.
type OldReads = Arc<Mutex<VecDeque<Timestamp>>>;

pub(super) fn restore(
    world: &mut World,
    shared: &Arc<Shared>,
    taken: &Taken,
) -> Result<(), String> {
    let actors: Vec<Actor> = (0..3)
        .map(|number| Actor::connect(world, number, shared))
        .collect::<Result<_, _>>()?;
    let actor = actors[0].clone();
    for (number, actor) in actors.iter().enumerate().skip(1) {
        world.spawn(number, actor.clone().coordinate());
    }
    finish(world, "the setup", set_up(actor.clone()))?;
    // Pruning wants to remove the oldest backup, so only its pin protects it.
    let backup = taken
        .backups
        .iter()
        .min_by_key(|backup| backup.ts)
        .ok_or("there is no backup")?;
    world.spawn(0, prune_once_fenced(actor.clone()));
    let outcome = Arc::new(Mutex::new(None));
    let work = restore_and_check(actor.clone(), backup.clone(), taken.clone());
    let result = outcome.clone();
    world.spawn(0, async move {
        let checked = work.await;
        *result.lock() = Some(checked);
    });
    start_faults(world, FAULTS);
    unless_violated(world, |world| world.run_for(FAULTS))?;
    world.heal();
    unless_violated(world, |world| {
        world.run_until(Duration::from_secs(200), |_| outcome.lock().is_some())
    })?;
    // Coordinators go on crashing, and the read that precedes a replacement has no checkpoint. At the low rate,
    // it can take longer than any of them lives.
    *shared.rate.lock() *= 4;
    unless_violated(world, |world| {
        world.run_until(Duration::from_secs(200), |_| outcome.lock().is_some())
    })?;
    outcome
        .lock()
        .take()
        .unwrap_or(Err("the restore does not finish in a quiet cluster".into()))?;
    let left_ms =
        (taken.expires_ms + EXPIRY_SLACK_MS).saturating_sub(EPOCH_MS + world.now() / 1_000_000);
    unless_violated(world, |world| {
        world.run_for(Duration::from_millis(left_ms.max(EXPIRY_SLACK_MS)))
    })?;
    finish(world, "the last check", check_afterwards(actor))
}

/// Writes the old keys, and keeps their snapshots readable.
async fn set_up(actor: Actor) -> Result<(), String> {
    let client = &actor.client;
    let raw = client.raw();
    let transactions = client.transactions();
    actor
        .retry(|| raw.batch_put((0..KEYS).map(|number| (model::key(number), OLD))))
        .await;
    actor
        .retry(|| transactions.retry(|transaction| async move { transaction.put(STEP_KEY, OLD) }))
        .await;
    let barrier = Barrier {
        client,
        name: "readers".into(),
    };
    let now = actor.retry(|| client.timestamp()).await;
    actor
        .retry(|| barrier.set(Ts(now.version()), Duration::from_secs(3600)))
        .await;
    Ok(())
}

async fn prune_once_fenced(actor: Actor) {
    let admin = actor.client.admin();
    while actor
        .retry(|| admin.jobs())
        .await
        .iter()
        .all(|job| job.phase == 0)
    {
        actor.sleep_up_to(500).await;
    }
    actor.prune(Duration::ZERO).await;
}

async fn restore_and_check(actor: Actor, backup: TakenBackup, taken: Taken) -> Result<(), String> {
    let old_reads = OldReads::default();
    let readers = futures::future::join(read_raw(&actor), read_snapshots(&actor, &old_reads));
    select(pin!(run_restore(&actor, backup.id)), pin!(readers)).await;
    check_transactional(&actor, &backup, &taken).await?;
    check_raw(&actor, &backup, &taken).await?;
    let old_reads = old_reads.lock().clone();
    for ts in old_reads {
        let snapshot = actor.client.transactions().snapshot(ts);
        let read = || async {
            match snapshot.get(STEP_KEY).await {
                Err(TransactionError::TooOld { .. }) => Ok(Some(OLD)),
                read => read,
            }
        };
        if actor.retry(read).await != Some(OLD) {
            return Err(format!(
                "a snapshot has changed: the one at {}",
                ts.version()
            ));
        }
    }
    let raw = actor.client.raw();
    actor
        .retry(|| raw.batch_put(rewritten().map(|key| (key, NEW))))
        .await;
    actor.client.runtime().sleep(DELAY_MAX).await;
    Ok(())
}

/// Returns the keys that are written after the restore. They are far from [`EXPIRING_KEY`], whose region
/// must advance its clock without a write.
fn rewritten() -> impl Iterator<Item = Bytes> {
    (0..KEYS).map(model::key).filter(|key| key[0] < b'm')
}

/// Repeats the restore until it succeeds. Only the faults may make it fail.
async fn run_restore(actor: &Actor, backup_id: u64) {
    let spec = RestoreSpec {
        backup_id,
        replace: true,
        ..RestoreSpec::default()
    };
    loop {
        let job = actor.run_job(Kind::Restore(spec.clone())).await;
        let is_fault = [
            "object store has failed",
            "timed out",
            "outcome is unknown",
            "clock is",
        ]
        .iter()
        .any(|sign| job.error.contains(sign));
        match job.state() {
            JobState::Succeeded => return,
            _ if is_fault => {}
            _ => return actor.violated(format!("the restore fails: {}", job.error)),
        }
    }
}

/// Every key exists both before and after the restore, so a client must never miss one.
async fn read_raw(actor: &Actor) {
    for number in 0.. {
        if actor.client.raw().get(model::key(number)).await == Ok(None) {
            actor.violated(format!(
                "key {:?} is missing during the restore",
                model::key(number)
            ));
        }
        actor.sleep_up_to(50).await;
    }
}

async fn read_snapshots(actor: &Actor, old_reads: &OldReads) {
    loop {
        let ts = actor.retry(|| actor.client.timestamp()).await;
        match actor.client.transactions().snapshot(ts).get(STEP_KEY).await {
            Ok(Some(value)) if value == OLD => {
                let mut old_reads = old_reads.lock();
                old_reads.push_front(ts);
                old_reads.truncate(4);
            }
            Ok(None) => {
                actor.violated("the transactional key is missing during the restore".into())
            }
            _ => {}
        }
        actor.sleep_up_to(10).await;
    }
}

async fn check_transactional(
    actor: &Actor,
    backup: &TakenBackup,
    taken: &Taken,
) -> Result<(), String> {
    let scan = || async {
        let snapshot = actor
            .client
            .transactions()
            .snapshot(actor.client.timestamp().await?);
        let pairs = snapshot.scan("", "", ScanOptions::default());
        pairs
            .map_ok(|Pair { key, value }| (key, value))
            .try_collect::<State>()
            .await
    };
    let state = actor.retry(scan).await;
    let step = state
        .get(STEP_KEY.as_bytes())
        .and_then(|value| model::parse(value))
        .unwrap_or(0);
    if state != model::txn_state(step) {
        return Err(format!(
            "the transactional keys are not those of step {step}: {state:?}"
        ));
    }
    match taken
        .commits
        .iter()
        .find(|(number, ts)| (*ts <= backup.ts) != (*number <= step))
    {
        Some((number, ts)) => Err(format!(
            "the backup at {} has step {step}, but step {number} committed at {ts}",
            backup.ts
        )),
        None => Ok(()),
    }
}

async fn check_raw(actor: &Actor, backup: &TakenBackup, taken: &Taken) -> Result<(), String> {
    let client = &actor.client;
    let raw = actor.client.raw();
    let scan = || {
        raw.scan("", EXPIRING_KEY, ScanOptions::default())
            .map_ok(|Pair { key, value }| (key, value))
            .try_collect::<State>()
    };
    let state = actor.retry(scan).await;
    if state != backup.raw {
        return Err(format!(
            "the raw keys are {state:?}, but were {:?} at the backup's timestamp",
            backup.raw
        ));
    }
    let space = client.space(client.own_space(false));
    let export = || async {
        space
            .export(KeyRange::new(EXPIRING_KEY, ""), ExportOptions::default())
            .next_page()
            .await
    };
    let found = actor
        .retry(export)
        .await
        .and_then(|mut page| page.rows.pop())
        .map(|row| row.expires_ms);
    let may_be_gone =
        actor.retry(|| client.timestamp()).await.physical_ms + EXPIRY_SLACK_MS > taken.expires_ms;
    match found {
        None if may_be_gone => Ok(()),
        found if found == Some(taken.expires_ms) => Ok(()),
        found => Err(format!(
            "the expiry was {}, but is {found:?} after the restore",
            taken.expires_ms
        )),
    }
}

/// Checks the cluster after the delayed requests have arrived and the TTL has run out.
async fn check_afterwards(actor: Actor) -> Result<(), String> {
    let raw = actor.client.raw();
    if actor.retry(|| raw.get(EXPIRING_KEY)).await.is_some() {
        return Err("the restored key has not expired".into());
    }
    for key in rewritten() {
        let value = actor.retry(|| raw.get(key.clone())).await;
        if value != Some(NEW) {
            return Err(format!(
                "the restore overwrites a later write of {key:?} with {value:?}"
            ));
        }
    }
    loop {
        let job = actor.run_job(backup_spec()).await;
        if job.error.contains("holds the backups of cluster") {
            return Ok(());
        } else if !job.error.contains("object store has failed") {
            return Err(format!(
                "a backup uses the repository of another cluster: {:?}",
                job.error
            ));
        }
    }
}
