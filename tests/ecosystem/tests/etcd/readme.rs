//! The README's commands for etcd's API work, with free addresses in place of the default ones.

use super::CLUSTER;
use super::source::etcdctl;
use crate::support::daemon::Daemon;
use yadkv_test_kit::backup::command;
use yadkv_test_kit::free_addresses;

#[test]
fn etcdctl_uses_a_front_as_the_readme_shows() {
    let readme = include_str!("../../../../README.md");
    let cluster = CLUSTER.get();
    let address = free_addresses(1).remove(0);
    let start = readme.lines().find(|line| line.starts_with("yadkv etcd "));
    let (start, _) = start.unwrap()["yadkv ".len()..].split_once(" &").unwrap();
    let mut front = command(&cluster.pd(), &format!("{start} --addr {address}"));
    let _front = Daemon::start(&mut front, cluster.folder.path().join("readme.log"));

    let mut printed = Vec::new();
    for line in readme.lines() {
        if let Some(rest) = line.strip_prefix("etcdctl --endpoints 127.0.0.1:12379 ") {
            let words = rest.split('#').next().unwrap().trim_end();
            printed.push(etcdctl(&address, words).unwrap());
        }
    }
    assert_eq!(printed, ["OK\n", "hello\n"]);
}
