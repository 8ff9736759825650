//! A fault test in which the unmodified client-go, the upstream Rust client and our SDK share the same keys.
//!
//! Sessions run bank transfers, list appends, batch gets and scans in every commit mode. They cancel calls, let lock waits time
//! out and kill their clients, while the nemesis splits, merges and moves regions, kills servers and lets regions hibernate. Every
//! call has a time limit. A watch mirrors the keys, and at the end the checker tests the history for atomicity and snapshot isolation.
//!
//! `SEED=n` repeats the random choices of a run, though not its timing.

mod checker;
mod clients;
mod coverage;
mod history;
mod lock_cleaner;
mod nemesis;
mod new_forms;
mod run;
mod session;
mod transaction;
mod watcher;
mod workload;

use crate::support::clients::build_go;
use clients::{Client, GoClient, PADDING_PREFIX, RustClient, SdkClient, Target};
use history::{History, Value, Values};
use nemesis::{Nemesis, QUIET_PREFIX};
use run::{CALL_LIMIT, Phase, Run, StopOnExit, block_on, within};
use session::run_session;
use std::path::Path;
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;
use workload::{Group, Plan};
use yadkv_test_kit::random::Random;
use yadkv_test_kit::{Cluster, regions, seed};

const SESSIONS: [fn(&Run, u64); 7] = [
    run_session::<GoClient>,
    run_session::<GoClient>,
    run_session::<GoClient>,
    run_session::<RustClient>,
    run_session::<RustClient>,
    run_session::<SdkClient>,
    run_session::<SdkClient>,
];
/// The extra time that a run may take until every event has occurred, which takes longer on a loaded machine.
const OVERTIME: Duration = Duration::from_secs(240);

#[test]
fn transactions_of_all_clients_stay_atomic_and_isolated_for_a_minute() {
    run_for(Duration::from_secs(60));
}

#[test]
#[ignore = "takes ten minutes; `make test-long` runs it"]
fn transactions_of_all_clients_stay_atomic_and_isolated_for_ten_minutes() {
    run_for(Duration::from_secs(600));
}

fn run_for(duration: Duration) {
    println!("SEED={}", seed());
    let go_worker = build_go("worker", Path::new(env!("CARGO_TARGET_TMPDIR")));
    let mut cluster = Cluster::start(&["region.rest_after=300ms", "schedule.interval=200ms"]);
    cluster.add_store();
    block_on(async {
        let admin = regions::connect(&cluster).await.admin();
        regions::split_at(&admin, PADDING_PREFIX).await;
        regions::split_at(&admin, QUIET_PREFIX).await;
    });
    let endpoints = cluster.endpoints.clone();
    let run = &Run::new(
        Target {
            endpoints,
            go_worker,
        },
        seed(),
    );

    let final_values = thread::scope(|scope| {
        let _stop = StopOnExit(run);
        // The final read may meet the locks of killed clients, so the cleaner outlives the sessions.
        let (_keep_cleaning, finished) = oneshot::channel::<()>();
        scope.spawn(move || {
            let _stop = StopOnExit(run);
            let cleaner = Box::pin(lock_cleaner::clean_up_locks(run));
            block_on(futures::future::select(cleaner, finished));
        });
        let start =
            |(number, session): (u64, fn(&Run, u64))| scope.spawn(move || session(run, number));
        let sessions: Vec<_> = (1..).zip(SESSIONS).map(start).collect();
        let watcher = scope.spawn(move || {
            let _stop = StopOnExit(run);
            watcher::mirror_groups(run);
        });
        block_on(inject_faults(run, &mut cluster, duration));
        run.enter(Phase::Stopped);
        for session in sessions {
            session.join().expect("a session panicked");
        }
        watcher.join().expect("the watcher panicked");
        block_on(read_final_values(run))
    });
    cluster.assert_no_crashes();

    let mut state = run.state();
    state.history.final_values = final_values;
    for (event, count) in &state.coverage.0 {
        println!("{count:>6} {event:?}");
    }
    assert_consistent(&state.history);
    assert_eq!(state.coverage.missing(), [], "these events never occurred");
}

async fn inject_faults(run: &Run, cluster: &mut Cluster, duration: Duration) {
    let mut nemesis = Nemesis::new(run, cluster).await;
    loop {
        let is_covered = run.state().coverage.missing().is_empty();
        let end = duration + if is_covered { Duration::ZERO } else { OVERTIME };
        if run.is_stopped() || run.began.elapsed() >= end {
            return;
        }
        nemesis.step().await;
    }
}

async fn read_final_values(run: &Run) -> Values {
    let mut client = SdkClient::connect(&run.target).await;
    let plan = Plan::draw(&mut Random::new(run.seed), Group(0));
    client.begin(&plan).await.unwrap();
    let mut values = Values::new();
    for group in (0..=Group::at(run.began.elapsed()).0).map(Group) {
        let scan = client.scan(group.range(), false);
        let pairs = within(CALL_LIMIT, "the final read", scan).await.unwrap();
        values.extend(
            pairs
                .into_iter()
                .map(|(key, text)| (key, Value::parse(&text))),
        );
    }
    values
}

fn assert_consistent(history: &History) {
    println!("{} transactions", history.transactions.len());
    let Err(violation) = checker::check(history) else {
        return;
    };
    for id in violation.involved {
        println!("transaction {id}: {:?}", history.transactions.get(&id));
    }
    let (anomaly, detail) = (violation.anomaly, violation.detail);
    panic!("{anomaly:?} with SEED={}: {detail}", seed());
}
