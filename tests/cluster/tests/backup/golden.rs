//! The repositories in `tests/cluster/data/backup-FORMAT.tar.gz`, which every later release must restore.
//!
//! `UPDATE_GOLDENFILES=1` writes that of the current format if it is missing.

use crate::earlier_release::{self, FORMAT_3, FORMAT_4, FORMAT_5};
use prost::Message;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::process::Command;
use yadkv_backup::format::{FORMAT, record};
use yadkv_client::Ttl;
use yadkv_client::proto::backuppb::Manifest;
use yadkv_test_kit::backup::*;

/// A century, in seconds.
const TTL_S: u64 = 3_155_760_000;

fn archive(format: impl Display) -> String {
    format!("{}/data/backup-{format}.tar.gz", env!("CARGO_MANIFEST_DIR"))
}

fn tar(mode: &str, format: impl Display, folder: &Path, rest: &[&str]) {
    let mut tar = Command::new("tar");
    assert!(
        tar.args([mode, &archive(format), "-C"])
            .arg(folder)
            .args(rest)
            .status()
            .unwrap()
            .success()
    );
}

/// Unpacks the repository of format 1, which has one backup, and returns its path.
pub(crate) fn unpack(folder: &Path) -> String {
    tar("-xzf", 1, folder, &[]);
    path(folder, "repository")
}

/// Writes a full backup, and an incremental one with every kind of change.
async fn generate() {
    let cluster = empty_cluster(&[]);
    let repository = path(cluster.folder.path(), "repository");
    let create = format!("backup create --local --to {repository} --incremental --keep-history 1h");
    let client = connect(&cluster, Some("DEFAULT")).await;
    put_raw(&client, &sample(20, 8)).await;
    put_txn(&client, &sample(3, 300)).await;
    run(&cluster, &create);
    client.raw().delete_range("key000006", "").await.unwrap();
    run(&cluster, "raw delete key000005");
    run(
        &cluster,
        &format!("raw put key000000 expiring --ttl {TTL_S}"),
    );
    put_txn(&client, &sample(4, 8)).await;
    run(&cluster, "txn delete key000003");
    run(&cluster, &create);
    tar(
        "-czf",
        FORMAT,
        cluster.folder.path(),
        &["--owner=0", "--group=0", "--numeric-owner", "repository"],
    );
}

/// Makes a repository of format 1 belong to another cluster, as if that one had written it.
fn change_owner(repository: &str, cluster_id: u64) {
    let header = format!("{{\"format\":1,\"cluster_id\":\"{cluster_id}\"}}\n");
    fs::write(format!("{repository}/repository.json"), header).unwrap();
    for file in files(format!("{repository}/manifests")) {
        let manifest: Manifest = record::decode(fs::read(&file).unwrap().into()).unwrap();
        let body = [
            &1_u32.to_le_bytes()[..],
            &Manifest {
                cluster_id,
                ..manifest
            }
            .encode_to_vec(),
        ]
        .concat();
        fs::write(
            file,
            [b"YADKVREC", &crc32c::crc32c(&body).to_le_bytes()[..], &body].concat(),
        )
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn format_1_is_restored_and_continued() {
    let folder = tempfile::tempdir().unwrap();
    let repository = unpack(folder.path());
    let cluster = empty_cluster(&[]);
    let taken_at = json(
        &cluster,
        &format!("backup list --local --from {repository}"),
    )[0]["taken_at"]
        .as_u64()
        .unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let output = run(&cluster, &format!("restore --local --from {repository}"));
    assert!(
        output.contains("setting gc.life = \"17m\" is not restored without --settings"),
        "{output}"
    );
    let shop = connect(&cluster, Some("shop")).await;
    assert!(raw_pairs(&shop).await == sample(20, 8) && txn_pairs(&shop).await == sample(3, 300));
    assert_eq!(
        raw_pairs(&connect(&cluster, None).await).await,
        sample(2, 0)
    );
    let ttl = connect(&cluster, Some("DEFAULT"))
        .await
        .raw()
        .ttl("expiring")
        .await
        .unwrap();
    assert!(
        matches!(ttl, Some(Ttl::Left(left)) if left.as_secs().abs_diff(taken_at + TTL_S - now) < 120),
        "{ttl:?}"
    );
    assert_eq!(cluster.ctl(&["rule"])[0]["name"], "orders");

    change_owner(&repository, shop.cluster_id());
    let (from, create) = (
        format!("--local --from {repository}"),
        format!("backup create --local --to {repository}"),
    );
    assert!(run(&cluster, &format!("{create} --incremental")).contains("has format 1"));
    put_raw(&shop, &sample(30, 8)).await;
    run(&cluster, &format!("{create} --incremental"));
    let listed = json(&cluster, &format!("backup list {from}"));
    assert_eq!(
        Vec::from_iter(listed.iter().map(|row| &row["kind"])),
        ["full", "full", "incremental"]
    );
    assert!(run(&cluster, &format!("backup verify {from}")).contains("backups checked: 3"));
    for (options, keys) in [
        (format!("--at {taken_at} --into old"), 20),
        ("--into new".into(), 30),
    ] {
        run(
            &cluster,
            &format!("restore {from} --keyspace shop {options}"),
        );
        let name = options.rsplit(' ').next().unwrap();
        assert!(contents(&cluster, name).await == (sample(keys, 8), sample(3, 300)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn format_2_is_restored() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !Path::new(&archive(FORMAT)).exists() {
        generate().await;
    }
    let cluster = empty_cluster(&[]);
    tar("-xzf", 2, cluster.folder.path(), &[]);
    let from = format!(
        "--local --from {}",
        path(cluster.folder.path(), "repository")
    );
    let window = &json(&cluster, &format!("backup list --windows {from}"))[0];
    run(
        &cluster,
        &format!("restore {from} --at {}", window["from_ts"]),
    );
    assert!(contents(&cluster, "DEFAULT").await == (sample(20, 8), sample(3, 300)));
    run(&cluster, &format!("restore {from} --replace"));
    let mut raw = sample(5, 8);
    raw.insert("key000000".into(), "expiring".into());
    assert_eq!(contents(&cluster, "DEFAULT").await, (raw, sample(3, 8)));
    assert!(
        run(&cluster, "raw ttl key000000")
            .trim()
            .parse::<u64>()
            .unwrap()
            > TTL_S / 2
    );
}

/// The repository has a full and an incremental backup of API V1 and two keyspaces.
#[test]
fn the_backups_of_0_3_are_restored_and_copied() {
    let cluster = empty_cluster(&[]);
    tar("-xzf", "0.3", cluster.folder.path(), &[]);
    let [original, copy] = ["backups", "copy"].map(|name| path(cluster.folder.path(), name));
    run(
        &cluster,
        &format!("backup copy --local --from {original} --to {copy}"),
    );
    for repository in [original, copy] {
        run(
            &cluster,
            &format!("restore --local --from {repository} --replace"),
        );
        assert_eq!(earlier_release::contents(&cluster.pd(), "shop"), FORMAT_3);
    }
}

/// The repository has a full and an incremental backup, which include the keyspace of an etcd front.
#[test]
fn the_backups_of_0_4_are_restored() {
    let cluster = empty_cluster(&[]);
    tar("-xzf", "0.4", cluster.folder.path(), &[]);
    let repository = path(cluster.folder.path(), "backups");
    let output = run(&cluster, &format!("restore --local --from {repository}"));
    assert!(output.contains("has no access policy"), "{output}");
    assert_eq!(earlier_release::contents(&cluster.pd(), "shop"), FORMAT_4);
}

/// The repository has a full and an incremental backup, with an access policy and keys that expire.
#[test]
fn the_backups_of_0_5_are_restored() {
    let cluster = empty_cluster(&[]);
    tar("-xzf", "0.5", cluster.folder.path(), &[]);
    let repository = path(cluster.folder.path(), "backups");
    run(&cluster, &format!("restore --local --from {repository}"));
    assert_eq!(earlier_release::contents(&cluster.pd(), "shop"), FORMAT_5);
    earlier_release::assert_grant_of_app(&cluster.pd());
    earlier_release::assert_counters_and_expiries_of_0_5(&cluster.pd());
}
