//! Restores a backup under running fronts, although operators must stop them first.
//!
//! The restored log reuses positions and revisions that the fronts have served. Each of them must stop with
//! [`Fatal::RolledBack`], and must not answer a write or a linearizable read before that.

use super::clients::App;
use super::clients::keys::{list, put};
use super::cluster::{Cluster, TASK_TIME};
use super::ending::stored_rows;
use super::fronts::process::Status;
use super::fronts::{Settings, connect};
use crate::run::catching_panics;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::JobLimits;
use yadkv_backup::job::{self, Claim, Input};
use yadkv_backup::repository::Repository;
use yadkv_backup::storage::memory::Memory;
use yadkv_backup::task::{RateLimit, TaskDispatcher, Worker};
use yadkv_client::DEFAULT_KEYSPACE;
use yadkv_etcd_core::{Fatal, offline};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, Job, JobSpec, JobState, RestoreSpec, Selection};

const SETTINGS: Settings = Settings {
    fronts: 3,
    cache_bytes: 1 << 20,
    cleaned_rows_max: 1000,
};
/// The puts between the backup and the restore.
const LOST_PUTS: usize = 5;
/// The time for a job, most of which a restore spends waiting for its fence.
const JOB_TIME: Duration = Duration::from_secs(300);
/// In bytes per second.
const RATE: u64 = 1 << 30;

/// All fronts run during the restore. One that is restarted afterwards serves the backup's state, but only once the log
/// is advanced. A second restore of the same backup does not lead to the revisions that the first has served.
pub fn restore_under_fronts(seed: u64) -> Result<(), String> {
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        let backup = back_up_and_write(cluster)?;
        backup.restore(cluster)?;
        expect_stops(cluster, &[0, 1, 2])?;

        cluster.app.fronts.fatal.lock().clear();
        cluster.app.fronts.boot(0);
        expect_stops(cluster, &[0])?;

        let first = advance_and_write(cluster)?;
        cluster.app.fronts.crash(0);
        backup.restore(cluster)?;
        let second = advance_and_write(cluster)?;
        if first < backup.revision + 1_000_000 || second < first + 1000 {
            return Err(format!(
                "two restores lead to the revisions {first} and {second}"
            ));
        }
        Ok(())
    })
}

/// Returns the revision of a write, after checking that a front has the backup's key.
fn advance_and_write(cluster: &mut Cluster) -> Result<i64, String> {
    cluster.finish("advancing", |mut app| async move {
        let client = connect(&app.process).await;
        let advanced = offline::advance(&app.process, client, DEFAULT_KEYSPACE, [9; 32]).await;
        advanced.map_err(|error| error.to_string())?;
        app.fronts.boot(0);
        let listed = format!("{:?}", app.demand(0, list(0, false)).await?);
        if !listed.contains("kept") {
            return Err(format!("a restored log serves {listed}"));
        }
        Ok(app.demand(0, put("k", "new", 0)).await?.revision)
    })
}

/// The restored head is the last one that the paused fronts have applied, so only its origin shows what they have missed.
pub fn restore_to_paused_fronts(seed: u64) -> Result<(), String> {
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        let leader = cluster.leader().ok_or("no front leads")?;
        let follower = (leader + 1) % SETTINGS.fronts;
        let rival = (leader + 2) % SETTINGS.fronts;
        cluster.app.fronts.crash(rival);
        // The leader stops between a commit and the start of its next transaction.
        let rows = cluster.app.log.lock().next;
        cluster.run_until(TASK_TIME, |cluster| cluster.app.log.lock().next > rows)?;
        let paused = [leader, follower].map(|number| cluster.app.fronts.process(number));
        let paused = Vec::from_iter(paused.into_iter().flatten());
        paused[0].set(Status::Paused);
        cluster.run_for(Duration::from_millis(1900))?;
        paused[1].set(Status::Paused);
        let backup = back_up(cluster, 0)?;
        cluster.app.fronts.boot(rival);
        cluster.finish("a write that the backup lacks", |mut app| async move {
            app.demand(rival, put("k", "lost", 0)).await
        })?;
        cluster.app.fronts.crash(rival);
        backup.restore(cluster)?;

        let restored = cluster.finish("reading the log", row_keys)?;
        for process in paused {
            process.set(Status::Running);
        }
        let have_stopped = |cluster: &Cluster| cluster.app.fronts.fatal.lock().len() == 2;
        let have_stopped = cluster.run_until(TASK_TIME, have_stopped)?;
        if !have_stopped || cluster.finish("reading the log", row_keys)? != restored {
            return Err("a paused front continues a restored log".into());
        }
        Ok(())
    })
}

async fn row_keys(app: App) -> Result<Vec<Bytes>, String> {
    let rows = stored_rows(&connect(&app.process).await).await;
    let rows = rows.map_err(|error| error.to_string())?;
    Ok(rows.into_iter().map(|pair| pair.key).collect())
}

/// One front is paused until the restored log has grown past the position and the revision that it remembers.
pub fn restore_behind_paused_front(seed: u64) -> Result<(), String> {
    const PAUSED: usize = 2;
    catching_panics(|| {
        let cluster = &mut Cluster::start(seed, SETTINGS)?;
        let backup = back_up_and_write(cluster)?;
        let paused = cluster.app.fronts.process(PAUSED);
        let paused = paused.ok_or("a front has gone")?;
        paused.set(Status::Paused);
        let remembered_rows = cluster.app.log.lock().next;
        cluster.app.fronts.crash(0);
        cluster.app.fronts.crash(1);
        backup.restore(cluster)?;

        advance_and_write(cluster)?;
        cluster.finish("writing after the restore", |mut app| async move {
            for number in 0..remembered_rows {
                app.demand(0, put(number.to_string(), "new", 0)).await?;
            }
            Ok(())
        })?;
        paused.set(Status::Running);
        expect_stops(cluster, &[PAUSED])
    })
}

struct Backup {
    repository: Repository,
    id: u64,
    revision: i64,
}

/// Takes a backup, and then lets every front serve writes that it lacks.
fn back_up_and_write(cluster: &mut Cluster) -> Result<Backup, String> {
    let written = cluster.finish("a write", |mut app| async move {
        app.demand(0, put("k", "kept", 0)).await
    })?;
    let backup = back_up(cluster, written.revision)?;
    cluster.finish("writing after the backup", |mut app| async move {
        for _ in 0..LOST_PUTS {
            for number in 0..SETTINGS.fronts {
                app.demand(number, put("k", "lost", 0)).await?;
            }
        }
        Ok(())
    })?;
    Ok(backup)
}

fn back_up(cluster: &mut Cluster, revision: i64) -> Result<Backup, String> {
    let repository = Repository::new(Arc::new(Memory::default()));
    let kind = Kind::Backup(BackupSpec {
        selection: Some(Selection {
            keyspaces: vec![DEFAULT_KEYSPACE.into()],
            v1: false,
        }),
        ..BackupSpec::default()
    });
    let job = finish_job(cluster, &repository, kind)?;
    Ok(Backup {
        repository,
        id: job.backup_id,
        revision,
    })
}

impl Backup {
    fn restore(&self, cluster: &mut Cluster) -> Result<(), String> {
        cluster.expect_rollback();
        let kind = Kind::Restore(RestoreSpec {
            backup_id: self.id,
            replace: true,
            ..RestoreSpec::default()
        });
        finish_job(cluster, &self.repository, kind)?;
        Ok(())
    }
}

fn finish_job(cluster: &mut Cluster, repository: &Repository, kind: Kind) -> Result<Job, String> {
    let task = cluster.spawn(|app| run_job(app, repository.clone(), kind));
    let job = cluster.wait("a job", JOB_TIME, task)?;
    let job = job.map_err(|error| format!("a job cannot be run: {error}"))?;
    if job.state() != JobState::Succeeded {
        return Err(format!("a job fails: {}", job.error));
    }
    Ok(job)
}

async fn run_job(app: App, repository: Repository, kind: Kind) -> yadkv_backup::Result<Job> {
    let client = connect(&app.process).await;
    let spec = JobSpec {
        destination: "memory".into(),
        local: false,
        kind: Some(kind),
    };
    let job = client.admin().submit_job(spec, "").await?;
    let claim = Claim::take(client.clone(), job, 0).await?;
    let worker = Worker {
        client,
        repository,
        rate_limit: Arc::new(RateLimit::new(RATE)),
        streams: Arc::default(),
        limits: JobLimits::default(),
    };
    job::run(&claim, &Input::Repository(TaskDispatcher::local(worker, 2))).await
}

/// Keeps calling some fronts until all of them have stopped.
fn expect_stops(cluster: &mut Cluster, numbers: &[usize]) -> Result<(), String> {
    for &number in numbers {
        for request in [list(0, false), put("k", "late", 0)] {
            // The task ends with the front.
            drop(cluster.spawn(|app| async move {
                while let Some(server) = app.fronts.server(number) {
                    if let Some(answer) = app.call(&server, request.clone()).await {
                        let violation = format!("front {number} serves a restored log: {answer:?}");
                        return app.scheduler.lock().violated(violation);
                    }
                }
            }));
        }
    }
    let have_stopped = |cluster: &Cluster| {
        let fatal = cluster.app.fronts.fatal.lock();
        numbers.iter().all(|number| fatal.contains_key(number))
    };
    cluster.run_until(TASK_TIME, have_stopped)?;
    let fatal = cluster.app.fronts.fatal.lock();
    for number in numbers {
        let reason = fatal.get(number);
        if reason != Some(&Fatal::RolledBack) {
            return Err(format!("front {number} misses a restore: {reason:?}"));
        }
    }
    Ok(())
}
