//! The backups, restores and imports that tenants run themselves.

use crate::access::{TIMEOUT, assert_fails};
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::{assert_has, eventually};

fn start() -> Secured {
    let commands = [
        "keyspace create shop",
        "keyspace create blog",
        "access grant shop write --keyspace shop",
        "access grant shop barrier",
    ];
    // A keyspace is full only once its regions have reported their sizes.
    Secured::start(&["region.heartbeat_interval=1s"], &commands)
}

#[test]
fn a_tenants_backup_does_not_replace_that_of_the_cluster() {
    let cluster = start();
    let folder = cluster.folder.path().join("backups").display().to_string();
    let admin = |command: &str| cluster.run_as(NODE, command).unwrap();
    admin("raw put --keyspace blog key value");
    admin(&format!("backup create --local --to {folder}"));
    let own = cluster.run_as(
        "shop",
        &format!("backup create --local --to {folder} --keep-history 26h"),
    );
    assert_has(
        &own.unwrap(),
        &[
            "has a grant: shop",
            "the history is not kept",
            "at most 24 hours",
        ],
    );

    admin(&format!("backup prune --local --from {folder} --keep 1ms"));
    admin(&format!(
        "restore --local --from {folder} --keyspace blog --into copy"
    ));
    assert_eq!(admin("raw get --keyspace copy key"), "value\n");
}

#[test]
fn a_load_beyond_the_storage_quota_deletes_nothing() {
    let cluster = start();
    let shop = |command: &str| cluster.run_as("shop", command);
    let [folder, file] =
        ["backups", "small.tsv"].map(|name| cluster.folder.path().join(name).display().to_string());
    let value = "v".repeat(4096);
    shop(&format!("raw put --keyspace shop key {value}")).unwrap();
    shop(&format!(
        "backup create --local --to {folder} --keyspace shop"
    ))
    .unwrap();
    cluster.admin("keyspace quota shop --storage 1KiB");

    let restore = format!("restore --local --from {folder} --keyspace shop --replace");
    for command in [format!("{restore} --dry-run"), restore] {
        assert_fails(shop(&command), "has a storage quota of 1024 bytes");
    }
    // These keys would fit, but the stores refuse them for as long as the keyspace is reported as full.
    eventually("the keyspace is full", TIMEOUT, || {
        shop("raw put --keyspace shop more value").err()
    });
    std::fs::write(&file, "a\t1\nz\t2\n").unwrap();
    assert_fails(
        shop(&format!(
            "raw import --keyspace shop --bulk --replace {file}"
        )),
        "nothing was changed",
    );
    assert_eq!(
        shop("raw get --keyspace shop key").unwrap().trim_end(),
        value
    );
}
