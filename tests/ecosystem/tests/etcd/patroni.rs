//! Patroni elects PostgreSQL's primary through the fronts' JSON gateway, and promotes the replica when the primary dies.

use super::CLUSTER;
use crate::support::daemon::Daemon;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::json;
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::tools::{command, long_test_command, run};
use yadkv_test_kit::{eventually, eventually_ok, free_addresses, http, outcome};

const PACKAGES: [&str; 2] = ["patroni[etcd3]==4.1.5", "psycopg2-binary==2.9.13"];
/// The shortest lease that Patroni allows for its leader key, in seconds.
const TTL: u64 = 20;
const WAIT: Duration = Duration::from_secs(120);
/// PostgreSQL refuses to run as root, so root runs it as `nobody`.
const NOBODY: u32 = 65534;

#[test]
#[ignore = "needs PostgreSQL; `make test-long` runs it"]
fn patroni_keeps_its_primary_through_a_takeover_and_then_fails_over() {
    // The build directory may be in a home that `nobody` cannot enter.
    let packages = TempDir::new().unwrap();
    fs::set_permissions(&packages, fs::Permissions::from_mode(0o755)).unwrap();
    run(command("python3")
        .args(["-m", "pip", "install", "--quiet", "--target"])
        .arg(packages.path())
        .args(PACKAGES));

    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    let first = Node::start("first", &fronts, packages.path());
    first.wait_for_role("/primary");
    let second = Node::start("second", &fronts, packages.path());
    second.wait_for_role("/replica");
    first.sql("CREATE TABLE orders AS SELECT 1 AS id").unwrap();

    // The primary must go on renewing its lease, so it still leads when a whole TTL has passed.
    fronts.kill_leader();
    let renewals = first.renewals();
    eventually("the primary renews for a whole TTL", WAIT, || {
        (first.renewals() > renewals + TTL as usize).then_some(())
    });
    first.sql("INSERT INTO orders VALUES (2)").unwrap();
    eventually("the replica has both rows", WAIT, || {
        (second.sql("SELECT count(*) FROM orders").ok()? == "2\n").then_some(())
    });
    assert_eq!(second.sql("SELECT pg_is_in_recovery()").unwrap(), "t\n");
    assert!(
        !first.patroni.log().contains("demot"),
        "the primary was demoted"
    );

    drop(first);
    second.wait_for_role("/primary");
    eventually_ok("the new primary writes", WAIT, || {
        second.sql("INSERT INTO orders VALUES (3)")
    });
    assert_eq!(
        second.sql("SELECT id FROM orders ORDER BY id").unwrap(),
        "1\n2\n3\n"
    );
    fronts.assert_no_crashes();
}

/// A Patroni and its PostgreSQL. Dropping it ends both as a crash would, without releasing the leader key.
struct Node {
    rest_api: String,
    postgres: String,
    patroni: Daemon,
    _data: DataDirectory,
}

impl Node {
    fn start(name: &str, fronts: &Fronts, packages: &Path) -> Self {
        let [rest_api, postgres] = &free_addresses(2)[..] else {
            unreachable!()
        };
        let folder = TempDir::new().unwrap();
        let config = json!({
            "scope": "shop",
            "name": name,
            "etcd3": { "hosts": fronts.urls().replace("http://", "") },
            "restapi": { "listen": rest_api, "connect_address": rest_api },
            "bootstrap": {
                "dcs": { "ttl": TTL, "loop_wait": 1, "retry_timeout": 9 },
                "initdb": ["no-sync"],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": postgres_programs(),
                "data_dir": folder.path().join("data"),
                "pgpass": folder.path().join("pgpass"),
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
                "pg_hba": ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"],
                "parameters": { "unix_socket_directories": "", "fsync": "off" },
                "basebackup": { "checkpoint": "fast" },
            },
            "watchdog": { "mode": "off" },
        });
        fs::write(folder.path().join("config.yml"), config.to_string()).unwrap();
        // Every user can run Debian's Python.
        let mut patroni = Command::new("/usr/bin/python3");
        patroni
            .args(["-m", "patroni", "config.yml"])
            .current_dir(&folder)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("PYTHONPATH", packages);
        if geteuid().is_root() {
            chown(&folder, Some(NOBODY), Some(NOBODY)).unwrap();
            patroni.uid(NOBODY).gid(NOBODY);
        }
        Self {
            rest_api: rest_api.clone(),
            postgres: postgres.clone(),
            patroni: Daemon::start(&mut patroni, folder.path().join("log")),
            _data: DataDirectory(folder),
        }
    }

    /// Waits until the health check of a role succeeds.
    fn wait_for_role(&self, path: &str) {
        eventually(&format!("{path} is 200"), WAIT, || {
            let (code, _) = http::page(&self.rest_api, path).ok()?;
            (code == 200).then_some(())
        });
    }

    /// Returns the number of Patroni's cycles, one per second, in which it has held the leader key.
    fn renewals(&self) -> usize {
        self.patroni
            .log()
            .matches("the leader with the lock")
            .count()
    }

    fn sql(&self, statement: &str) -> Result<String, String> {
        let mut psql = Command::new(postgres_programs().join("psql"));
        psql.arg(format!("postgresql://postgres@{}/postgres", self.postgres))
            .args([
                "--no-psqlrc",
                "--tuples-only",
                "--no-align",
                "--command",
                statement,
            ]);
        outcome(&psql.output().unwrap())
    }
}

fn postgres_programs() -> PathBuf {
    let pg_ctl = fs::canonicalize(long_test_command("pg_ctl").get_program()).unwrap();
    pg_ctl.parent().unwrap().to_owned()
}

/// The folder of a node. Dropping it stops the PostgreSQL in it, which is no child of Patroni's and would outlive it.
struct DataDirectory(TempDir);

impl Drop for DataDirectory {
    fn drop(&mut self) {
        let file = self.0.path().join("data/postmaster.pid");
        let text = fs::read_to_string(&file).unwrap_or_default();
        let id = text.lines().next().and_then(|line| line.parse().ok());
        // SIGQUIT stops all of PostgreSQL's processes without a checkpoint. It fails if they have already gone.
        if let Some(postmaster) = id.and_then(Pid::from_raw)
            && kill_process(postmaster, Signal::QUIT).is_ok()
        {
            eventually("PostgreSQL stops", WAIT, || (!file.exists()).then_some(()));
        }
    }
}
