//! Restores with random options, and compares the result or the refusal with the model.

use super::Report;
use super::cluster::{self, failed, now, run_job};
use super::destination::{Destination, Listed};
use super::model::{Keys, Life, slack};
use crate::random::Random;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_client::Client;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobState, RestoreSpec, Selection};
use yadkv_proto::job::first_ts;
use yadkv_proto::key::KeyRange;

/// The keyspace that restores under another name go to.
const COPY: &str = "copy";

pub(super) struct Situation<'a> {
    pub(super) client: &'a Client,
    pub(super) destination: &'a Arc<Destination>,
    pub(super) lives: &'a mut BTreeMap<u32, Life>,
    /// The keyspace that a migration fences.
    pub(super) fenced: Option<u32>,
    /// The timestamp of the last change of the key.
    pub(super) key_ts: u64,
    pub(super) log: &'a mut Vec<String>,
    pub(super) report: &'a mut Report,
}

/// One restore, and what it could have chosen from.
struct Attempt {
    spec: RestoreSpec,
    job: Job,
    /// The times that were listed both before and after it.
    listed: BTreeMap<u32, Vec<Listed>>,
    /// True if it has had only the newest private key.
    has_one_key: bool,
    began_ts: u64,
}

/// A keyspace that a job has chosen.
struct Chosen {
    id: u32,
    name: String,
    ts: u64,
    backup_id: u64,
}

pub(super) async fn check(mut situation: Situation<'_>, random: &mut Random) -> Result<(), String> {
    let client = situation.client;
    let destination = situation.destination;
    let mut listed = destination.listed();
    let began_ts = now(client).await?;
    let spec = draw_options(&situation, &listed, began_ts, random);
    let has_one_key = random.chance(300);
    let input = destination.input(client, if has_one_key { destination.key() } else { 0 });
    let job = run_job(client, Kind::Restore(spec.clone()), input).await?;
    situation.log.push(format!(
        "{began_ts}: {}: {:?} {:?}",
        describe(&spec),
        job.notes,
        job.error
    ));
    let remaining = destination.backups();
    for times in listed.values_mut() {
        times.retain(|one| remaining.iter().any(|backup| backup.id == one.backup_id));
    }
    let attempt = Attempt {
        spec,
        job,
        listed,
        has_one_key,
        began_ts,
    };
    if !attempt.job.fenced.is_empty()
        && !attempt.spec.replace
        && attempt.job.error.contains("is corrupt")
    {
        // Without `replace`, a restore destroys nothing, so it does not read the files in advance.
        attempt.cancel(&mut situation).await?;
    } else if !attempt.job.fenced.is_empty() {
        return Err(format!(
            "the restore fails after deleting keys: {}",
            attempt.job.error
        ));
    } else if attempt.job.state() == JobState::Succeeded {
        attempt.check_times(situation.lives)?;
        if !attempt.spec.dry_run {
            attempt.check_keys(&mut situation).await?;
        }
        let times = Vec::from_iter(attempt.chosen().into_iter().map(|one| one.ts));
        situation.report.restores += 1;
        situation.report.mixed_times += u32::from(times.iter().any(|ts| *ts != times[0]));
    } else {
        attempt.check_refusal(&situation)?;
        situation.report.refusals += 1;
    }
    check_cluster(&situation).await
}

fn describe(spec: &RestoreSpec) -> String {
    let flags = [
        ("replace", spec.replace),
        ("or earlier", spec.or_earlier),
        ("dry run", spec.dry_run),
    ];
    let flags = Vec::from_iter(
        flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(name, _)| *name),
    );
    let names = spec
        .selection
        .as_ref()
        .map(|selection| &selection.keyspaces);
    format!(
        "restore of {names:?} at {} into {:?}, {:?}, {flags:?}",
        spec.at_ts, spec.into, spec.range
    )
}

fn draw_options(
    situation: &Situation<'_>,
    listed: &BTreeMap<u32, Vec<Listed>>,
    now: u64,
    random: &mut Random,
) -> RestoreSpec {
    let mut spec = RestoreSpec {
        replace: random.chance(900),
        or_earlier: random.chance(500),
        ..RestoreSpec::default()
    };
    if random.chance(600) {
        let names = Vec::from_iter(situation.lives.values().map(|life| &life.name[..]));
        spec.selection = Some(Selection {
            keyspaces: vec![random.pick(&names).to_owned()],
            v1: false,
        });
        spec.into = random.pick(&[COPY, COPY, ""]).to_owned();
        spec.range = random.chance(150).then(|| KeyRange::new("k1", "").into());
    } else {
        // Most of these would take away what the other steps have built up.
        spec.dry_run = random.chance(600);
    }
    let windows = Vec::from_iter(listed.values().flatten().copied());
    spec.at_ts = match random.below(10) {
        0..3 if !windows.is_empty() => {
            let window = random.pick(&windows);
            window.from + random.below(window.to - window.from + 1)
        }
        3 => now - random.below(first_ts(60_000)),
        4 => now + first_ts(3_600_000),
        _ => 0,
    };
    spec
}

/// Checks that the cluster has the model's keyspaces and keys, which a refusal or a dry run must not change.
async fn check_cluster(situation: &Situation<'_>) -> Result<(), String> {
    let mut found = cluster::keyspaces(situation.client).await?;
    for (id, life) in situation
        .lives
        .iter()
        .filter(|(_, life)| life.deleted_ts.is_none())
    {
        found.remove(&life.name);
        if situation.fenced != Some(*id)
            && cluster::read(situation.client, &life.name).await? != life.keys()
        {
            return Err(format!(
                "keyspace {id} has changed although it was not restored"
            ));
        }
    }
    match found.keys().next() {
        Some(name) => Err(format!(
            "keyspace {name} was created although it was not restored"
        )),
        None => Ok(()),
    }
}

impl Attempt {
    fn at(&self) -> u64 {
        if self.spec.at_ts == 0 {
            u64::MAX
        } else {
            self.spec.at_ts
        }
    }

    fn name(&self) -> Option<&String> {
        self.spec.selection.as_ref()?.keyspaces.first()
    }

    fn chosen(&self) -> Vec<Chosen> {
        let mut chosen = Vec::new();
        for point in &self.job.points {
            let names = point.selection.clone().unwrap_or_default().keyspaces;
            chosen.extend(
                point
                    .keyspace_ids
                    .iter()
                    .zip(names)
                    .map(|(id, name)| Chosen {
                        id: *id,
                        name,
                        ts: point.ts,
                        backup_id: point.backup_id,
                    }),
            );
        }
        chosen
    }

    /// Returns the newest time of a keyspace up to the requested one that an intact backup has listed.
    fn available(&self, id: u32) -> Option<u64> {
        let usable = self
            .listed
            .get(&id)?
            .iter()
            .filter(|one| one.is_intact && one.from <= self.at());
        usable.map(|one| one.to.min(self.at())).max()
    }

    fn check_times(&self, lives: &BTreeMap<u32, Life>) -> Result<(), String> {
        let chosen = self.chosen();
        for Chosen { id, name, ts, .. } in &chosen {
            let life = &lives[id];
            if life.name != *name || life.created_ts > self.at() {
                return Err(format!("keyspace {id} did not have the name {name} then"));
            }
            let has_taken_over = |(other, life): (&u32, &Life)| {
                other > id && life.name == *name && self.available(*other).is_some()
            };
            if lives.iter().any(has_taken_over) {
                return Err(format!(
                    "a later keyspace than {id} had the name {name} then"
                ));
            }
            if *ts > self.at()
                || (!self.spec.or_earlier && self.spec.at_ts != 0 && *ts != self.at())
            {
                return Err(format!(
                    "keyspace {id} has the time {ts} instead of the requested one"
                ));
            }
            if let Some(later) = self.available(*id).filter(|available| available > ts) {
                return Err(format!(
                    "keyspace {id} has the time {ts}, but the later time {later} was available"
                ));
            }
        }
        let expected = |(id, life): &(&u32, &Life)| match self.name() {
            Some(_) => false,
            None => {
                life.deleted_ts
                    .is_none_or(|ts| ts > self.at().saturating_add(slack()))
                    && self.available(**id).is_some()
            }
        };
        match lives
            .iter()
            .filter(expected)
            .find(|(id, _)| chosen.iter().all(|one| one.id != **id))
        {
            Some((id, _)) => Err(format!(
                "keyspace {id} is left out although it was available"
            )),
            None => Ok(()),
        }
    }

    /// Compares the restored keyspaces with the model, and enters them into it.
    async fn check_keys(&self, situation: &mut Situation<'_>) -> Result<(), String> {
        let ids = cluster::keyspaces(situation.client).await?;
        let ended_ts = now(situation.client).await?;
        let range = KeyRange::from(self.spec.range.clone().unwrap_or_default());
        for Chosen { id, name, ts, .. } in self.chosen() {
            let name = if self.spec.into.is_empty() {
                &name
            } else {
                &self.spec.into
            };
            let found = cluster::read(situation.client, name).await?;
            let target = situation.lives.entry(ids[name]);
            let old = target
                .or_insert_with(|| Life::new(name, self.began_ts))
                .keys();
            let combine = |old: &BTreeMap<Bytes, Bytes>, restored: &BTreeMap<Bytes, Bytes>| {
                let kept = old.iter().filter(|(key, _)| !range.contains(key));
                let loaded = restored.iter().filter(|(key, _)| range.contains(key));
                BTreeMap::from_iter(
                    kept.chain(loaded)
                        .map(|(key, value)| (key.clone(), value.clone())),
                )
            };
            let expected = Vec::from_iter(situation.lives[&id].states_at(ts).into_iter().map(
                |state| Keys {
                    raw: combine(&old.raw, &state.raw),
                    txn: combine(&old.txn, &state.txn),
                },
            ));
            if !expected.contains(&found) {
                let expected = Vec::from_iter(expected.iter().map(Keys::summary));
                return Err(format!(
                    "keyspace {id} at {ts} differs from the model: {} instead of {expected:?}",
                    found.summary()
                ));
            }
            let target = situation.lives.entry(ids[name]);
            target.and_modify(|life| life.change(self.began_ts, ended_ts, found));
        }
        Ok(())
    }

    /// Lifts the fence of a failed restore, and enters the empty keyspaces that it has created into the model.
    async fn cancel(&self, situation: &mut Situation<'_>) -> Result<(), String> {
        let admin = situation.client.admin();
        admin.cancel_job(self.job.id).await.map_err(failed)?;
        admin
            .wait_for_job(self.job.id, |_| ())
            .await
            .map_err(failed)?;
        for (name, id) in cluster::keyspaces(situation.client).await? {
            let life = situation.lives.entry(id);
            life.or_insert_with(|| Life::new(&name, self.began_ts));
        }
        self.check_refusal(situation)
    }

    fn check_refusal(&self, situation: &Situation<'_>) -> Result<(), String> {
        let error = &self.job.error;
        let has = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        // The keyspaces that the request can mean, as far as they had been created by its time.
        let meant = situation.lives.iter().filter(|(_, life)| {
            self.name().is_none_or(|name| life.name == *name) && life.created_ts <= self.at()
        });
        let mut meant = Vec::from_iter(meant);
        if self.name().is_some() {
            meant.drain(..meant.len().saturating_sub(1));
        } else {
            meant.retain(|(_, life)| life.deleted_ts.is_none_or(|ts| ts + slack() > self.at()));
        }
        let is_covered = |id: u32| match self.spec.at_ts {
            0 => self.available(id).is_some(),
            at_ts => self.available(id) == Some(at_ts),
        };
        let lacks_a_time = meant.is_empty() || !meant.iter().all(|(id, _)| is_covered(**id));
        let is_justified = if has(&["is not empty"]) {
            !self.spec.replace
        } else if has(&["was fenced during backup"]) {
            let backups = situation.destination.backups();
            !self.spec.or_earlier && backups.iter().any(|backup| backup.omitted.is_some())
        } else if has(&["has fenced"]) {
            situation.fenced.is_some()
        } else if has(&["is missing", "is corrupt"]) {
            situation.destination.has_damage()
        } else if has(&["not one of its recipients"]) {
            let backups = situation.destination.backups();
            let is_old = |one: &Chosen| {
                let backup = backups.iter().find(|backup| backup.id == one.backup_id);
                backup.is_none_or(|backup| backup.ts < situation.key_ts + slack())
            };
            self.has_one_key
                && (self.chosen().iter().any(is_old)
                    || self
                        .job
                        .points
                        .iter()
                        .any(|point| point.keyspace_ids.is_empty()))
        } else if has(&["no longer has backup"]) {
            self.chosen().iter().any(|one| {
                self.listed
                    .values()
                    .flatten()
                    .all(|listed| listed.backup_id != one.backup_id)
            })
        } else if self.name().is_none()
            && self.spec.at_ts != 0
            && has(&["the oldest restorable time"])
        {
            let backups = situation.destination.backups();
            backups
                .iter()
                .all(|backup| !backup.is_whole() || backup.ts > self.at())
        } else {
            let reasons = [
                "no backup",
                "no complete backup",
                "no keyspace",
                "no data",
                "in a gap",
                "has not reached",
            ];
            has(&reasons) && lacks_a_time
        };
        if is_justified {
            return Ok(());
        }
        Err(format!("the restore is refused without a reason: {error}"))
    }
}
