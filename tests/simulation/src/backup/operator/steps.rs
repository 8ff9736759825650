//! The operator's steps, each of which changes the cluster or the destination, and the model with them.

use super::cluster::{self, failed, now, run_job};
use super::destination::Destination;
use super::model::Life;
use super::restore::{self, Situation};
use super::retention::Retention;
use super::{ENTRY_BYTES, Report};
use crate::backup::actor::LIMITS;
use crate::random::Random;
use bytes::Bytes;
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::{Input, Source};
use yadkv_backup::repository::catalog::removed;
use yadkv_client::{Client, DEFAULT_KEYSPACE};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{
    BackupSpec, Job, JobState, LoadSpec, PruneSpec, Schedule, Selection, Space, UndeleteSpec,
};
use yadkv_proto::limits::ENTRY_OVERHEAD_BYTES;

/// The names that keyspaces take in turn.
const NAMES: [&str; 2] = ["shop", "blog"];
const SCHEDULES: [&str; 2] = ["often", "archive"];
const KEYS: [&str; 3] = ["k0", "k1", "k2"];
const HOUR_MS: u64 = 3_600_000;

pub(super) struct Operator {
    client: Client,
    destination: Arc<Destination>,
    random: Random,
    lives: BTreeMap<u32, Life>,
    /// The retention time of each schedule.
    schedules: BTreeMap<String, u64>,
    /// The keyspace that a migration fences, and the job.
    migration: Option<(u32, u64)>,
    /// The sizes of the largest raw and transactional values that the cluster accepts.
    largest: [usize; 2],
    /// The timestamp of the last change of the key.
    key_ts: u64,
    pub(super) log: Vec<String>,
    pub(super) report: Report,
}

async fn put(
    client: &Client,
    txn: bool,
    key: &'static str,
    value: Option<Bytes>,
) -> Result<(), String> {
    if !txn {
        return match value {
            Some(value) => client.raw().put(key, value).await.map_err(failed),
            None => client.raw().delete(key).await.map_err(failed),
        };
    }
    let transaction = client.transactions().begin().await.map_err(failed)?;
    match value {
        Some(value) => transaction.put(key, value).map_err(failed)?,
        None => transaction.delete(key).map_err(failed)?,
    }
    transaction.commit().await.map(drop).map_err(failed)
}

/// Finds the size limit of values by trying.
async fn largest_value(client: &Client, txn: bool) -> Result<usize, String> {
    let mut accepted = ENTRY_BYTES / 2;
    let mut refused = ENTRY_BYTES + ENTRY_OVERHEAD_BYTES;
    while accepted + 1 < refused {
        let size = accepted.midpoint(refused);
        match put(client, txn, KEYS[0], Some(vec![0; size].into())).await {
            Ok(()) => accepted = size,
            Err(error) if error.contains("too large") => refused = size,
            Err(error) => return Err(error),
        }
    }
    put(client, txn, KEYS[0], None).await?;
    // The numbers in a transaction's entry can take a few more bytes later.
    Ok(if txn { accepted - 8 } else { accepted })
}

impl Operator {
    pub(super) async fn new(client: Client, random: Random) -> Result<Self, String> {
        let largest = [
            largest_value(&client, false).await?,
            largest_value(&client, true).await?,
        ];
        let destination = Destination::new(client.runtime().clone());
        let coordinator = cluster::coordinate(client.clone(), destination.clone());
        client.runtime().spawn(coordinator.boxed());
        // The raw stamps begin with the first closing rounds.
        client.runtime().sleep(Duration::from_secs(4)).await;
        Ok(Self {
            client,
            destination,
            random,
            lives: [(0, Life::new(DEFAULT_KEYSPACE, 0))].into(),
            schedules: BTreeMap::new(),
            migration: None,
            largest,
            key_ts: 0,
            log: Vec::new(),
            report: Report::default(),
        })
    }

    pub(super) async fn step_and_check(&mut self) -> Result<(), String> {
        let mut retention = Retention::new(&self.destination, &self.schedules);
        if self.random.chance(100) {
            self.log.push("an outage begins".into());
            self.destination
                .begin_outage(self.random.millis(1000, 6000));
        }
        match self.random.below(100) {
            0..22 => self.write().await?,
            22..37 => self.create_or_delete().await?,
            37..47 => self.fence_or_lift().await?,
            47..69 => self.back_up().await?,
            69..79 => self.change_schedule(&mut retention).await?,
            79..89 => self.prune(&mut retention).await?,
            89..92 => self.undelete().await?,
            92..98 => {
                let flips = self.random.chance(600);
                let name = self.destination.damage_object(&mut self.random, flips);
                let fate = if flips { "corrupt" } else { "lost" };
                self.log.push(format!("{name:?} is {fate}"));
                // A schedule that has just read the object back cannot know of the damage.
                retention.has_new_damage = true;
            }
            _ => {
                self.log.push("the key changes".into());
                self.destination.change_key();
                self.key_ts = now(&self.client).await?;
            }
        }
        if self.random.chance(300) {
            self.client
                .runtime()
                .sleep(self.random.millis(1000, 8000))
                .await;
        }
        let situation = Situation {
            client: &self.client,
            destination: &self.destination,
            lives: &mut self.lives,
            fenced: self.migration.map(|(id, _)| id),
            key_ts: self.key_ts,
            log: &mut self.log,
            report: &mut self.report,
        };
        restore::check(situation, &mut self.random).await?;
        let now = now(&self.client).await?;
        self.report.removals += retention.check(&self.destination, &self.lives, now)?;
        Ok(())
    }

    fn id_of(&self, name: &str) -> Option<u32> {
        let is_it = |(_, life): &(&u32, &Life)| life.name == name && life.deleted_ts.is_none();
        self.lives.iter().find(is_it).map(|(id, _)| *id)
    }

    fn is_fenced(&self, id: u32) -> bool {
        self.migration.is_some_and(|(fenced, _)| fenced == id)
    }

    /// Returns a keyspace that clients can use.
    fn open_keyspace(&mut self) -> u32 {
        let names = NAMES.into_iter().chain([DEFAULT_KEYSPACE]);
        let mut ids = Vec::from_iter(names.filter_map(|name| self.id_of(name)));
        ids.retain(|id| !self.is_fenced(*id));
        self.random.pick(&ids)
    }

    async fn write(&mut self) -> Result<(), String> {
        let id = self.open_keyspace();
        let txn = self.random.chance(500);
        let key = self.random.pick(&KEYS);
        let mut value = self.log.len().to_string().into_bytes();
        if self.random.chance(250) {
            value.resize(self.largest[usize::from(txn)], b'.');
        }
        let value = self.random.chance(850).then(|| Bytes::from(value));
        let before = now(&self.client).await?;
        let size = value.as_ref().map(Bytes::len);
        self.log.push(format!(
            "{before}: keyspace {id} gets {size:?} bytes at {key}, transactional: {txn}"
        ));
        let own = cluster::connect(&self.client, &self.lives[&id].name).await?;
        put(&own, txn, key, value.clone()).await?;
        let mut keys = self.lives[&id].keys();
        let map = if txn { &mut keys.txn } else { &mut keys.raw };
        match value {
            Some(value) => map.insert(key.into(), value),
            None => map.remove(key.as_bytes()),
        };
        let after = now(&self.client).await?;
        self.lives
            .entry(id)
            .and_modify(|life| life.change(before, after, keys));
        Ok(())
    }

    async fn create_or_delete(&mut self) -> Result<(), String> {
        let name = self.random.pick(&NAMES);
        let before = now(&self.client).await?;
        match self.id_of(name) {
            Some(id) if self.is_fenced(id) => {}
            Some(id) => {
                self.log.push(format!("{before}: keyspace {id} is deleted"));
                cluster::delete_keyspace(&self.client, name, id).await?;
                self.lives
                    .entry(id)
                    .and_modify(|life| life.deleted_ts = Some(before));
            }
            None => {
                let id = cluster::create_keyspace(&self.client, name).await?;
                self.log
                    .push(format!("{before}: keyspace {id} is created as {name}"));
                self.lives.insert(id, Life::new(name, before));
            }
        }
        Ok(())
    }

    /// Begins a migration of DEFAULT's transactional keys into another keyspace, or cancels the one that is paused.
    async fn fence_or_lift(&mut self) -> Result<(), String> {
        let before = now(&self.client).await?;
        let admin = self.client.admin();
        if let Some((id, job_id)) = self.migration.take() {
            self.log
                .push(format!("{before}: the fence of keyspace {id} is lifted"));
            admin.cancel_job(job_id).await.map_err(failed)?;
            admin.wait_for_job(job_id, |_| ()).await.map_err(failed)?;
            let mut keys = self.lives[&id].keys();
            let after = now(&self.client).await?;
            keys.txn.clear();
            self.lives
                .entry(id)
                .and_modify(|life| life.change(before, after, keys));
            return Ok(());
        }
        let name = self.random.pick(&NAMES);
        let Some(id) = self.id_of(name) else {
            return Ok(());
        };
        self.log
            .push(format!("{before}: a migration fences keyspace {id}"));
        let source = Source {
            client: self.client.clone(),
            with_ttl: false,
            is_final: false,
        };
        let spec = LoadSpec {
            space: Some(Space {
                keyspace: Some(id),
                txn: true,
            }),
            replace: true,
        };
        let job = run_job(
            &self.client,
            Kind::Migrate(spec),
            Input::Cluster(source, LIMITS),
        )
        .await?;
        if self.lives[&0].keys().txn.is_empty() && job.error.contains("would only delete") {
            return Ok(());
        }
        if job.state() != JobState::Paused {
            return Err(format!(
                "the migration fails after deleting keys: {}",
                job.error
            ));
        }
        self.migration = Some((id, job.id));
        Ok(())
    }

    async fn run(&self, kind: Kind) -> Result<Job, String> {
        run_job(&self.client, kind, self.destination.input(&self.client, 0)).await
    }

    async fn back_up(&mut self) -> Result<(), String> {
        let only = self.random.chance(200).then(|| self.open_keyspace());
        let spec = BackupSpec {
            selection: only.map(|id| Selection {
                keyspaces: vec![self.lives[&id].name.clone()],
                v1: false,
            }),
            incremental: self.random.chance(600),
            keep_history_ms: self.random.pick(&[0, HOUR_MS]),
            ..BackupSpec::default()
        };
        let job = self.run(Kind::Backup(spec)).await?;
        self.log.push(format!(
            "{}: backup {} of {only:?}: {:?}",
            job.ts, job.id, job.notes
        ));
        if (job.state() == JobState::Succeeded) != (job.omitted == 0) {
            let state = job.state();
            return Err(format!(
                "a backup that omits {} key spaces ends as {state:?}: {}",
                job.omitted, job.error
            ));
        }
        let listed = self.destination.listed();
        for (id, life) in &mut self.lives {
            let is_fenced = self.migration.is_some_and(|(fenced, _)| fenced == *id);
            let is_due = life.deleted_ts.is_none() && only.is_none_or(|only| only == *id);
            let times = listed.get(id).into_iter().flatten();
            let is_listed = times
                .into_iter()
                .any(|one| one.backup_id == job.id && one.to == job.ts);
            if is_listed != (is_due && !is_fenced) || (is_due && is_fenced && job.omitted == 0) {
                return Err(format!("backup {} is wrong about keyspace {id}", job.id));
            }
            if is_listed {
                life.settle(job.ts);
            }
        }
        Ok(())
    }

    async fn change_schedule(&mut self, retention: &mut Retention) -> Result<(), String> {
        let name = self.random.pick(&SCHEDULES);
        let admin = self.client.admin();
        if self.schedules.contains_key(name) && self.random.chance(400) {
            self.log.push(format!("schedule {name} is removed"));
            self.schedules.remove(name);
            retention.schedules.remove(name);
            return admin.remove_backup_schedule(name).await.map_err(failed);
        }
        let keep_ms = self.random.pick(&[15_000, 3650 * 24 * HOUR_MS, 0]);
        let continuous = name == SCHEDULES[0] && self.random.chance(700);
        let schedule = Schedule {
            name: name.into(),
            destination: "memory".into(),
            backup: Some(BackupSpec {
                keep_ms,
                continuous,
                incremental: !continuous && self.random.chance(500),
                full_every_ms: 40_000,
                keep_history_ms: HOUR_MS,
                selection: None,
            }),
            every_ms: if continuous { 60_000 } else { 12_000 },
            ..Schedule::default()
        };
        self.log.push(format!("{schedule:?}"));
        admin.set_backup_schedule(schedule).await.map_err(failed)?;
        let keep_ms = if keep_ms == 0 { u64::MAX } else { keep_ms };
        self.schedules.insert(name.into(), keep_ms);
        let shortest = retention.own_pruning.entry(name.into()).or_insert(keep_ms);
        *shortest = keep_ms.min(*shortest);
        Ok(())
    }

    async fn prune(&mut self, retention: &mut Retention) -> Result<(), String> {
        let spec = PruneSpec {
            keep_ms: self.random.pick(&[0, 10_000, 40_000]),
            grace_ms: self.random.pick(&[0, HOUR_MS]),
            ..PruneSpec::default()
        };
        retention.manual_keep_ms = Some(spec.keep_ms);
        let job = self.run(Kind::Prune(spec)).await?;
        self.log.push(format!("{spec:?}: {:?}", job.notes));
        let is_excused = job.error.contains("holds no backup repository")
            || (job.error.contains("is damaged") && self.destination.has_damage());
        if job.state() == JobState::Succeeded || is_excused {
            return Ok(());
        }
        Err(format!("pruning fails: {}", job.error))
    }

    async fn undelete(&mut self) -> Result<(), String> {
        let Some(backup_id) = removed(&self.destination.catalog())
            .last()
            .map(|backup| backup.id)
        else {
            return Ok(());
        };
        let job = self.run(Kind::Undelete(UndeleteSpec { backup_id })).await?;
        self.log
            .push(format!("backup {backup_id} is undeleted: {:?}", job.error));
        let is_back = self
            .destination
            .backups()
            .iter()
            .any(|backup| backup.id == backup_id);
        // A schedule may have deleted the files first.
        let is_excused = self.destination.has_damage() || !self.schedules.is_empty();
        if is_back != (job.state() == JobState::Succeeded) || (!is_back && !is_excused) {
            return Err(format!(
                "backup {backup_id} is not undeleted: {}",
                job.error
            ));
        }
        Ok(())
    }
}
