//! Copies of a destination, and the repair of a damaged catalog.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use yadkv_test_kit::assert_has;
use yadkv_test_kit::backup::*;

/// Copies some entries of one directory into another, as `rsync` would.
fn copy(from: &str, to: &str, names: &[&str]) {
    fs::create_dir_all(to).unwrap();
    let sources = names.iter().map(|name| format!("{from}/{name}"));
    // A file that is being written may vanish, which `cp` reports and skips.
    Command::new("cp")
        .arg("-r")
        .args(sources)
        .arg(to)
        .status()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_destination_that_is_copied_in_name_order_restores_the_times_that_it_has() {
    let folder = tempfile::tempdir().unwrap();
    let [live, copied] = ["live", "copied"].map(|name| path(folder.path(), name));
    let cluster = empty_cluster(&[&destination(&live)]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    run(&cluster, "backup schedule always --to nightly --continuous");
    wait_until_restorable(&cluster, "DEFAULT", 0);
    run(&cluster, "raw put key early");
    let early = checkpoint(&client).await;
    wait_until_restorable(&cluster, "DEFAULT", early);
    copy(&live, &copied, &["data"]);
    run(&cluster, "raw put key late");
    run(&cluster, "ctl keyspace create recent");
    let late = checkpoint(&client).await;
    wait_until_restorable(&cluster, "DEFAULT", late);
    wait_until_restorable(&cluster, "recent", 0);
    copy(&live, &copied, &["head", "manifests", "repository.json"]);
    run(&cluster, "backup schedule always --remove");

    let restore = format!("restore --local --from {copied} --replace");
    for options in [format!(" --at {late}"), String::new()] {
        fails(&cluster, &format!("{restore}{options}"), "is missing");
        assert_eq!(run(&cluster, "raw get key"), "late\n");
    }
    run(&cluster, &format!("{restore} --exact --at {early}"));
    assert_eq!(run(&cluster, "raw get key"), "early\n");
    let restore = format!("{restore} --or-earlier");
    // `rsync` lists the files first, so its head can name a manifest that it does not copy.
    for is_head_ahead in [false, true] {
        if is_head_ahead {
            let mut manifests = files(format!("{copied}/manifests"));
            manifests.sort();
            let kept = manifests.len() - 3;
            manifests[kept..]
                .iter()
                .for_each(|file| fs::remove_file(file).unwrap());
            fs::copy(format!("{live}/head"), format!("{copied}/head")).unwrap();
        }
        assert_has(
            &run(&cluster, &format!("{restore} --dry-run")),
            &["warning: ", "is missing, so"],
        );
        if !is_head_ahead {
            run(&cluster, "raw put key changed");
            run(&cluster, &restore);
            assert_eq!(run(&cluster, "raw get key"), "early\n");
        }
    }
}

#[test]
fn a_copy_is_consistent_and_incremental_and_outlasts_the_pruning_of_its_source() {
    let folder = tempfile::tempdir().unwrap();
    let [live, offsite, third] = ["live", "offsite", "third"].map(|name| path(folder.path(), name));
    let setting =
        format!(r#"backup.destinations={{nightly={{url="{live}"}},offsite={{url="{offsite}"}}}}"#);
    let cluster = empty_cluster(&[&setting]);
    let back_up = |value: &str, options: &str| {
        run(&cluster, &format!("raw put key {value}"));
        json(
            &cluster,
            &format!("backup create --to nightly --keep-history 1h{options}"),
        )[0]["id"]
            .clone()
    };
    let copy = "backup copy --from nightly --to offsite";
    let first = back_up("first", "");
    assert_has(&run(&cluster, copy), &["backups in the copy: 1"]);
    assert_has(&run(&cluster, copy), &["copied 0 objects"]);
    let second = back_up("second", " --incremental");
    let new_objects = files(format!("{live}/data/{second}")).len();
    assert_has(
        &run(&cluster, copy),
        &[&format!("copied {new_objects} objects")],
    );

    let [damaged, newest] = ["third", "fourth"].map(|value| back_up(value, ""));
    let is_data = |file: &std::path::PathBuf| fs::read(file).unwrap().starts_with(b"YADKVDAT");
    let file = files(format!("{live}/data/{damaged}"))
        .into_iter()
        .find(is_data)
        .unwrap();
    fs::write(&file, vec![0; fs::read(&file).unwrap().len()]).unwrap();
    fails(
        &cluster,
        copy,
        &format!("backup {damaged} and those that continue it are not copied"),
    );
    run(&cluster, "backup prune --from nightly --keep 0s --grace 0s");
    run(&cluster, copy);
    assert_eq!(
        listed_ids(&cluster, "backup list --from offsite"),
        [first, second.clone(), newest]
    );

    try_run(
        "127.0.0.1:1",
        &format!("backup copy --local --from {offsite} --to {third}"),
    )
    .unwrap();
    run(&cluster, &format!("backup verify --local --from {third}"));
    run(
        &cluster,
        &format!("restore --local --from {third} --replace --backup {second}"),
    );
    assert_eq!(run(&cluster, "raw get key"), "second\n");
}

#[test]
fn a_damaged_manifest_names_the_repair_which_says_what_it_gives_up() {
    let cluster = empty_cluster(&[]);
    let repository = path(cluster.folder.path(), "backups");
    let (from, create) = (
        format!("--local --from {repository}"),
        format!("backup create --local --to {repository}"),
    );
    let [kept, lost] = ["kept", "lost"].map(|value| {
        run(&cluster, &format!("raw put key {value}"));
        json(&cluster, &create)[0]["id"].clone()
    });
    let newest = files(format!("{repository}/manifests"))
        .into_iter()
        .max()
        .unwrap();
    fs::write(newest, "damaged").unwrap();
    let list = format!("backup list {from}");
    let (prune, restore) = (
        format!("backup prune {from} --keep 1h"),
        format!("restore {from} --replace"),
    );
    for line in [&list, &create, &prune, &restore] {
        fails(&cluster, line, "yadkv backup repair");
    }
    let gives_up = format!("gives up backup {lost}");
    assert_has(
        &run(&cluster, &format!("backup repair {from} --dry-run")),
        &[&gives_up, "nothing was changed"],
    );
    fails(&cluster, &list, "yadkv backup repair");
    assert_has(
        &run(&cluster, &format!("backup repair {from}")),
        &[&gives_up],
    );
    assert_eq!(json(&cluster, &restore)[0]["backup_id"], kept);
    assert_eq!(run(&cluster, "raw get key"), "kept\n");
    for line in [&create, &prune, &format!("backup verify {from}")] {
        run(&cluster, line);
    }
    assert_has(
        &run(&cluster, &format!("backup repair {from}")),
        &["the catalog is intact"],
    );

    for file in files(format!("{repository}/manifests")) {
        fs::write(file, "damaged").unwrap();
    }
    fails(
        &cluster,
        &format!("backup repair {from}"),
        "no earlier manifest can be read",
    );
}

#[test]
fn backups_and_exports_are_private_unless_the_directory_is_shared_with_its_group() {
    let cluster = empty_cluster(&[]);
    let [new, open, shared, exports] =
        ["new", "open", "shared", "exports"].map(|name| path(cluster.folder.path(), name));
    for (directory, mode) in [(&open, 0o755), (&shared, 0o2770), (&exports, 0o755)] {
        fs::create_dir(directory).unwrap();
        fs::set_permissions(directory, fs::Permissions::from_mode(mode)).unwrap();
    }
    run(&cluster, "raw put key value");
    for directory in [&new, &open, &shared] {
        run(&cluster, &format!("backup create --local --to {directory}"));
    }
    run(&cluster, &format!("raw export --out {exports}/keys.tsv"));
    let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for (directory, expected) in [
        (&new, 0o600),
        (&open, 0o600),
        (&shared, 0o640),
        (&exports, 0o600),
    ] {
        assert!(!files(directory).is_empty());
        for file in files(directory) {
            assert_eq!(mode(&file), expected, "{file:?}");
        }
    }
    assert_eq!(
        [new, format!("{open}/data")].map(|directory| mode(directory.as_ref())),
        [0o700; 2]
    );
}

#[test]
fn a_file_that_verify_has_found_corrupt_counts_as_lost_until_it_is_put_back() {
    let cluster = empty_cluster(&[]);
    let [repository, intact, key] =
        ["backups", "intact", "key"].map(|name| path(cluster.folder.path(), name));
    let from = format!("--local --from {repository}");
    let back_up = |value: &str, options: &str| {
        run(&cluster, &format!("raw put key {value}"));
        json(
            &cluster,
            &format!("backup create --local --to {repository}{options}"),
        )
        .remove(0)
    };
    let (older, newer) = (back_up("older", ""), back_up("newer", " --keep-history 1h"));
    let copy = format!("backup copy {from} --to {intact}");
    fails(
        &cluster,
        &format!("{copy} --recipient {}", generate_key(&key)),
        "a copy cannot encrypt",
    );
    run(&cluster, &copy);
    let is_data = |file: &std::path::PathBuf| fs::read(file).unwrap().starts_with(b"YADKVDAT");
    let file = files(format!("{repository}/data/{}", newer["id"]))
        .into_iter()
        .find(is_data)
        .unwrap();
    fs::write(&file, vec![0; fs::read(&file).unwrap().len()]).unwrap();
    let restore = format!("restore {from} --replace");
    fails(&cluster, &restore, "run `yadkv backup verify`");
    fails(&cluster, &format!("backup verify {from}"), "is corrupt");

    fails(
        &cluster,
        &format!("backup prune {from} --keep 0s --grace 0s"),
        "The older backups stay",
    );
    fails(&cluster, &restore, "pass --or-earlier to take");
    assert_eq!(
        json(&cluster, &format!("{restore} --or-earlier"))[0]["backup_id"],
        older["id"]
    );
    assert_has(
        &back_up("newest", " --incremental")["notes"].to_string(),
        &["this is a full backup"],
    );
    run(
        &cluster,
        &format!("backup copy --local --from {intact} --to {repository}"),
    );
    run(&cluster, &format!("{restore} --backup {}", newer["id"]));
    assert_eq!(run(&cluster, "raw get key"), "newer\n");
    run(&cluster, &format!("backup verify {from}"));
}

#[test]
fn a_continuous_backup_that_has_lost_a_file_ends_so_that_a_full_one_follows() {
    let folder = tempfile::tempdir().unwrap();
    let repository = path(folder.path(), "backups");
    let mut cluster = empty_cluster(&[&destination(&repository)]);
    run(&cluster, "raw put key value");
    run(&cluster, "backup schedule always --to nightly --continuous");
    let job = wait_for_job(&cluster, "the backup streams", |job| {
        !job["restorable_at"].is_null()
    });
    let is_data = |file: &std::path::PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.starts_with(b"YADKVDAT"))
    };
    for file in files(format!("{repository}/data"))
        .into_iter()
        .filter(is_data)
    {
        fs::remove_file(file).unwrap();
    }
    // A coordinator looks when it begins, and then every hour.
    let coordinator = (0..3).find(|place| job["coordinator_store"] == cluster.store_id(*place));
    cluster.stores[coordinator.unwrap()].kill();
    let failed = wait_for_job(&cluster, "the backup fails", |job| job["state"] == "failed");
    assert_has(failed["error"].as_str().unwrap(), &["is missing"]);
}
