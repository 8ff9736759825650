//! What the console shows of a continuous backup.

use std::fs;
use std::path::Path;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::browser::{Driver, wait_for_text};

#[tokio::test(flavor = "multi_thread")]
async fn the_console_shows_the_windows_and_a_new_gap() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = empty_cluster(&[&destination(&path(folder.path(), "backups"))]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    put_raw(&client, &sample(100, 100)).await;
    run(
        &cluster,
        "backup schedule always --to nightly --continuous --keep 7d",
    );
    wait_until_restorable(&cluster, "DEFAULT", checkpoint(&client).await);
    // A restore into the live keyspace is not a change that the backup can follow.
    run(
        &cluster,
        "restore --from nightly --keyspace DEFAULT --replace",
    );
    wait_until_restorable(&cluster, "DEFAULT", checkpoint(&client).await);
    wait_for_metric(&cluster, "yadkv_pd_backup_recent_gaps", 0);

    let driver = Driver::start();
    let browser = driver.browser().await;
    browser
        .goto(&format!("http://{}/", cluster.endpoints[0]))
        .await
        .unwrap();
    wait_for_text(&browser, "#windows", |text| {
        ["nightly restorable", "nightly gap", "DEFAULT"]
            .iter()
            .all(|part| text.contains(part))
    })
    .await;
    wait_for_text(&browser, "#troubles", |text| text.contains("has a new gap")).await;
    browser
        .execute(
            "document.getElementById('backups').scrollIntoView(false)",
            Vec::new(),
        )
        .await
        .unwrap();
    let screenshot = Path::new(env!("CARGO_TARGET_TMPDIR")).join("console-backups.png");
    fs::write(screenshot, browser.screenshot().await.unwrap()).unwrap();
    browser.close().await.unwrap();
}
