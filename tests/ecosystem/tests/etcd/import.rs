//! `yadkv etcd import` copies real etcd servers of 3.4 and 3.7. etcdctl then prints the same for both sides.

use super::source::{Source, etcdctl};
use super::{CLUSTER, built};
use crate::support::daemon::Daemon;
use serde_json::{Value, json};
use std::process::Command;
use tonic::transport::Channel;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::backup::{command, fails, json as run_json};
use yadkv_test_kit::certificates::{Certificates, NODE};
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, assert_has, eventually, free_addresses, outcome, tools};

#[test]
fn etcd_3_4_is_imported_in_several_attempts() {
    import_in_several_attempts(tools::command("kube-etcd"), "from-3-4");
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn etcd_3_7_is_imported_in_several_attempts() {
    import_in_several_attempts(Command::new(built("bin/etcd")), "from-3-7");
}

#[test]
fn the_users_of_etcd_3_4_are_imported() {
    import_users(tools::command("kube-etcd"), "users-3-4");
}

#[test]
#[ignore = "slow to build; `make test-long` runs it"]
fn the_users_of_etcd_3_7_are_imported() {
    import_users(Command::new(built("bin/etcd")), "users-3-7");
}

/// Returns every key with its revisions, version, lease and value.
fn all_keys(url: &str) -> Value {
    let listed = etcdctl(url, "get --from-key a --write-out=json").unwrap();
    serde_json::from_str::<Value>(&listed).unwrap()["kvs"].take()
}

fn start_front(cluster: &Cluster, keyspace: &str) -> Fronts {
    let mut fronts = Fronts::new(cluster, keyspace.into(), 1, &[]);
    fronts.processes[0].start();
    fronts
}

/// Puts keys whose base64 form is a letter and three digits. They sort after `a`.
fn put_many(source: &Source, letter: char, count: usize, value_bytes: usize) {
    let value = "QUFB".repeat(value_bytes / 3);
    for number in 0..count {
        source.call(
            "kv/put",
            &json!({"key": format!("{letter}{number:03}"), "value": value}),
        );
    }
}

fn import_in_several_attempts(etcd: Command, keyspace: &str) {
    let cluster = CLUSTER.get();
    let mut source = Source::start(etcd, &[]);
    let url = source.url.clone();
    let change = |line: &str| etcdctl(&url, line).unwrap();
    put_many(&source, 'c', 200, 100);
    put_many(&source, 'd', 8, 1 << 20);
    source.call("lease/grant", &json!({"ID": 0x77, "TTL": 900}));
    source.call("lease/grant", &json!({"ID": 0x88, "TTL": 800}));
    change("put leased 1 --lease=77");
    change("put leased 2 --lease=77");
    change("put released 1 --lease=88");
    let import = format!("etcd import --keyspace {keyspace} --from {url}");

    // It follows changes and a restart of etcd, and is then killed.
    let log = source.folder.path().join("import.log");
    let following = Daemon::start(&mut command(&cluster.pd(), &import), log);
    eventually("the import follows", TIMEOUT, || {
        following.log().contains("following").then_some(())
    });
    source.restart();
    change("put followed marker");
    eventually("the import has the change", TIMEOUT, || {
        let rows = cluster.command(&format!("txn scan --keyspace {keyspace} --keys-only"));
        rows.ok()?.contains("followed").then_some(())
    });
    drop(following);
    let mut early = start_front(&cluster, keyspace);
    assert!(!early.processes[0].wait(TIMEOUT));
    assert_has(&early.processes[0].log(), &["was interrupted"]);

    // The events of these changes are gone when it starts again.
    change("del followed");
    source.call(
        "kv/deleterange",
        &json!({"key": "c010", "range_end": "c050"}),
    );
    put_many(&source, 'c', 5, 300);
    change(&format!("compact {}", source.revision()));
    let import = format!("{import} --final");
    assert_eq!(run_json(&cluster, &import)[0]["leases"], 2);

    // It can be repeated until a front has started.
    change("lease revoke 88");
    change("put late 1");
    let imported = run_json(&cluster, &import).remove(0);
    let revision = source.revision();
    assert_eq!(imported["revision"], revision);
    assert_eq!(imported["keys"], 170);

    let mut fronts = start_front(&cluster, keyspace);
    fronts.wait_until_healthy();
    let front = fronts.url(0);
    assert!(all_keys(&front) == all_keys(&url));
    assert_eq!(etcdctl(&front, "lease list"), etcdctl(&url, "lease list"));
    let lease = etcdctl(&front, "lease timetolive 77 --keys").unwrap();
    assert_has(&lease, &["granted with TTL(900s)", "[leased]"]);
    assert_eq!(fronts.revision(0), Ok(revision + 1));
    let old = etcdctl(&front, &format!("watch late --rev={revision}")).unwrap_err();
    assert_has(&old, &["compacted"]);

    // The imported rows are replaced, cleaned and loaded like any others.
    etcdctl(&front, "put late 2").unwrap();
    etcdctl(&front, "lease revoke 77").unwrap();
    etcdctl(&front, &format!("compact --physical {}", revision + 3)).unwrap();
    let expected = all_keys(&front);
    fails(&cluster, &import, "stop it first");
    fronts.processes[0].kill();
    fails(&cluster, &import, "has used it");
    fronts.processes[0].start();
    fronts.wait_until_healthy();
    assert!(all_keys(&front) == expected);
}

fn import_users(etcd: Command, keyspace: &str) {
    let cluster = CLUSTER.get();
    let source = Source::start(etcd, &[]);
    for line in [
        "put app/key 1",
        "put other 2",
        "user add root:secret",
        "user add app:old",
        "role add app",
        "role grant-permission app read app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ] {
        etcdctl(&source.url, line).unwrap();
    }
    let import = format!(
        "etcd import --keyspace {keyspace} --from {} --final",
        source.url
    );
    fails(&cluster, &import, "--from-user");
    // It has copied nothing, but the applications must not get an empty and open store either.
    assert!(!start_front(&cluster, keyspace).processes[0].wait(TIMEOUT));
    let import_as = |user: &str, password: &str| {
        let mut import = command(&cluster.pd(), &format!("{import} --from-user {user}"));
        outcome(
            &import
                .env("YADKV_ETCD_PASSWORD", password)
                .output()
                .unwrap(),
        )
    };
    assert_has(
        &import_as("root", "wrong").unwrap_err(),
        &["authentication failed"],
    );
    assert_has(&import_as("app", "old").unwrap_err(), &["role root"]);
    assert_has(
        &import_as("root", "secret").unwrap(),
        &["1 users have no password"],
    );

    let fronts = start_front(&cluster, keyspace);
    fronts.wait_until_healthy();
    let run = |line: &str| etcdctl(&fronts.url(0), line);
    assert_has(&run("get other").unwrap_err(), &["user name is empty"]);
    assert_has(
        &run("--user=app:old get app/key").unwrap_err(),
        &["authentication failed"],
    );
    for line in [
        "user list",
        "user get app",
        "role list",
        "role get app",
        "get other",
    ] {
        let line = format!("--user=root:secret {line}");
        assert_eq!(run(&line).unwrap(), etcdctl(&source.url, &line).unwrap());
    }
    let login = json!({"name": "root", "password": "secret"});
    let token = fronts.call(0, "auth/authenticate", &login).unwrap()["token"].take();
    let password = json!({"name": "app", "password": "new"});
    fronts
        .call_as(token.as_str().unwrap(), 0, "auth/user/changepw", &password)
        .unwrap();
    assert_eq!(run("--user=app:new get app/key").unwrap(), "app/key\n1\n");
    assert_has(
        &run("--user=app:new get other").unwrap_err(),
        &["permission denied"],
    );
}

#[test]
fn an_import_fails_above_the_storage_quota_and_goes_on_once_that_is_raised() {
    let cluster = CLUSTER.get();
    let source = Source::start(tools::command("kube-etcd"), &[]);
    put_many(&source, 'd', 3, 1 << 20);
    let set_quota = |size: &str| {
        let line = format!("ctl keyspace quota limited --storage {size}");
        cluster.command(&line).unwrap();
    };
    cluster.command("ctl keyspace create limited").unwrap();
    let import = format!(
        "etcd import --keyspace limited --from {} --final",
        source.url
    );
    set_quota("2MiB");
    fails(&cluster, &import, "storage quota of 2097152 bytes");
    assert!(!start_front(&cluster, "limited").processes[0].wait(TIMEOUT));

    set_quota("1GiB");
    assert_eq!(run_json(&cluster, &import)[0]["keys"], 3);
}

#[test]
fn an_import_ends_only_when_it_is_final_and_the_applications_have_stopped() {
    let cluster = CLUSTER.get();
    let source = Source::start(tools::command("kube-etcd"), &[]);
    put_many(&source, 'c', 200, 100);
    let import = format!("etcd import --keyspace busy --from {} --final", source.url);
    let log = source.folder.path().join("import.log");
    let mut running = Daemon::start(&mut command(&cluster.pd(), &import), log);
    let ended = std::thread::scope(|scope| {
        let (stop, stopped) = std::sync::mpsc::channel::<()>();
        let source = &source;
        scope.spawn(move || {
            while stopped.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                source.call("kv/put", &json!({"key": "YnVzeQ=="}));
            }
        });
        let _stop = stop;
        eventually("the import ends", TIMEOUT, || running.exit_status())
    });
    assert!(!ended.success());
    assert_has(&running.log(), &["still writes", "\"busy\""]);
    assert!(!start_front(&cluster, "busy").processes[0].wait(TIMEOUT));
    assert_eq!(run_json(&cluster, &import)[0]["keys"], 201);
}

#[test]
fn an_import_names_the_limits_that_the_fronts_and_the_stores_need() {
    let cluster = CLUSTER.get();
    let mut etcd = tools::command("kube-etcd");
    etcd.args(["--max-request-bytes=10485760", "--max-txn-ops=1000"]);
    let source = Source::start(etcd, &[]);
    let import = format!("etcd import --keyspace raised --from {}", source.url);
    let log = source.folder.path().join("import.log");
    let following = Daemon::start(&mut command(&cluster.pd(), &import), log);
    let wait_for_line = |text: &str| {
        eventually(text, TIMEOUT, || {
            following.log().contains(text).then_some(())
        })
    };
    wait_for_line("following");
    let puts = (0..300).map(|number| json!({"request_put": {"key": format!("c{number:03}")}}));
    source.call("kv/txn", &json!({"success": Vec::from_iter(puts)}));
    wait_for_line("etcd.txn_operations=300");
    drop(following);

    // The gateway of etcd 3.4 takes no value this large.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let put = |bytes: usize| {
        runtime.block_on(async {
            let channel = Channel::from_shared(source.url.clone())
                .unwrap()
                .connect_lazy();
            Etcd::over(channel)
                .put("large", vec![1; bytes])
                .await
                .unwrap()
        })
    };
    let import = format!("{import} --final");
    put(9 << 20);
    assert_has(
        &cluster.command(&import).unwrap_err(),
        &["\"large\"", "region.entry_size"],
    );
    put(3_000_000);
    assert_has(
        &cluster.command(&import).unwrap(),
        &["etcd.request_size=3MiB"],
    );
}

#[test]
fn a_tenant_imports_only_into_its_own_keyspace_and_within_its_quota() {
    let cluster = Secured::start(
        &[],
        &[
            "keyspace create own",
            "keyspace create foreign",
            "keyspace quota own --storage 2MiB",
            "access grant front write --keyspace own",
        ],
    );
    let source = Source::start(tools::command("kube-etcd"), &[]);
    put_many(&source, 'd', 3, 1 << 20);
    let import = |keyspace: &str| {
        let from = &source.url;
        let line = format!("etcd import --keyspace {keyspace} --from {from} --final");
        cluster.run_as("front", &line)
    };
    assert_has(&import("foreign").unwrap_err(), &["front", "admin"]);
    assert_has(&import("own").unwrap_err(), &["storage quota of 2097152"]);
    cluster.admin("keyspace quota own --storage 0");
    assert_has(&import("own").unwrap(), &["3 keys"]);
}

#[test]
fn an_import_uses_tls_and_explains_what_it_cannot_copy() {
    let cluster = CLUSTER.get();
    let folder = tempfile::TempDir::new().unwrap();
    let [secured, closed] = &free_addresses(2)[..] else {
        unreachable!()
    };
    let (host, _) = secured.split_once(':').unwrap();
    Certificates::new(folder.path().to_owned(), vec![host.into()]);
    let folder = folder.path().display();
    let mut etcd = tools::command("kube-etcd");
    etcd.args([
        format!("--cert-file={folder}/server.pem"),
        format!("--key-file={folder}/server-key.pem"),
        format!("--trusted-ca-file={folder}/ca.pem"),
        "--client-cert-auth".into(),
    ]);
    let source = Source::start(etcd, &[format!("https://{secured}")]);
    let import = |from: &str| format!("etcd import --keyspace over-tls --final --from {from}");
    fails(&cluster, &import(&format!("http://{closed}")), closed);
    fails(
        &cluster,
        &import(&format!("https://{secured}")),
        "--from-tls-ca",
    );

    let anonymous = import(&format!("https://{secured} --from-tls-ca {folder}/ca.pem"));
    fails(&cluster, &anonymous, "--from-tls-cert");

    let long = "k".repeat(8001);
    etcdctl(&source.url, &format!("put {long} 1")).unwrap();
    let over_tls = import(&format!(
        "https://{closed},https://{secured} --from-tls-ca {folder}/ca.pem --from-tls-cert {folder}/client.pem --from-tls-key {folder}/client-key.pem"
    ));
    fails(&cluster, &over_tls, "has 8001 bytes");
    etcdctl(&source.url, &format!("del {long}")).unwrap();
    etcdctl(&source.url, "put key 1").unwrap();
    assert_eq!(run_json(&cluster, &over_tls)[0]["keys"], 1);

    let other = Source::start(tools::command("kube-etcd"), &[]);
    fails(&cluster, &import(&other.url), "another etcd cluster");
    fails(&cluster, &import(&format!("http://{closed}")), closed);

    // The certificate's user would have no way in on fronts without TLS.
    etcdctl(&source.url, "user add root:secret").unwrap();
    etcdctl(&source.url, &format!("user add {NODE}:secret")).unwrap();
    etcdctl(&source.url, "user grant-role root root").unwrap();
    etcdctl(&source.url, &format!("user grant-role {NODE} root")).unwrap();
    etcdctl(&source.url, "auth enable").unwrap();
    fails(&cluster, &over_tls, "nobody could log in");

    // None of these failures has harmed the complete import.
    let backup = "--local --keyspace over-tls";
    run_json(
        &cluster,
        &format!("backup create {backup} --to {folder}/backup"),
    );
    let fronts = start_front(&cluster, "over-tls");
    fronts.wait_until_healthy();
    assert_eq!(etcdctl(&fronts.url(0), "get key").unwrap(), "key\n1\n");

    run_json(
        &cluster,
        &format!("restore {backup} --from {folder}/backup --into restored"),
    );
    fails(
        &cluster,
        &over_tls.replace("over-tls", "restored"),
        "name a new keyspace",
    );
}
