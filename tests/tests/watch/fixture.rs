//! The shared cluster, and programs that run until they are killed.

use bytes::Bytes;
use std::process::{Command, Stdio};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use yadkv_client::Client;
use yadkv_tests::Cluster;
use yadkv_tests::regions::{TIMEOUT, connect};
use yadkv_tests::shared_cluster::SharedCluster;

/// Each test uses its own key prefix.
pub(crate) async fn shared() -> (Arc<Cluster>, Client) {
    static CLUSTER: SharedCluster = SharedCluster::new(&[]);
    let cluster = CLUSTER.get();
    let client = connect(&cluster).await;
    (cluster, client)
}

pub(crate) async fn commit(client: &Client, key: impl Into<Bytes>, value: impl Into<Bytes>) {
    let transaction = client.transactions().begin().await.unwrap();
    transaction.put(key, value).unwrap();
    transaction.commit().await.unwrap();
}

pub(crate) async fn commit_delete(client: &Client, key: &'static str) {
    client
        .transactions()
        .retry(async |transaction| transaction.delete(key))
        .await
        .unwrap();
}

pub(crate) fn metric(cluster: &Cluster, name: &str) -> f64 {
    cluster.metric(&format!("yadkv_store_{name} ")).unwrap()
}

#[track_caller]
pub(crate) fn assert_contains(text: impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "expected {expected:?} in: {text}");
}

pub(crate) struct Program {
    name: String,
    pub(crate) child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    pub(crate) fn start(command: Command) -> Self {
        let name = command.get_program().display().to_string();
        let mut child = tokio::process::Command::from(command)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self {
            name,
            lines: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
        }
    }

    /// Returns the next line that satisfies a condition.
    pub(crate) async fn find(&mut self, condition: impl Fn(&str) -> bool) -> String {
        let (deadline, mut last) = (tokio::time::Instant::now() + TIMEOUT, None);
        while let Ok(Ok(Some(line))) =
            tokio::time::timeout_at(deadline, self.lines.next_line()).await
        {
            if condition(&line) {
                return line;
            }
            last = Some(line);
        }
        panic!(
            "{} does not print the expected line after {last:?}",
            self.name
        )
    }
}
