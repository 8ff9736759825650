//! Runs all workloads of `yadkv verify` inside a test, and compares backups with their model.
//!
//! The workloads use keyspace DEFAULT. They run on a thread of their own, because most faults block the test's.
#![allow(clippy::print_stdout)]

use crate::backup::{self, TIMEOUT};
use crate::random::Random;
use crate::regions::{connect, split_at};
use crate::{Cluster, eventually, eventually_ok};
use futures::future::{AbortHandle, Abortable, Aborted};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use yadkv_client::Timestamp;
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_verify::bank::Failure;
use yadkv_verify::run::{Plan, Run};
use yadkv_verify::tally::Verdict;
use yadkv_verify::{PARTITIONS, prefix};

/// The keyspace into which each backup is restored.
const RESTORED: &str = "restored";

/// Running workloads. Dropping this aborts them.
pub struct Verifier {
    run: Arc<Run>,
    seed: u64,
    random: Random,
    working: Option<JoinHandle<Result<(), Aborted>>>,
    abort: AbortHandle,
    backup: Option<JoinHandle<()>>,
}

impl Verifier {
    /// Gives each partition a transactional region, and starts the workloads.
    pub async fn start(cluster: &Cluster, seed: u64) -> Self {
        let client = connect(cluster).await;
        for partition in 1..PARTITIONS {
            split_at(&client.admin(), &partition.to_string()).await;
        }
        let plan = Plan {
            seed,
            isolation: None,
        };
        let run = Run::open(client, Arc::new(GrpcRuntime::new(Tls::off())), plan).await;
        let run = Arc::new(run.expect("the keys are created"));
        let runtime = tokio::runtime::Handle::current();
        let worker = run.clone();
        let (abort, registration) = AbortHandle::new_pair();
        let work = move || runtime.block_on(Abortable::new(worker.work(), registration));
        Self {
            run,
            seed,
            random: Random::new(seed),
            working: Some(thread::spawn(work)),
            abort,
            backup: None,
        }
    }

    /// Requests a split at a random one of the workloads' raw keys, and at one of their transactional keys.
    pub fn split_somewhere(&mut self, cluster: &Cluster) {
        for (mode, flags) in [("raw", ""), ("txn", " --txn")] {
            let prefix = prefix(self.random.below(2) as usize, self.run.id());
            let listed = cluster.command(&format!("{mode} scan --keys-only --prefix {prefix}"));
            let listed = listed.expect("the cluster is healthy");
            let keys = Vec::from_iter(listed.lines());
            // PD refuses the split if the region is busy, and a later round tries another key.
            if !keys.is_empty() {
                let key = self.random.pick(&keys);
                let split = cluster.command(&format!("ctl region split {key}{flags}"));
                println!("split at {mode} key {key}: {:?}", split.map(drop));
            }
        }
    }

    pub fn assert_no_violation(&self) {
        for (workload, tally) in self.run.tallies() {
            if let Some(violation) = tally.violation {
                panic!("seed {}: {}: {violation}", self.seed, workload.name());
            }
        }
    }

    /// Waits until every workload has had another successful call.
    pub fn wait_for_progress(&self) {
        for (workload, before) in self.run.tallies() {
            let what = format!("the workload {} makes progress", workload.name());
            eventually_ok(&what, TIMEOUT, || {
                self.assert_no_violation();
                let tally = &self.run.tallies()[&workload];
                let has_advanced = tally.succeeded > before.succeeded;
                has_advanced
                    .then_some(())
                    .ok_or_else(|| format!("{tally:?}"))
            });
        }
    }

    /// Takes a backup in the background. If faults make it fail, it is taken again.
    pub fn begin_backup(&mut self, cluster: &Cluster) {
        self.run.keep_history(true);
        let pd = cluster.pd();
        let command = format!(
            "backup create --local --to {} --keyspace DEFAULT",
            folder(cluster)
        );
        self.backup = Some(thread::spawn(move || {
            eventually_ok("a backup succeeds", 3 * TIMEOUT, || {
                backup::try_run(&pd, &command)
            });
        }));
    }

    /// Waits for that backup, restores it, and asserts that its transactional keys equal the model at its timestamp.
    pub async fn check_backup(&mut self, cluster: &Cluster) {
        let taking = self.backup.take().expect("a backup has begun");
        taking.join().expect("the backup succeeds");
        let from = format!("--local --from {}", folder(cluster));
        let listed = backup::json(cluster, &format!("backup list {from}"));
        let newest = listed.last().expect("the backup is listed");
        let taken = Timestamp::from_version(newest["ts"].as_u64().expect("it has a timestamp"));
        let id = &newest["id"];
        let restore =
            format!("restore {from} --backup {id} --keyspace DEFAULT --into {RESTORED} --replace");
        backup::run(cluster, &restore);

        let copy = backup::connect(cluster, Some(RESTORED)).await;
        match self.run.check_copy(&copy, taken).await {
            Ok(Some(keys)) => println!(
                "backup: {keys} restored keys equal the model at {}",
                taken.version()
            ),
            Ok(None) => {
                println!("SKIPPED: GC has removed the outcome of a commit that the backup may have")
            }
            Err(Failure::Violation(violation)) => panic!("seed {}: backup: {violation}", self.seed),
            Err(Failure::Transaction(error)) => panic!("the restored keys cannot be read: {error}"),
        }
        self.run.keep_history(false);
        std::fs::remove_dir_all(folder(cluster)).expect("our own directory");
    }

    /// Stops the workloads, and asserts that all have kept their guarantees.
    pub fn stop(mut self) {
        self.run.stop();
        let working = self.working.take().expect("only this takes the thread");
        eventually("the workloads end", 3 * TIMEOUT, || {
            working.is_finished().then_some(())
        });
        let ended = working.join().expect("no workload panics");
        ended.expect("only a drop aborts the workloads");
        self.assert_no_violation();
        for (workload, tally) in self.run.tallies() {
            println!("{}: {tally:?}", workload.name());
            assert_eq!(tally.verdict(), Verdict::Kept, "{}", workload.name());
        }
    }
}

impl Drop for Verifier {
    fn drop(&mut self) {
        self.abort.abort();
        // The thread must end before the runtime does. If it has panicked, it has printed why.
        if let Some(working) = self.working.take() {
            let _ = working.join();
        }
    }
}

fn folder(cluster: &Cluster) -> String {
    backup::path(cluster.folder.path(), "backups")
}
