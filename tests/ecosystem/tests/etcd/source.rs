//! A real etcd with one member, from which tests import.

use crate::support::daemon::Daemon;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{eventually, free_addresses, http, outcome, tools};

pub(super) struct Source {
    pub(super) url: String,
    address: String,
    command: Command,
    process: Option<Daemon>,
    pub(super) folder: TempDir,
}

/// Runs etcdctl with words that are separated by spaces.
pub(super) fn etcdctl(url: &str, line: &str) -> Result<String, String> {
    let mut etcdctl = tools::command("etcdctl-3.4");
    etcdctl.env_clear().args([
        "--endpoints",
        url,
        "--command-timeout=30s",
        "--dial-timeout=30s",
    ]);
    outcome(&etcdctl.args(line.split(' ')).output().unwrap())
}

impl Source {
    /// Starts etcd on a URL without TLS, and on any others.
    pub(super) fn start(command: Command, other_urls: &[String]) -> Self {
        Self::start_after(command, other_urls, |_, _| ())
    }

    /// Does the same after `prepare`, which gets etcd's working directory and its URL for peers.
    pub(super) fn start_after(
        mut command: Command,
        other_urls: &[String],
        prepare: impl FnOnce(&Path, &str),
    ) -> Self {
        let [address, peer] = &free_addresses(2)[..] else {
            unreachable!()
        };
        let folder = TempDir::new().unwrap();
        prepare(folder.path(), &format!("http://{peer}"));
        let url = format!("http://{address}");
        let urls = [std::slice::from_ref(&url), other_urls].concat().join(",");
        command.current_dir(folder.path()).args([
            format!("--listen-client-urls={urls}"),
            format!("--advertise-client-urls={urls}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster=default=http://{peer}"),
        ]);
        let mut source = Self {
            url,
            address: address.clone(),
            command,
            process: None,
            folder,
        };
        source.restart();
        source
    }

    pub(super) fn restart(&mut self) {
        self.process = None;
        let log = self.folder.path().join("etcd.log");
        self.process = Some(Daemon::start(&mut self.command, log));
        eventually("etcd serves", TIMEOUT, || {
            let (status, _) = http::page(&self.address, "/health").ok()?;
            (status == 200).then_some(())
        });
    }

    /// Calls a method of the JSON gateway.
    pub(super) fn call(&self, method: &str, request: &Value) -> Value {
        let sent = http::send(
            &self.address,
            &format!("POST /v3/{method}"),
            &request.to_string(),
        );
        let (status, body) = sent.unwrap();
        assert_eq!(status, 200, "{method}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    pub(super) fn revision(&self) -> u64 {
        let response = self.call("kv/range", &json!({"key": "AA=="}));
        response["header"]["revision"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap()
    }
}
