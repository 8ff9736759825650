//! CoreDNS answers from the records that its etcd plugin reads, before and after a takeover.

use super::CLUSTER;
use crate::support::daemon::Daemon;
use std::fs;
use tempfile::TempDir;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::tools::{command, long_test_command, run};
use yadkv_test_kit::{assert_has, eventually_ok, free_addresses, outcome};

#[test]
#[ignore = "needs CoreDNS; `make test-long` runs it"]
fn coredns_serves_records_through_a_takeover() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    let urls = fronts.urls();
    let etcdctl = |args: &[&str]| {
        run(command("etcdctl-3.4")
            .args(["--endpoints", &urls])
            .args(args))
    };
    etcdctl(&[
        "put",
        "/skydns/test/shop/web/a",
        r#"{"host":"192.0.2.1","port":80}"#,
    ]);
    etcdctl(&[
        "put",
        "/skydns/test/shop/web/b",
        r#"{"host":"192.0.2.2","port":81}"#,
    ]);
    etcdctl(&[
        "put",
        "/skydns/test/shop/motto",
        r#"{"text":"always open"}"#,
    ]);

    let address = free_addresses(1).remove(0);
    let (host, port) = address.split_once(':').unwrap();
    let folder = TempDir::new().unwrap();
    let endpoints = urls.replace(',', " ");
    let config = format!(
        "shop.test:{port} {{\n bind {host}\n errors\n etcd {{\n endpoint {endpoints}\n }}\n}}\n"
    );
    fs::write(folder.path().join("Corefile"), config).unwrap();
    let mut coredns = long_test_command("coredns-1.8");
    let _coredns = Daemon::start(coredns.current_dir(&folder), folder.path().join("log"));

    let dig = |query: &str| {
        let mut dig = long_test_command("dig");
        dig.args([&format!("@{host}"), "-p", port])
            .args(query.split(' '));
        outcome(&dig.output().unwrap())
    };
    let wait_for_answers = |query: &str, expected: &[&str]| {
        eventually_ok(&format!("{query} is {expected:?}"), TIMEOUT, || {
            let output = dig(&format!("+short {query}"))?;
            let mut answers = Vec::from_iter(output.lines());
            answers.sort_unstable();
            if answers != expected {
                return Err(output);
            }
            Ok(())
        });
    };
    wait_for_answers("web.shop.test A", &["192.0.2.1", "192.0.2.2"]);
    wait_for_answers("b.web.shop.test SRV", &["10 100 81 b.web.shop.test."]);
    wait_for_answers("motto.shop.test TXT", &[r#""always open""#]);
    assert_has(&dig("mail.shop.test A").unwrap(), &["NXDOMAIN"]);

    fronts.kill_leader();
    etcdctl(&["del", "/skydns/test/shop/web/a"]);
    etcdctl(&["put", "/skydns/test/shop/web/c", r#"{"host":"192.0.2.3"}"#]);
    wait_for_answers("web.shop.test A", &["192.0.2.2", "192.0.2.3"]);
    assert_has(&dig("a.web.shop.test A").unwrap(), &["NXDOMAIN"]);
    fronts.assert_no_crashes();
}
