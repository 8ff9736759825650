//! The time that a restore takes for each keyspace: behind fences, after deletions, and after the last backup.

use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::doctor::Diagnosis;
use yadkv_test_kit::{Cluster, assert_has, eventually};

/// Begins a migration into the keyspace `new`, which stays fenced.
fn fence_new(cluster: &Cluster) -> String {
    let from = format!("--from-pd {} --from-keyspace DEFAULT", cluster.pd());
    let migrate = format!("migrate {from} --keyspace new --kind raw --replace");
    run(cluster, &migrate);
    migrate
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_keyspace_does_not_hold_the_others_of_a_continuous_backup_back() {
    let folder = tempfile::tempdir().unwrap();
    let setting = destination(&path(folder.path(), "backups"));
    let source = empty_cluster(&[&setting]);
    run(&source, "ctl keyspace create new");
    run(&source, "raw put key before --keyspace new");
    run(&source, "raw put key before");
    run(&source, "backup schedule always --to nightly --continuous");
    wait_until_restorable(&source, "new", 0);
    fence_new(&source);
    run(&source, "raw put key after");
    let written = checkpoint(&connect(&source, Some("DEFAULT")).await).await;
    wait_until_restorable(&source, "DEFAULT", written);

    let target = empty_cluster(&[&setting]);
    wait_for_metric(&source, "yadkv_pd_backup_omitted_key_spaces", 0);
    fails(
        &target,
        "restore --from nightly --replace",
        "keyspace new was fenced during",
    );
    let job = &json(
        &target,
        "restore --from nightly --replace --settings --or-earlier",
    )[0];
    assert_eq!(run(&target, "raw get key"), "after\n");
    assert_eq!(run(&target, "raw get key --keyspace new"), "before\n");
    let names = [0, 1].map(|number| &job["restored"][number]["keyspaces"]);
    assert_eq!(names, [&json!(["new"]), &json!(["DEFAULT"])], "{job}");

    let at = format!("restore --from nightly --replace --at {written}");
    fails(
        &target,
        &at,
        "for keyspace new: its newest restorable time is",
    );
    assert_has(
        &run(&target, &format!("{at} --or-earlier")),
        &["get an earlier time: keyspace new"],
    );
}

#[test]
fn a_backup_saves_what_is_not_fenced_and_fails() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = empty_cluster(&[&destination(&path(folder.path(), "backups"))]);
    run(&cluster, "ctl keyspace create new");
    run(&cluster, "raw put key first --keyspace new");
    run(&cluster, "raw put key first");
    let create = "backup create --to nightly --incremental";
    run(&cluster, create);
    let migrate = fence_new(&cluster);
    run(&cluster, "raw put key second");
    run(&cluster, "txn put order 1 --keyspace new");
    let output = try_run(&cluster.pd(), create).unwrap_err();
    assert_has(
        &output,
        &["has fenced them: keyspace new", "is saved, but lacks"],
    );
    let listed = &json(&cluster, "backup list --from nightly")[1];
    assert_eq!(
        (&listed["state"], &listed["omitted"]["keyspaces"]),
        (&json!("partial"), &json!(["new"]))
    );
    let restore_part = format!(
        "restore --from nightly --keyspace new --into part --backup {}",
        listed["id"]
    );
    fails(
        &cluster,
        &format!("{restore_part} --replace"),
        "No key was changed",
    );
    fails(
        &cluster,
        &restore_part,
        "the first in the raw keys of keyspace part",
    );
    assert_eq!(run(&cluster, "txn scan --keyspace part"), "order\t1\n");
    assert_has(
        &run(&cluster, "backup list --from nightly"),
        &["leaves out these fenced key spaces: new"],
    );
    assert_has(
        &Diagnosis::of(&cluster).problems("backups"),
        &["leaves out a fenced keyspace"],
    );
    wait_for_metric(&cluster, "yadkv_pd_backup_omitted_key_spaces", 0);
    eventually("the backup releases its barrier", TIMEOUT, || {
        (cluster.ctl(&["gc"])[0]["barriers"] == json!([])).then_some(())
    });

    // The only whole backup of the fenced keyspace outlasts a newer one of the cluster.
    fails(
        &cluster,
        "backup create --to nightly",
        "is saved, but lacks",
    );
    run(&cluster, "backup prune --from nightly --keep 0s --grace 0s");
    let restore = "restore --from nightly --keyspace new --into copy";
    fails(&cluster, restore, "pass --or-earlier to take");
    run(&cluster, &format!("{restore} --or-earlier"));
    assert_eq!(run(&cluster, "raw get key --keyspace copy"), "first\n");

    run(&cluster, &format!("{migrate} --final"));
    assert!(!run(&cluster, create).contains("fenced"));
    assert_eq!(Diagnosis::of(&cluster).problems("backups"), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_time_needs_a_flag_and_is_announced_first_with_the_deletions() {
    let cluster = empty_cluster(&[]);
    let repository = path(cluster.folder.path(), "backups");
    put_raw(
        &connect(&cluster, Some("DEFAULT")).await,
        &sample(1000, 1000),
    )
    .await;
    run(
        &cluster,
        &format!("backup create --local --to {repository}"),
    );
    run(&cluster, "raw put live value");
    let exactly =
        format!("restore --local --from {repository} --replace --at 2037-01-01T00:00:00Z");
    for line in [exactly.clone(), format!("{exactly} --exact")] {
        assert_has(
            &try_run(&cluster.pd(), &line).unwrap_err(),
            &[
                "its newest restorable time is",
                "--or-earlier",
                "No key was changed",
            ],
        );
    }
    let restore = format!("{exactly} --or-earlier");
    let announcement = [
        "the data is that of",
        "no backup has 2037-01-01T00:00:00.000Z, so these get an earlier time",
        "--replace deletes: the raw keys of keyspace DEFAULT\n",
    ];
    assert_has(
        &run(&cluster, &format!("{restore} --dry-run")),
        &announcement,
    );
    fails(
        &cluster,
        &format!("{restore} --keyspace DEFAULT --into a/b --dry-run"),
        "a keyspace name must",
    );

    // An unset variable in a script must not turn into the live keyspace or the newest time.
    let live = format!("restore --local --from {repository} --replace --keyspace DEFAULT");
    for options in ["--into=", "--backup 0", "--at 1970-01-01T00:00:00Z"] {
        fails(&cluster, &format!("{live} {options}"), "");
    }

    // At this rate, the reading of the backup that precedes the deletion does not end during the test.
    let mut slow = command(&cluster.pd(), &format!("{restore} --rate 1"));
    let mut slow = Background(slow.stdout(Stdio::piped()).spawn().unwrap());
    let mut output = BufReader::new(slow.0.stdout.take().unwrap());
    let mut text = String::new();
    while !text.contains("--replace deletes") {
        assert_ne!(output.read_line(&mut text).unwrap(), 0, "{text}");
    }
    assert_has(&text, &announcement);
    assert_eq!(run(&cluster, "raw get live"), "value\n");
    drop(slow);

    run(&cluster, &restore);
    fails(&cluster, "raw get live", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_means_the_keyspace_that_had_it_and_a_deleted_one_comes_back_as_it_last_was() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = empty_cluster(&[&destination(&path(folder.path(), "backups"))]);
    let default = connect(&cluster, Some("DEFAULT")).await;
    let put = |keyspace: &str, value: &str| {
        for kind in ["raw", "txn"] {
            run(
                &cluster,
                &format!("{kind} put key {value} --keyspace {keyspace}"),
            );
        }
    };
    for name in ["shop", "blog"] {
        run(&cluster, &format!("ctl keyspace create {name}"));
        put(name, "first");
    }
    run(&cluster, "backup create --to nightly");
    run(&cluster, "backup schedule always --to nightly --continuous");
    wait_until_restorable(&cluster, "shop", 0);
    put("shop", "last");
    let before_reuse = checkpoint(&default).await;
    delete_keyspace(&cluster, "shop");
    run(&cluster, "ctl keyspace create shop");
    put("shop", "reused");
    put("blog", "last");
    delete_keyspace(&cluster, "blog");
    // The stores have removed the keys by then.
    let after_removal = default.timestamp().await.unwrap().version() + (20_000 << 18);
    wait_until_restorable(&cluster, "shop", after_removal);

    let plan = run(&cluster, "restore --from nightly --replace --dry-run");
    assert_has(
        &plan,
        &["are restored only if --keyspace names them: keyspace blog"],
    );
    for (options, target, expected) in [
        ("blog".to_owned(), "blog", "last"),
        (
            format!("shop --into old --exact --at {before_reuse}"),
            "old",
            "last",
        ),
        ("shop --into new".to_owned(), "new", "reused"),
        ("deleted-1 --into first".to_owned(), "first", "last"),
    ] {
        run(
            &cluster,
            &format!("restore --from nightly --keyspace {options}"),
        );
        for kind in ["raw", "txn"] {
            let found = run(&cluster, &format!("{kind} get key --keyspace {target}"));
            assert_eq!(found.trim(), expected, "{kind} after {options}");
        }
    }

    // A live keyspace with the name by which the backup knows the deleted one hides neither of them.
    run(&cluster, "restore --from nightly --keyspace deleted-1");
    run(&cluster, "raw put key live --keyspace deleted-1");
    wait_until_restorable(&cluster, "deleted-1", checkpoint(&default).await);
    for (options, expected) in [
        ("deleted-1".to_owned(), "live\n"),
        (format!("shop --at {before_reuse}"), "last\n"),
    ] {
        run(
            &cluster,
            &format!("restore --from nightly --replace --into copy --keyspace {options}"),
        );
        assert_eq!(run(&cluster, "raw get key --keyspace copy"), expected);
    }
}

#[test]
fn an_incremental_backup_becomes_a_full_one_unless_its_whole_chain_is_usable() {
    let cluster = empty_cluster(&[]);
    let [repository, old, new] =
        ["backups", "old", "new"].map(|name| path(cluster.folder.path(), name));
    let recipients = [generate_key(&old), generate_key(&new)];
    let back_up = |recipient: &str, value: &str| {
        run(&cluster, &format!("raw put {value} {value}"));
        let options = format!("--incremental --keep-history 1h --recipient {recipient}");
        run(
            &cluster,
            &format!("backup create --local --to {repository} {options}"),
        );
        json(
            &cluster,
            &format!("backup list --local --from {repository}"),
        )
        .pop()
        .unwrap()
    };
    let restore = format!("restore --local --from {repository} --replace --identity {new}");
    back_up(&recipients[0], "a");
    let full = back_up(&recipients[1], "b");
    run(&cluster, &restore);
    assert_eq!(
        [&full["kind"], &back_up(&recipients[1], "c")["kind"]],
        ["full", "incremental"]
    );

    let is_data = |file: &std::path::PathBuf| std::fs::read(file).unwrap().starts_with(b"age-");
    let lost = files(format!("{repository}/data/{}", full["id"]))
        .into_iter()
        .find(is_data);
    std::fs::remove_file(lost.unwrap()).unwrap();
    assert_eq!(back_up(&recipients[1], "d")["kind"], "full");
    run(&cluster, &restore);
    assert_eq!(run(&cluster, "raw scan").lines().count(), 4);
}
