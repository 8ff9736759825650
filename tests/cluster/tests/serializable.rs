//! Serializable transactions on real processes: which concurrent changes fail a commit, and the command line.

use futures::TryStreamExt;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use yadkv_client::{
    Api, Client, Isolation, Options, Pair, ScanOptions, Transaction, TransactionClient,
    TransactionError,
};
use yadkv_test_kit::shared_cluster::OwnKeyspace;
use yadkv_test_kit::{Cluster, assert_has, binary, outcome, txn_split_key};

async fn connect(cluster: &Cluster, api: Api) -> TransactionClient {
    let options = Options {
        api,
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options);
    client.await.unwrap().transactions()
}

/// The stored keys are the even ones below this number, which a scan needs several pages for.
const KEYS_END: usize = 600;

fn key(number: usize) -> String {
    format!("k{number:03}")
}

#[derive(Clone, Copy, Debug)]
enum Read {
    Get(usize),
    BatchGet(usize),
    /// The keys from 100 up to 500.
    Scan,
    /// The first three of them.
    First,
    /// The last three of them.
    Last,
    /// A scan without bounds.
    All,
    /// A get whose key is locked after the other transaction has committed.
    GetAndLockLate(usize),
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Put(usize),
    Delete(usize),
    /// One key is deleted and another is inserted, which keeps their number.
    Move {
        from: usize,
        to: usize,
    },
}

/// A read, a concurrent change, and whether the reader must then fail.
const CASES: [(Read, Change, bool); 22] = [
    (Read::Get(10), Change::Put(10), true),
    (Read::Get(10), Change::Delete(10), true),
    (Read::Get(11), Change::Put(11), true),
    (Read::Get(11), Change::Delete(11), false),
    (Read::Get(10), Change::Put(12), false),
    (Read::BatchGet(400), Change::Put(400), true),
    (Read::BatchGet(401), Change::Put(401), true),
    (Read::BatchGet(400), Change::Put(401), false),
    (Read::Scan, Change::Put(100), true),
    (Read::Scan, Change::Put(499), true),
    (Read::Scan, Change::Delete(300), true),
    (Read::Scan, Change::Move { from: 102, to: 451 }, true),
    (Read::Scan, Change::Put(99), false),
    (Read::Scan, Change::Put(500), false),
    (Read::First, Change::Put(103), true),
    (Read::First, Change::Put(105), false),
    (Read::Last, Change::Put(499), true),
    (Read::Last, Change::Put(493), false),
    (Read::All, Change::Put(999), true),
    (Read::All, Change::Delete(999), false),
    (Read::GetAndLockLate(10), Change::Put(10), true),
    (Read::GetAndLockLate(10), Change::Put(12), false),
];

async fn read(transaction: &Transaction, read: Read) {
    let mut options = ScanOptions::default();
    match read {
        Read::Get(number) | Read::GetAndLockLate(number) => {
            transaction.get(key(number)).await.unwrap();
            return;
        }
        Read::BatchGet(number) => {
            transaction.batch_get([key(0), key(number)]).await.unwrap();
            return;
        }
        Read::Scan | Read::All => {}
        Read::First => options.limit = Some(3),
        Read::Last => {
            options.limit = Some(3);
            options.reverse = true;
        }
    }
    let scan = match read {
        Read::All => transaction.scan("", "", options),
        _ => transaction.scan(key(100), key(500), options),
    };
    let pairs: Vec<Pair> = scan.try_collect().await.unwrap();
    assert!(pairs.len() >= 3);
}

async fn change(client: &TransactionClient, change: Change) {
    let transaction = client.begin().await.unwrap();
    match change {
        Change::Put(number) => transaction.put(key(number), "changed").unwrap(),
        Change::Delete(number) => transaction.delete(key(number)).unwrap(),
        Change::Move { from, to } => {
            transaction.delete(key(from)).unwrap();
            transaction.put(key(to), "moved").unwrap();
        }
    }
    transaction.commit().await.unwrap();
}

/// Restores the initial keys.
async fn reset(client: &TransactionClient) {
    let written = client.retry(|transaction| async move {
        for number in 0..1000 {
            if number % 2 == 0 && number < KEYS_END {
                transaction.put(key(number), "initial")?;
            } else {
                transaction.delete(key(number))?;
            }
        }
        transaction.delete("result")
    });
    written.await.unwrap();
    let timeout = Options::default().timeout;
    client.wait_for_background(timeout).await.unwrap();
}

async fn check_cases(client: TransactionClient) {
    let relaxed = client.with_isolation(Isolation::Snapshot);
    for (reads, concurrent, must_fail) in CASES {
        reset(&client).await;
        let writer = client.begin().await.unwrap();
        let reader = client.begin().await.unwrap();
        let unchecked = relaxed.begin().await.unwrap();
        // The transaction's own writes must not count as changes, also where a scan has returned them.
        writer.put(key(301), "own").unwrap();
        writer.delete(key(302)).unwrap();
        for transaction in [&writer, &reader, &unchecked] {
            read(transaction, reads).await;
        }
        change(&client, concurrent).await;
        writer.put("result", "written").unwrap();

        let case = format!("{reads:?} beside {concurrent:?}");
        let result = async {
            if let Read::GetAndLockLate(number) = reads {
                writer.lock_for_update([key(number)]).await?;
            }
            writer.commit().await
        };
        let result = result.await;
        if must_fail {
            let is_conflict = matches!(result, Err(TransactionError::Conflict { .. }));
            assert!(is_conflict, "{case}: {result:?}");
        } else {
            assert!(result.is_ok(), "{case}: {result:?}");
        }
        let stored = client.begin().await.unwrap().get("result").await.unwrap();
        assert_eq!(stored.is_none(), must_fail, "{case}");
        assert!(reader.commit().await.is_ok(), "{case}: it only reads");
        unchecked.put("unchecked", "written").unwrap();
        assert!(
            unchecked.commit().await.is_ok(),
            "{case}: snapshot isolation"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_fails_exactly_if_something_that_it_has_read_has_changed() {
    let cluster = Cluster::start(&[]);
    let boundary = txn_split_key(&key(400));
    cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    check_cases(connect(&cluster, Api::default()).await).await;
    check_cases(connect(&cluster, Api::V1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_exceed_one_response_are_validated() {
    const VALUES: usize = 18;
    let keyspace = OwnKeyspace::create("large-reads");
    let client = keyspace.connect().await.transactions();
    for number in 0..VALUES {
        let transaction = client.begin().await.unwrap();
        transaction.put(key(number), vec![7; 4 << 20]).unwrap();
        transaction.commit().await.unwrap();
    }
    let transaction = client.begin().await.unwrap();
    for number in 0..VALUES {
        assert!(transaction.get(key(number)).await.unwrap().is_some());
    }
    transaction.put("result", "written").unwrap();
    transaction.commit().await.unwrap();
}

/// Lets Ada read in a shell that Bob is on call, and then leave after he has left. Returns the shell's outcome.
fn both_leave(cluster: &Cluster, begin: &str) -> Result<String, String> {
    cluster.command("txn put on-call/ada yes").unwrap();
    cluster.command("txn put on-call/bob yes").unwrap();
    let mut command = Command::new(binary());
    command.args(["txn", "--pd", &cluster.pd(), "shell"]);
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped());
    command.stderr(Stdio::piped());
    let mut shell = command.spawn().unwrap();
    let mut input = shell.stdin.take().unwrap();
    writeln!(input, "{begin}\nget on-call/bob").unwrap();
    let mut line = String::new();
    let mut output = BufReader::new(shell.stdout.as_mut().unwrap());
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "yes\n");
    cluster.command("txn delete on-call/bob").unwrap();
    writeln!(input, "delete on-call/ada\ncommit").unwrap();
    drop(input);
    outcome(&shell.wait_with_output().unwrap())
}

#[test]
fn the_shell_allows_write_skew_only_on_request() {
    let cluster = Cluster::start(&[]);
    assert_has(
        &both_leave(&cluster, "begin snapshot").unwrap(),
        &["committed at"],
    );
    assert_eq!(cluster.command("txn scan").unwrap(), "");

    let error = both_leave(&cluster, "begin").unwrap_err();
    assert_has(&error, &["line 4", "conflicts", "on-call/bob"]);
    assert_eq!(cluster.command("txn scan").unwrap(), "on-call/ada\tyes\n");
    assert_eq!(cluster.ctl(&["locks"]).len(), 0);
}

#[test]
fn the_benchmark_takes_an_isolation_level_only_for_transactions() {
    let cluster = Cluster::start(&[]);
    let flags = "--isolation serializable --records 100 --clients 2 --seconds 1 --json";
    let error = cluster.command(&format!("bench {flags}")).unwrap_err();
    assert_has(&error, &["--isolation needs --target yadkv-txn"]);
    let line = format!("bench --target yadkv-txn --workload transfer {flags}");
    assert_has(&cluster.command(&line).unwrap(), &["yadkv-txn", "transfer"]);
}
