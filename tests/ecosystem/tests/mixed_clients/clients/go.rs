//! Drives the unmodified client-go through the process in `tests/ecosystem/clients/go/worker`.

use super::{Cancel, Cause, Client, Commit, Failure, Pairs, Result, Target};
use crate::mixed_clients::workload::{ClientKind, Locking, Plan, Protocol};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

pub(crate) struct GoClient {
    /// Dropping this sends SIGKILL.
    _worker: Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

/// Returns client-go's name for the protocol.
fn name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::TwoPhase => "2pc",
        Protocol::AsyncCommit => "async_commit",
        Protocol::OnePhase => "1pc",
    }
}

fn pairs(mut response: Value) -> Pairs {
    let pairs: Option<Pairs> = serde_json::from_value(response["pairs"].take()).unwrap();
    pairs.unwrap_or_default()
}

impl GoClient {
    async fn call(&mut self, mut request: Value, cancel: Cancel) -> Result<Value> {
        const EXITED: &str = "the client-go worker has exited; its standard error says why";
        if let Some(time) = cancel {
            request["cancel_us"] = json!(time.as_micros().max(1) as u64);
        }
        let line = format!("{request}\n");
        let sent = self.requests.write_all(line.as_bytes()).await;
        sent.expect(EXITED);
        let line = self.responses.next_line().await.unwrap().expect(EXITED);
        let response: Value = serde_json::from_str(&line).unwrap();
        let Some(message) = response["error"].as_str() else {
            return Ok(response);
        };
        let cause = if response["lock_wait_timeout"] == true {
            Cause::LockWaitTimeout
        } else if response["cancelled"] == true {
            Cause::Cancelled
        } else {
            Cause::Other
        };
        Err(Failure {
            cause,
            undetermined: response["undetermined"] == true,
            message: message.to_owned(),
        })
    }
}

impl Client for GoClient {
    const KIND: ClientKind = ClientKind::Go;

    async fn connect(target: &Target) -> Self {
        let mut worker = Command::new(&target.go_worker)
            .arg(target.endpoints.join(","))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self {
            requests: worker.stdin.take().unwrap(),
            responses: BufReader::new(worker.stdout.take().unwrap()).lines(),
            _worker: worker,
        }
    }

    async fn begin(&mut self, plan: &Plan) -> Result<u64> {
        let request = json!({
            "step": "begin",
            "pessimistic": plan.locking == Locking::Pessimistic,
            "protocol": name(plan.protocol),
        });
        let response = self.call(request, None).await?;
        Ok(response["timestamp"].as_u64().unwrap())
    }

    async fn get(&mut self, keys: &[String], cancel: Cancel) -> Result<Pairs> {
        let request = json!({ "step": "get", "keys": keys });
        self.call(request, cancel).await.map(pairs)
    }

    async fn scan(&mut self, range: Range<String>, reverse: bool) -> Result<Pairs> {
        let keys = [range.start, range.end];
        let request = json!({ "step": "scan", "keys": keys, "reverse": reverse });
        self.call(request, None).await.map(pairs)
    }

    async fn lock(&mut self, keys: &[String], plan: &Plan, cancel: Cancel) -> Result<Pairs> {
        let request = json!({
            "step": "lock",
            "keys": keys,
            "wait_ms": plan.lock_wait.as_millis() as u64,
            "fair": plan.fair_locking,
        });
        self.call(request, cancel).await.map(pairs)
    }

    async fn commit(
        &mut self,
        writes: BTreeMap<String, String>,
        _: &Plan,
        cancel: Cancel,
    ) -> Result<Commit> {
        let request = json!({ "step": "commit", "writes": writes });
        let response = self.call(request, cancel).await?;
        let was_used = |protocol: &Protocol| response["protocol"] == name(*protocol);
        Ok(Commit {
            commit_ts: response["timestamp"].as_u64().unwrap(),
            protocol: Protocol::ALL.into_iter().find(was_used),
        })
    }

    async fn rollback(&mut self) {
        let response = self.call(json!({ "step": "rollback" }), None).await;
        response.expect("client-go reports no error for the rollback of an open transaction");
    }
}
