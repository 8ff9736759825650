//! Export and import of transactional keys and of TTLs, and bulk import.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::Write;
use std::process::Stdio;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::{assert_has, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn transactional_keys_round_trip_through_a_file() {
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    let mut pairs = sample(3000, 40);
    pairs.extend(sample(10, 1000));
    put_txn(&connect(&cluster, Some("DEFAULT")).await, &pairs).await;
    run(&cluster, &format!("txn export --out {file}"));
    assert_eq!(
        run(&cluster, "txn export"),
        fs::read_to_string(&file).unwrap()
    );
    assert_eq!(
        run(&cluster, "txn export key000001 key000003")
            .lines()
            .count(),
        2
    );
    assert_eq!(cluster.ctl(&["gc"])[0]["barriers"], serde_json::json!([]));
    for (keyspace, option) in [("live", ""), ("bulk", " --bulk")] {
        run(&cluster, &format!("ctl keyspace create {keyspace}"));
        assert_eq!(
            run(
                &cluster,
                &format!("txn import {file} --keyspace {keyspace}{option}")
            ),
            "3000 records imported\n"
        );
        let client = connect(&cluster, Some(keyspace)).await;
        assert!(txn_pairs(&client).await == pairs && raw_pairs(&client).await.is_empty());
    }
    let spreadsheet = "\u{feff}\"größe\"\t\"a \"\"b\"\"\"\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    fs::write(&file, Vec::from_iter(spreadsheet)).unwrap();
    run(&cluster, &format!("txn import {file}"));
    assert_eq!(run(&cluster, "txn get größe"), "a \"b\"\n");
    fs::write(&file, "a\t1\nx\\x00b\t2\n").unwrap();
    fails(
        &cluster,
        &format!("txn import {file} --api v1 --bulk"),
        "line 2: key \"x\\x00b\" has the prefix",
    );
}

#[test]
fn ttls_round_trip_through_a_file() {
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    run(&cluster, "raw put forever value");
    run(&cluster, "raw put hour value --ttl 3600");
    assert_eq!(
        run(&cluster, "raw export --no-ttl"),
        "forever\tvalue\nhour\tvalue\n"
    );
    run(&cluster, &format!("raw export --out {file}"));
    run(&cluster, &format!("txn import {file}"));
    let exported = run(&cluster, "txn export");
    assert!(
        exported.starts_with("forever\tvalue\nhour\tvalue\tttl=3"),
        "{exported}"
    );
    run(&cluster, &format!("raw import {file} --api v1"));
    assert_eq!(run(&cluster, "raw ttl forever --api v1"), "0\n");
    let left = run(&cluster, "raw ttl hour --api v1");
    assert!(
        (3400..=3602).contains(&left.trim().parse::<u64>().unwrap()),
        "{left}"
    );
    run(&cluster, &format!("raw export --ttl --out {file}"));
    fails(&cluster, &format!("raw import {file}"), "pass --ttl");
    fs::File::options()
        .append(true)
        .open(&file)
        .unwrap()
        .write_all(b"short\tvalue\t3\n")
        .unwrap();
    for (keyspace, option) in [("live", ""), ("bulk", " --bulk")] {
        run(&cluster, &format!("ctl keyspace create {keyspace}"));
        run(
            &cluster,
            &format!("raw import {file} --ttl --keyspace {keyspace}{option}"),
        );
        let ttl = |key| {
            try_run(
                &cluster.pd(),
                &format!("raw ttl {key} --keyspace {keyspace}"),
            )
            .map(|ttl| ttl.trim().parse::<u64>().unwrap())
        };
        assert_eq!(ttl("forever"), Ok(0));
        assert!((3400..=3602).contains(&ttl("hour").unwrap()));
        eventually("the short TTL runs out", TIMEOUT, || ttl("short").err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_import_sorts_presplits_and_touches_only_its_range() {
    const RECORDS: u64 = 30_000;
    let cluster = empty_cluster(&["region.split_size=2MiB"]);
    let file = path(cluster.folder.path(), "keys.tsv");
    let line = |number: u64| format!("m{:05}\t{number:0300}\n", number * 7919 % RECORDS);
    fs::write(
        &file,
        String::from_iter((0..RECORDS).map(line)) + "m00000\tlast\n",
    )
    .unwrap();
    for key in ["a", "m00005+", "z"] {
        run(&cluster, &format!("raw put {key} old"));
    }
    let (import, regions) = (
        format!("raw import {file} --bulk"),
        cluster.ctl(&["region"]).len(),
    );
    fails(&cluster, &import, "include \"m00005+\"");
    assert_eq!(
        cluster.ctl(&["region"]).len(),
        regions,
        "the refusal has split nothing"
    );
    assert_eq!(
        run(&cluster, &format!("{import} --replace")),
        format!("{RECORDS} records imported\n")
    );
    assert!(cluster.ctl(&["region"]).len() >= regions + 4);
    let pairs = raw_pairs(&connect(&cluster, Some("DEFAULT")).await).await;
    assert_eq!(pairs.len() as u64, RECORDS + 2);
    assert_eq!(
        ["a", "m00000", "z"].map(|key| pairs[key.as_bytes()].clone()),
        ["old", "last", "old"]
    );
    assert_eq!(pairs[&b"m07919"[..]], format!("{:0300}", 1));
}

#[test]
fn a_bulk_import_never_has_a_named_file_in_the_temporary_directory() {
    let cluster = empty_cluster(&[]);
    let temporary = path(cluster.folder.path(), "tmp");
    fs::create_dir(&temporary).unwrap();
    let mut import = command(&cluster.pd(), "raw import - --bulk");
    import.env("TMPDIR", &temporary).stdin(Stdio::piped());
    let mut import = Background(import.spawn().unwrap());
    // The pipe takes this only after the command has written its first sorted run of 64 MiB.
    let input = import.0.stdin.as_mut().unwrap();
    for number in 0..80 {
        writeln!(input, "key{number}\t{}", "v".repeat(1 << 20)).unwrap();
    }
    kill_process(Pid::from_child(&import.0), Signal::INT).unwrap();
    import.0.wait().unwrap();
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0);

    let mut import = command(&cluster.pd(), "raw import /dev/null --bulk");
    let output = import
        .env("TMPDIR", path(cluster.folder.path(), "absent"))
        .output()
        .unwrap();
    assert_has(
        &String::from_utf8_lossy(&output.stderr),
        &["nothing was imported", "TMPDIR"],
    );
}

#[test]
fn an_import_without_a_place_for_its_checkpoint_says_so_first_and_finishes() {
    const RECORDS: usize = 200_000;
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    fs::write(
        &file,
        String::from_iter((0..RECORDS).map(|number| format!("{number}\tvalue\n"))),
    )
    .unwrap();
    // Unlike a read-only directory, this also stops root.
    fs::create_dir(format!("{file}.progress.new")).unwrap();
    let output = command(&cluster.pd(), &format!("raw import {file}"))
        .output()
        .unwrap();
    assert_eq!(
        output.stdout,
        format!("{RECORDS} records imported\n").as_bytes(),
        "{output:?}"
    );
    assert_has(
        &String::from_utf8_lossy(&output.stderr),
        &["cannot be resumed"],
    );
}

#[test]
fn a_title_and_a_header_row_are_refused_and_can_be_skipped() {
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    fs::write(&file, "Prices\t\r\n\t\r\nKey\tValue\r\napple\t3\r\n").unwrap();
    let import = |line: String| {
        let output = command(&cluster.pd(), &line).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    for command in ["raw import", "txn import", "raw import --bulk"] {
        let refusal = "line 1: \"Prices\" looks like a title: pass --skip-lines 3";
        fails(&cluster, &format!("{command} {file}"), refusal);
    }
    assert_eq!(run(&cluster, "raw scan"), "");
    import(format!("raw import {file} --skip-lines 0"));
    assert_eq!(
        run(&cluster, "raw scan"),
        "Key\tValue\nPrices\t\napple\t3\n"
    );
    for options in ["", " --bulk --replace"] {
        assert!(
            !import(format!("txn import {file} --skip-lines 3{options}")).contains("looks like")
        );
        assert_eq!(run(&cluster, "txn scan"), "apple\t3\n");
    }
}

#[test]
fn an_import_is_not_resumed_in_another_keyspace_of_the_same_name() {
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    fs::write(&file, "a\t1\t0\nb\t2\t18446744073709551615\n").unwrap();
    fails(
        &cluster,
        &format!("raw import {file} --ttl"),
        "line 2: a TTL is at most",
    );

    const RECORDS: usize = 200_000;
    fs::write(
        &file,
        String::from_iter((0..RECORDS).map(|number| format!("{number}\tvalue\n"))),
    )
    .unwrap();
    run(&cluster, "ctl keyspace create shop");
    // The quota keeps the import from finishing.
    run(&cluster, "ctl keyspace quota shop --rate 200");
    let import = format!("raw import {file} --keyspace shop");
    let first = spawn(&cluster, &import);
    eventually("the import saves its progress", TIMEOUT, || {
        let saved: serde_json::Value =
            serde_json::from_slice(&fs::read(format!("{file}.progress")).ok()?).ok()?;
        (saved["line"] != 0).then_some(())
    });
    drop(first);
    delete_keyspace(&cluster, "shop");
    run(&cluster, "ctl keyspace create shop");
    assert_eq!(
        run(&cluster, &import),
        format!("{RECORDS} records imported\n")
    );
}
