//! The `yadkv etcd` processes of one keyspace, which their clients see as one etcd cluster.
//!
//! Every [`Fronts`] has a new keyspace, so it starts as an empty etcd, and many can share one [`Cluster`]. Dropping it
//! kills its processes. If a test fails, the end of their logs is printed.

use crate::poll::{TIMEOUT, eventually, eventually_ok};
use crate::{Cluster, Process, free_addresses, http};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of lines of each log that a failure shows.
const LOG_LINES: usize = 20;

/// The fronts of one keyspace. Methods name a front by its index in `processes`.
#[derive(Debug)]
pub struct Fronts {
    pub processes: Vec<Process>,
    pub keyspace: String,
}

impl Fronts {
    /// Starts `count` fronts on a new keyspace, and waits until all of them serve.
    pub fn start(cluster: &Cluster, count: usize) -> Self {
        Self::start_with(cluster, count, &[])
    }

    /// Does the same with setting overrides.
    pub fn start_with(cluster: &Cluster, count: usize, settings: &[&str]) -> Self {
        static KEYSPACES: AtomicU64 = AtomicU64::new(0);
        let keyspace = format!("etcd-{}", KEYSPACES.fetch_add(1, Ordering::Relaxed));
        let mut fronts = Self::new(cluster, keyspace, count, settings);
        fronts.processes.iter_mut().for_each(Process::start);
        fronts.wait_until_healthy();
        fronts
    }

    /// Configures fronts on any keyspace, without starting them.
    pub fn new(cluster: &Cluster, keyspace: String, count: usize, settings: &[&str]) -> Self {
        let pd = cluster.pd();
        let mut processes = Vec::new();
        for (index, address) in free_addresses(count).iter().enumerate() {
            let args = [
                "etcd",
                "--pd",
                &pd,
                "--keyspace",
                &keyspace,
                "--addr",
                address,
            ];
            let args = args.map(String::from).into();
            let name = format!("{keyspace}-front-{index}");
            let mut process = Process::new(cluster.folder.path(), name, address, args);
            process.log_check = cluster.log_check.clone();
            for setting in settings {
                process.set(setting);
            }
            processes.push(process);
        }
        Self {
            processes,
            keyspace,
        }
    }

    /// Returns the URL of a front.
    pub fn url(&self, index: usize) -> String {
        format!("http://{}", self.processes[index].address())
    }

    /// Returns the URLs of all fronts, separated by commas.
    pub fn urls(&self) -> String {
        let urls = (0..self.processes.len()).map(|index| self.url(index));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Waits until every running front reports that it serves.
    pub fn wait_until_healthy(&self) {
        for index in self.running() {
            let front = &self.processes[index];
            eventually_ok(&format!("{} is healthy", front.name()), TIMEOUT, || {
                self.assert_no_crashes();
                match http::page(front.address(), "/health") {
                    Ok((200, _)) => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            });
        }
        self.assert_no_crashes();
    }

    /// Calls a method of a front's JSON gateway, such as `kv/range`.
    pub fn call(&self, index: usize, method: &str, request: &Value) -> Result<Value, String> {
        self.call_with("", index, method, request)
    }

    /// Does the same with the token of a login.
    pub fn call_as(
        &self,
        token: &str,
        index: usize,
        method: &str,
        request: &Value,
    ) -> Result<Value, String> {
        self.call_with(
            &format!("Authorization: {token}\r\n"),
            index,
            method,
            request,
        )
    }

    fn call_with(
        &self,
        headers: &str,
        index: usize,
        method: &str,
        request: &Value,
    ) -> Result<Value, String> {
        let address = self.processes[index].address();
        match http::send_with(
            address,
            &format!("POST /v3/{method}"),
            headers,
            &request.to_string(),
        ) {
            Ok((200, body)) => serde_json::from_str(&body).map_err(|_| body),
            Ok((code, body)) => Err(format!("HTTP {code}: {body}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the current revision, from a linearizable read on a front.
    pub fn revision(&self, index: usize) -> Result<u64, String> {
        let response = self.call(index, "kv/range", &json!({ "key": "AA==" }))?;
        let revision = response["header"]["revision"].as_str();
        let revision = revision.and_then(|text| text.parse().ok());
        revision.ok_or_else(|| format!("no revision in {response}"))
    }

    /// Waits until a running front reports that it leads, and returns it. No front may be paused.
    pub fn leader(&self) -> usize {
        let leads = |index: &usize| {
            let status = self.call(*index, "maintenance/status", &json!({}));
            status.is_ok_and(|status| {
                status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
            })
        };
        eventually("a front leads", TIMEOUT, || self.running().find(leads))
    }

    /// Returns a running front that does not lead.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let follower = self.running().find(|index| *index != leader);
        follower.expect("at least two fronts run")
    }

    /// Kills the leader, waits until another front has taken over, and returns the killed one.
    pub fn kill_leader(&mut self) -> usize {
        let killed = self.leader();
        self.processes[killed].kill();
        self.leader();
        killed
    }

    /// Panics if a front has exited unexpectedly or logged a panic.
    pub fn assert_no_crashes(&self) {
        for front in &self.processes {
            front.assert_no_crash();
        }
    }

    /// Returns the end of every front's log, for failure messages.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for front in &self.processes {
            let log = front.log();
            let lines = Vec::from_iter(log.lines());
            let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            text += &format!("--- {}\n{tail}\n", front.name());
        }
        text
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.processes.len()).filter(|index| self.processes[*index].id().is_some())
    }
}

impl Drop for Fronts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}
