//! Two Vault servers keep their secrets and their lock for high availability in the fronts.

use super::CLUSTER;
use crate::support::daemon::Daemon;
use serde_json::{Value, json};
use std::fs;
use tempfile::TempDir;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::tools::{command, long_test_command};
use yadkv_test_kit::{eventually, eventually_ok, free_addresses, http, outcome};

/// The status codes of `sys/health`.
const ACTIVE: u16 = 200;
const STANDBY: u16 = 429;
const UNINITIALISED: u16 = 501;
const SEALED: u16 = 503;

#[test]
#[ignore = "needs Vault; `make test-long` runs it"]
fn vault_keeps_its_secrets_through_a_takeover_and_its_own_failover() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    let first = Vault::start(&fronts);
    first.wait_until(UNINITIALISED);
    let shares = json!({ "secret_shares": 1, "secret_threshold": 1 });
    let keys = first.call("", "PUT sys/init", &shares).unwrap();
    let token = keys["root_token"].as_str().unwrap();
    let unseal = json!({ "key": keys["keys"][0] });
    first.call("", "PUT sys/unseal", &unseal).unwrap();
    first.wait_until(ACTIVE);
    let second = Vault::start(&fronts);
    second.wait_until(SEALED);
    second.call("", "PUT sys/unseal", &unseal).unwrap();
    second.wait_until(STANDBY);

    first
        .call(token, "POST sys/mounts/shop", &json!({ "type": "kv" }))
        .unwrap();
    for name in ["before", "deleted"] {
        first
            .call(
                token,
                &format!("PUT shop/{name}"),
                &json!({ "password": name }),
            )
            .unwrap();
    }
    first
        .call(token, "DELETE shop/deleted", &json!({}))
        .unwrap();

    // The active server's lease outlives the front that granted it.
    fronts.kill_leader();
    eventually_ok("Vault writes after the takeover", TIMEOUT, || {
        first.call(token, "PUT shop/after", &json!({ "password": "after" }))
    });
    assert_eq!(first.health(), Some(ACTIVE));
    assert_eq!(second.health(), Some(STANDBY));

    // A killed server cannot release its lock, so the standby has to wait for the lease to expire.
    drop(first);
    second.wait_until(ACTIVE);
    let list = second.call(token, "LIST shop", &json!({})).unwrap();
    assert_eq!(list["data"]["keys"], json!(["after", "before"]));
    for name in ["after", "before"] {
        let secret = second
            .call(token, &format!("GET shop/{name}"), &json!({}))
            .unwrap();
        assert_eq!(secret["data"]["password"], name);
    }
    fronts.assert_no_crashes();
}

/// A Vault server, which is killed when this is dropped.
struct Vault {
    address: String,
    _daemon: Daemon,
    _folder: TempDir,
}

impl Vault {
    fn start(fronts: &Fronts) -> Self {
        let [address, cluster_address] = &free_addresses(2)[..] else {
            unreachable!()
        };
        let config = json!({
            "storage": { "etcd": { "address": fronts.urls(), "ha_enabled": "true", "lock_timeout": "10s" } },
            "listener": { "tcp": { "address": address, "cluster_address": cluster_address, "tls_disable": true } },
            "api_addr": format!("http://{address}"),
            "cluster_addr": format!("https://{cluster_address}"),
            "disable_mlock": true,
        });
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
        let mut vault = long_test_command("vault");
        vault
            .args(["server", "-config=config.json"])
            .current_dir(&folder)
            .env_clear()
            .env("HOME", folder.path());
        Self {
            address: address.clone(),
            _daemon: Daemon::start(&mut vault, folder.path().join("log")),
            _folder: folder,
        }
    }

    fn health(&self) -> Option<u16> {
        let (code, _) = http::page(&self.address, "/v1/sys/health").ok()?;
        Some(code)
    }

    fn wait_until(&self, code: u16) {
        eventually(&format!("Vault's health is {code}"), TIMEOUT, || {
            (self.health()? == code).then_some(())
        });
    }

    /// Sends a request such as `PUT sys/init`. A response without a body becomes `null`.
    fn call(&self, token: &str, request: &str, body: &Value) -> Result<Value, String> {
        let (method, path) = request.split_once(' ').unwrap();
        let mut curl = command("curl");
        curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*"])
            .args(["--request", method, "--data", &body.to_string()])
            .args(["--header", &format!("X-Vault-Token: {token}")])
            .arg(format!("http://{}/v1/{path}", self.address));
        let response = outcome(&curl.output().unwrap())?;
        Ok(serde_json::from_str(&response).unwrap_or_default())
    }
}
