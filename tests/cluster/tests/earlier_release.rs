//! Data directories of earlier releases, kept in `data/`, open with all their contents.
//!
//! - `format-1.tar.gz` was written by commit `bb7802f`, before there were transactions, and stopped with Ctrl-C.
//! - `format-2.tar.gz` was written by commit `7f13a8e` and ended with SIGKILL. Its last writes are only in the Raft log, and a
//!   committed transaction still has locks on about 1,460 secondary keys.
//! - `format-3.tar.gz` was written by 0.3.0 (`fa45f6b`) and ended with SIGKILL. It has a grant, the history of raw changes, and a
//!   value of 48,000 bytes. `backup-0.3.tar.gz` has its backups.
//! - `format-4.tar.gz` was written by 0.4.0 (`a2e3d85a`) and ended with SIGKILL. It also has quotas, the keyspace of an etcd front,
//!   and the file `cursor` of a watch. `backup-0.4.tar.gz` has its backups.
//! - `format-5.tar.gz` was written by 0.5.0 (`06d65e51`) and ended with SIGKILL. It also has counters, transactional keys that
//!   expire or have expired, and a deleted transactional range. `backup-0.5.tar.gz` has its backups.
//!
//! All come from `yadkv playground --data-dir D --port-base 27379`. Their servers first try each other at these ports, so the tests
//! need them free and run one at a time.

use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tempfile::TempDir;
use tonic::Code;
use yadkv_etcd_core::proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    RangeRequest, RangeResponse,
};
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{
    GetAllStoresRequest, GetMembersRequest, RequestHeader, SetGcBarrierRequest,
    StoreHeartbeatRequest, StoreStats,
};
use yadkv_proto::release;
use yadkv_proto::ts::Ts;
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::watch::assert_watches_work;
use yadkv_test_kit::{Cluster, Process, binary, eventually};

const PD: &str = "127.0.0.1:27379,127.0.0.1:27381,127.0.0.1:27383";

/// Held by the test that uses the ports.
pub(crate) static PORTS: Mutex<()> = Mutex::new(());

struct Playground(Child);

impl Drop for Playground {
    fn drop(&mut self) {
        let id = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(id, rustix::process::Signal::INT).unwrap();
        self.0.wait().unwrap();
    }
}

fn yadkv(arguments: &[&str]) -> String {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts this release on a directory and waits until it serves.
fn start(folder: &Path) -> Playground {
    let mut command = Command::new(binary());
    command.args(["playground", "--port-base", "27379", "--data-dir"]);
    let mut child = command.arg(folder).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let playground = Playground(child);
    let mut lines = output.lines().map_while(Result::ok);
    let logs = || {
        let entries = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let logs = entries.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
        logs.map(|path| fs::read_to_string(path).unwrap())
            .collect::<String>()
    };
    assert!(lines.any(|line| line.starts_with("ready")), "{}", logs());
    playground
}

pub(crate) fn unpack(name: &str) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let packed = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("data")
        .join(name);
    let mut unpack = Command::new("tar");
    unpack.arg("-xzSf").arg(packed).arg("-C").arg(folder.path());
    assert!(unpack.status().unwrap().success());
    folder
}

/// Stops the servers of a cluster, and gives them the directories of an unpacked one.
pub(crate) fn replace_directories(cluster: &mut Cluster, unpacked: &Path) {
    cluster.servers().into_iter().for_each(Process::kill);
    for server in cluster.servers() {
        fs::remove_dir_all(server.data()).unwrap();
        fs::rename(unpacked.join(server.name()), server.data()).unwrap();
    }
}

/// Returns the number of lines that `txn scan` prints and the start of their SHA-256.
fn scanned(pd: &str, flags: &[&str]) -> String {
    let pairs = yadkv(&[&["txn", "--pd", pd], flags, &["scan"]].concat());
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(pairs.as_bytes()).unwrap();
    let sum = Command::new("sha256sum").arg(file.path()).output().unwrap();
    let sum = String::from_utf8(sum.stdout).unwrap();
    format!("{} {}", pairs.lines().count(), &sum[..16])
}

/// The [`contents`] of `format-2.tar.gz`.
const FORMAT_2: [&str; 5] = [
    "4bd9289acf2c02d1\t3002\t85922\n",
    "367004d63d6009a6\t1\t9\n",
    "5000 03a47bc46c220dfc",
    "500 e36ad88562f732c8",
    "1 62af40d7a67f4a6f",
];

/// The [`contents`] of `format-3.tar.gz`, and of its backups.
pub(crate) const FORMAT_3: [&str; 5] = [
    "be22409af4ae300b\t2901\t74406\n",
    "5ee839fdfdea4036\t1\t48007\n",
    "2999 a6fee39ade724034",
    "500 5be61b2cf9a3ad09",
    "501 6a0e592f231d8ee7",
];

/// The [`contents`] of `format-4.tar.gz`, and of its backups.
pub(crate) const FORMAT_4: [&str; 5] = [
    "5721c0d3d4cc0da5\t2999\t79378\n",
    "699641280a62c369\t1\t48008\n",
    "2999 ecea89f67b87fa46",
    "500 383e56236a9764ed",
    "500 383e56236a9764ed",
];

/// The [`contents`] of `format-5.tar.gz`, and of its backups.
pub(crate) const FORMAT_5: [&str; 5] = [
    "084537df4181a2e7\t3001\t76893\n",
    "bec7fbcd7b3ef379\t1\t48007\n",
    "2902 ea492400cc8c7d69",
    "500 bc6c7e838dc568ef",
    "500 bc6c7e838dc568ef",
];

/// Returns the raw checksums of `DEFAULT` and a keyspace, and the transactional scans of `DEFAULT`, API V1 and that keyspace.
pub(crate) fn contents(pd: &str, keyspace: &str) -> [String; 5] {
    [
        yadkv(&["raw", "--pd", pd, "checksum"]),
        yadkv(&["raw", "--pd", pd, "--keyspace", keyspace, "checksum"]),
        scanned(pd, &[]),
        scanned(pd, &["--api", "v1"]),
        scanned(pd, &["--keyspace", keyspace]),
    ]
}

#[test]
fn killed_cluster_with_transactions_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = unpack("format-2.tar.gz");
    let first = start(folder.path());
    assert_eq!(contents(PD, "shop"), FORMAT_2);
    assert!(yadkv(&["ctl", "--pd", PD, "rule"]).contains("near"));
    yadkv(&["txn", "--pd", PD, "put", "new", "1"]);
    // The second start reads segments of both journal formats.
    drop(first);
    let _second = start(folder.path());
    assert_eq!(yadkv(&["txn", "--pd", PD, "get", "new"]), "1\n");
    yadkv(&["txn", "--pd", PD, "delete", "new"]);
    assert_eq!(contents(PD, "shop"), FORMAT_2);
}

#[test]
fn a_store_of_the_killed_cluster_is_dumped_with_its_committed_locks() {
    let (folder, target) = (unpack("format-2.tar.gz"), Cluster::start(&[]));
    let [store, dump] =
        ["store-0", "dump"].map(|name| folder.path().join(name).display().to_string());
    yadkv(&["store", "dump", "--data-dir", &store, "--to", &dump]);
    yadkv(&[
        "restore",
        "--pd",
        &target.pd(),
        "--local",
        "--from",
        &dump,
        "--replace",
    ]);
    // That release kept the keyspaces' names only in PD.
    assert_eq!(contents(&target.pd(), "recovered-1"), FORMAT_2);
}

#[test]
fn the_killed_cluster_moves_to_new_addresses_with_or_without_its_pd() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    for has_pd in [true, false] {
        let (folder, mut cluster) = (unpack("format-2.tar.gz"), Cluster::start(&[]));
        cluster.servers().into_iter().for_each(Process::kill);
        for server in cluster.servers() {
            fs::remove_dir_all(server.data()).unwrap();
            if has_pd || server.name().starts_with("store") {
                fs::rename(folder.path().join(server.name()), server.data()).unwrap();
                server.start();
            }
        }
        if !has_pd {
            let (stores, pd) = (
                Vec::from_iter(cluster.stores.iter().map(Process::address)).join(","),
                &mut cluster.pds[0],
            );
            let command = format!(
                "pd --addr {} --data-dir {} --recover --stores {stores}",
                pd.address(),
                pd.data().display()
            );
            pd.set_command(command.split(' ').map(String::from).collect());
            pd.start();
        }
        eventually("all replicas respond", Duration::from_secs(120), || {
            cluster.rows(&["region", "check"])
        });
        assert_eq!(
            contents(&cluster.pd(), if has_pd { "shop" } else { "recovered-1" }),
            FORMAT_2
        );
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(assert_watches_work(&cluster));
    }
}

/// PD's records of such a cluster have levels below the oldest release, and one of each kind never changes.
#[test]
fn an_old_cluster_has_every_feature_although_a_store_and_a_member_never_return() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let (folder, mut cluster) = (unpack("format-1.tar.gz"), Cluster::start(&[]));
    cluster.servers().into_iter().for_each(Process::kill);
    for server in cluster.servers() {
        fs::remove_dir_all(server.data()).unwrap();
        if !server.name().ends_with("-2") {
            fs::rename(folder.path().join(server.name()), server.data()).unwrap();
            server.start();
        }
    }
    eventually("a transaction commits", Duration::from_secs(60), || {
        cluster.command("txn put new 1").ok()
    });
    assert_eq!(raw_checksums(&cluster.pd()), FORMAT_1);
    let backups = folder.path().join("backups").display().to_string();
    for command in [
        "ctl keyspace create shop",
        "ctl access grant app write --keyspace shop",
        &format!("backup create --local --to {backups}"),
        &format!("restore --local --from {backups} --replace"),
    ] {
        if let Err(error) = cluster.command(command) {
            panic!("{command}: {error}");
        }
    }
    assert_eq!(raw_checksums(&cluster.pd()), FORMAT_1);
    let refusal = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(heartbeat_of_the_old_store(&cluster));
    assert!(refusal.ends_with(release::UPGRADE_STEP), "{refusal}");
}

/// Returns PD's refusal of a heartbeat from the store that has not been upgraded, as if it had kept running.
async fn heartbeat_of_the_old_store(cluster: &Cluster) -> String {
    let url = format!("http://{}", cluster.endpoints[0]);
    let mut pd = PdClient::connect(url).await.unwrap();
    let members = pd.get_members(GetMembersRequest::default()).await.unwrap();
    let header = Some(RequestHeader {
        cluster_id: members.into_inner().header.unwrap().cluster_id,
        ..Default::default()
    });
    let all = GetAllStoresRequest {
        header: header.clone(),
        ..Default::default()
    };
    let stores = pd.get_all_stores(all).await.unwrap().into_inner().stores;
    let old = stores.iter().find(|store| release::own(store) == "0.1.0");
    let heartbeat = StoreHeartbeatRequest {
        // A store of 0.4.0 sends evidence, as an upgraded one does.
        header: header.map(|header| RequestHeader {
            evidence: Some(Default::default()),
            ..header
        }),
        stats: Some(StoreStats {
            store_id: old.unwrap().id,
            ..Default::default()
        }),
        ..Default::default()
    };
    let refusal = pd.store_heartbeat(heartbeat).await.unwrap_err();
    refusal.message().to_owned()
}

/// The [`raw_checksums`] of `format-1.tar.gz`.
const FORMAT_1: [&str; 2] = [
    "56b1c91b63cfca39\t5002\t143919\n",
    "bed200f083835fbe\t5000\t108890\n",
];

fn raw_checksums(pd: &str) -> [String; 2] {
    ["v2", "v1"].map(|api| yadkv(&["raw", "--pd", pd, "--api", api, "checksum"]))
}

#[test]
fn data_of_release_0_1_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = unpack("format-1.tar.gz");
    let first = start(folder.path());
    assert_eq!(raw_checksums(PD), FORMAT_1);
    // Transactions work on data from before they existed.
    yadkv(&["txn", "--pd", PD, "put", "new", "1"]);
    drop(first);
    let _second = start(folder.path());
    assert_eq!(raw_checksums(PD), FORMAT_1);
    assert_eq!(yadkv(&["txn", "--pd", PD, "get", "new"]), "1\n");
}

/// Asserts that the policy has the one grant that the samples from 0.3 on have stored.
pub(crate) fn assert_grant_of_app(pd: &str) {
    let policy = yadkv(&["ctl", "--pd", pd, "--json", "access", "list"]);
    assert_eq!(
        serde_json::from_str::<Value>(&policy).unwrap()["grants"],
        json!([{"principal": "app", "role": "write", "keyspace": "shop", "prefix": ""}])
    );
}

#[test]
fn data_of_release_0_3_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = unpack("format-3.tar.gz");
    let _playground = start(folder.path());
    assert_eq!(contents(PD, "shop"), FORMAT_3);
    assert_grant_of_app(PD);
}

#[test]
fn data_of_release_0_4_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let opened = Opened::start("format-4.tar.gz");
    assert_eq!(contents(&opened.cluster.pd(), "shop"), FORMAT_4);
    opened.assert_policy_and_etcd_keyspace(54);
    assert_eq!(
        opened.changes(),
        [json!(["put", "fruit/after-cursor", "yes"])]
    );
}

#[test]
fn data_of_release_0_5_opens_intact() {
    let _ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let opened = Opened::start("format-5.tar.gz");
    let pd = opened.cluster.pd();
    assert_eq!(contents(&pd, "shop"), FORMAT_5);
    assert_counters_and_expiries_of_0_5(&pd);
    assert!(yadkv(&["ctl", "--pd", &pd, "rule"]).contains("near"));
    opened.assert_policy_and_etcd_keyspace(43);
    assert_eq!(
        opened.changes(),
        [
            json!(["put", "fruit/000001", "after-cursor"]),
            json!(["put", "fruit/000001", "value-2"])
        ]
    );
}

/// Asserts that the counters of `format-5.tar.gz` go on, and that its keys have kept their expiry times.
pub(crate) fn assert_counters_and_expiries_of_0_5(pd: &str) {
    assert_eq!(yadkv(&["raw", "--pd", pd, "increment", "hits"]), "43\n");
    yadkv(&["txn", "--pd", pd, "add", "total", "1"]);
    assert_eq!(yadkv(&["txn", "--pd", pd, "get", "total"]), "43\n");
    for kind in ["raw", "txn"] {
        let line = yadkv(&[kind, "--pd", pd, "export", "--prefix", "login"]);
        let (_, left) = line.trim_end().split_once("\tttl=").expect(&line);
        let seconds: u64 = left.parse().unwrap();
        assert!((1..2_000_000_000).contains(&seconds), "{kind}: {line}");
    }
    assert_eq!(yadkv(&["txn", "--pd", pd, "scan", "--prefix", "brief"]), "");
}

/// A running cluster with the directories of a sample that has quotas, the keyspace of an etcd front and a cursor.
struct Opened {
    fronts: Fronts,
    cluster: Cluster,
    cursor: String,
    runtime: tokio::runtime::Runtime,
}

impl Opened {
    fn start(sample: &str) -> Self {
        let folder = unpack(sample);
        let mut cluster = Cluster::start(&[]);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let cursor = fs::read_to_string(folder.path().join("cursor")).unwrap();
        replace_directories(&mut cluster, folder.path());
        cluster.pds.iter_mut().for_each(Process::start);
        eventually("PD serves", TIMEOUT, || cluster.rows(&["store"]));
        // The cursor is older than any `gc.life`, and GC begins as soon as the stores run.
        runtime.block_on(hold_gc_at(&cluster, &cursor));
        cluster.stores.iter_mut().for_each(Process::start);
        let mut fronts = Fronts::new(&cluster, "etcd".into(), 1, &[]);
        fronts.processes[0].start();
        eventually("all replicas respond", TIMEOUT, || {
            cluster.rows(&["region", "check"])
        });
        Self {
            fronts,
            cluster,
            cursor,
            runtime,
        }
    }

    fn changes(&self) -> Vec<Value> {
        self.runtime
            .block_on(changes_after(&self.cluster, &self.cursor))
    }

    fn assert_policy_and_etcd_keyspace(&self, revision: i64) {
        assert_grant_of_app(&self.cluster.pd());
        let quotas = self.cluster.ctl(&["keyspace", "quota"]);
        let limits = |quota: &Value| json!([quota["keyspace"], quota["storage"], quota["rate"]]);
        assert_eq!(
            Vec::from_iter(quotas.iter().map(limits)),
            [json!(["shop", 10_u64 << 30, 50_000])]
        );
        self.fronts.wait_until_healthy();
        self.runtime
            .block_on(assert_etcd_keyspace(&self.fronts, revision));
    }
}

/// Sets a GC barrier at a cursor, which begins with `FORM-CLUSTER-TS-`.
async fn hold_gc_at(cluster: &Cluster, cursor: &str) {
    let number = |place| u64::from_str_radix(cursor.split('-').nth(place).unwrap(), 16).unwrap();
    let request = SetGcBarrierRequest {
        header: Some(RequestHeader {
            cluster_id: number(1),
            ..Default::default()
        }),
        barrier_id: "cursor".into(),
        barrier_ts: number(2),
        ttl_seconds: 3600,
        ..Default::default()
    };
    let url = format!("http://{}", cluster.endpoints[0]);
    let mut pd = PdClient::connect(url).await.unwrap();
    let response = pd.set_gc_barrier(request).await.unwrap().into_inner();
    assert!(response.new_barrier_info.is_some(), "{response:?}");
}

/// Returns the type, key and value of each event under `fruit/` between a cursor and now.
async fn changes_after(cluster: &Cluster, cursor: &str) -> Vec<Value> {
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let mut command = Command::new(binary());
    command.args(["raw", "--pd", &cluster.pd(), "watch", "--prefix", "fruit/"]);
    command.args(["--ordered", "--json", "--after", cursor.trim()]);
    let mut watch = Program::start(command);
    let mut changes = Vec::new();
    loop {
        let event: Value = serde_json::from_str(&watch.find(|_| true).await).unwrap();
        if event["type"] != "checkpoint" {
            changes.push(json!([event["type"], event["key"], event["value"]]));
        } else if Ts(event["ts"].as_u64().unwrap()).physical_ms() >= now_ms {
            return changes;
        }
    }
}

async fn log_in(etcd: &Etcd, name: &str, password: &str) -> Etcd {
    let request = AuthenticateRequest {
        name: name.into(),
        password: password.into(),
    };
    let response: AuthenticateResponse = etcd
        .call("/etcdserverpb.Auth/Authenticate", request)
        .await
        .unwrap();
    etcd.with_token(&response.token)
}

async fn assert_etcd_keyspace(fronts: &Fronts, revision: i64) {
    let range = async |etcd: &Etcd, key: &'static str, end: &'static str, revision| {
        let request = RangeRequest {
            key: key.into(),
            range_end: end.into(),
            revision,
            ..Default::default()
        };
        etcd.call::<RangeResponse>("/etcdserverpb.KV/Range", request)
            .await
    };
    let anonymous = Etcd::of(fronts, 0);
    let app = log_in(&anonymous, "app", "secret").await;
    let all = range(&app, "/app/", "/app0", 0).await.unwrap();
    assert_eq!(
        (all.kvs.len(), all.header.unwrap().revision),
        (41, revision)
    );
    assert_eq!(
        range(&app, "/app/k1", "", 30).await.unwrap().kvs[0].value,
        "v1"
    );

    range(&app, "/app/k1", "", 20).await.unwrap();
    let compacted = range(&app, "/app/k1", "", 19).await.unwrap_err();
    assert_eq!(compacted.code(), Code::OutOfRange, "{compacted}");
    let refused = range(&anonymous, "/app/k1", "", 0).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: user name is empty");

    let root = log_in(&anonymous, "root", "root").await;
    let listed: LeaseLeasesResponse = root
        .call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {})
        .await
        .unwrap();
    assert_eq!(listed.leases.len(), 1);
}
