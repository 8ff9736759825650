//! The repository in `tests/data/backup-1.tar.gz`, which every later release must restore.
//!
//! `UPDATE_GOLDENFILES=1` writes it only if it is missing. A new format gets a new file beside it.

use crate::fixture::*;
use std::path::Path;
use std::process::Command;
use yadkv_client::Ttl;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/data/backup-1.tar.gz");
/// A century, in seconds.
const TTL_S: u64 = 3_155_760_000;

fn tar(mode: &str, folder: &Path, rest: &[&str]) {
    let mut tar = Command::new("tar");
    assert!(
        tar.args([mode, ARCHIVE, "-C"])
            .arg(folder)
            .args(rest)
            .status()
            .unwrap()
            .success()
    );
}

/// Unpacks the repository, which has one backup, and returns its path.
pub(crate) fn unpack(folder: &Path) -> String {
    tar("-xzf", folder, &[]);
    path(folder, "repository")
}

async fn generate() {
    let cluster = empty_cluster(&[]);
    run(&cluster, "ctl keyspace create shop");
    set_rule(&cluster, 1, 3);
    run(&cluster, "ctl config set gc.life=17m");
    run(&cluster, &format!("raw put expiring value --ttl {TTL_S}"));
    let shop = connect(&cluster, Some("shop")).await;
    put_raw(&shop, &sample(20, 8)).await;
    put_txn(&shop, &sample(3, 300)).await;
    put_raw(&connect(&cluster, None).await, &sample(2, 0)).await;
    run(
        &cluster,
        &format!(
            "backup create --local --to {}",
            path(cluster.folder.path(), "repository")
        ),
    );
    tar(
        "-czf",
        cluster.folder.path(),
        &["--owner=0", "--group=0", "--numeric-owner", "repository"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn format_1_is_restored() {
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !Path::new(ARCHIVE).exists() {
        generate().await;
    }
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
}
