//! With default options, a command that cannot know what is meant changes nothing, and names the flag that says it.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use yadkv_test_kit::backup::{empty_cluster, fails, path, run, try_run};
use yadkv_test_kit::{assert_has, binary, outcome};

#[test]
fn an_empty_key_opens_a_destroyed_range_only_with_a_flag() {
    let cluster = empty_cluster(&[]);
    let backups = path(cluster.folder.path(), "backups");
    for key in ["a", "m", "z"] {
        run(&cluster, &format!("raw put {key} old"));
    }
    run(&cluster, &format!("backup create --local --to {backups}"));
    run(&cluster, "raw put z new");
    let restore = format!("restore --local --from {backups} --keyspace DEFAULT --replace");
    // Each space ends an argument, so these lines have empty ones.
    for command in ["raw delete-range".to_owned(), format!("{restore} --range")] {
        fails(&cluster, &format!("{command} m "), "add --to-end");
        fails(&cluster, &format!("{command}  m"), "add --from-start");
        fails(
            &cluster,
            &format!("{command}  --to-end"),
            "add --from-start",
        );
        fails(
            &cluster,
            &format!("{command} a m --to-end"),
            "only one of them",
        );
    }
    assert_eq!(run(&cluster, "raw scan"), "a\told\nm\told\nz\tnew\n");
    run(&cluster, "raw delete-range m --to-end");
    assert_eq!(run(&cluster, "raw scan"), "a\told\n");
    run(&cluster, &format!("{restore} --range n --to-end"));
    run(&cluster, "raw delete-range  m --from-start");
    assert_eq!(run(&cluster, "raw scan"), "z\told\n");
}

#[test]
fn an_empty_source_is_refused_while_its_neighbour_has_keys() {
    let cluster = empty_cluster(&[]);
    let file = path(cluster.folder.path(), "keys.tsv");
    assert_eq!(run(&cluster, "raw export"), "");
    run(&cluster, "raw put --api v1 a 1");
    run(&cluster, "ctl keyspace create copy");
    run(&cluster, &format!("raw export --api v1 --out {file}"));
    let target = empty_cluster(&[]);
    let migrate = format!("migrate --from-pd {} --kind raw --final", cluster.pd());
    fails(&target, &migrate, "use --from-api v1,");
    run(&target, &format!("{migrate} --allow-empty"));
    // A migration that is not final leaves the raw keys fenced.
    run(&target, &migrate.replace("--final", "--from-api v1"));
    fails(&target, "txn export", "add --allow-empty");
    fails(
        &cluster,
        &format!("raw export --keyspace copy --out {file}"),
        "keys.tsv has some",
    );
    let unfinished = format!("{file}.partial");
    fs::write(&unfinished, "a\t1\n").unwrap();
    fs::write(format!("{unfinished}.json"), "{}").unwrap();
    fails(
        &cluster,
        &format!("raw import {unfinished}"),
        "is an unfinished export",
    );
    for (command, advice) in [
        (format!("raw export --out {file}"), "use --api v1,"),
        (
            format!("txn export --out {file}"),
            "use `raw export` with --api v1,",
        ),
        (
            format!("txn export --api v1 --out {file}"),
            "belongs to raw calls",
        ),
    ] {
        fails(&cluster, &command, advice);
        assert_eq!(fs::read_to_string(&file).unwrap(), "a\t1\n");
    }
    assert_eq!(run(&cluster, "raw export --allow-empty"), "");
    assert_eq!(run(&cluster, "raw export --keyspace copy"), "");
    run(&cluster, "txn put --keyspace copy a 1");
    fails(&cluster, "raw export --keyspace copy", "use `txn export`,");
    assert_eq!(run(&cluster, "raw export --keyspace copy b c"), "");
    run(&cluster, "raw delete --api v1 a");
    fails(
        &target,
        &format!("{migrate} --from-api v1"),
        "the copy of job",
    );
}

#[test]
fn the_playground_keeps_its_data_unless_it_is_temporary() {
    let folder = tempfile::tempdir().unwrap();
    let session = |flags: &[&str], line: &str| {
        let mut command = Command::new(binary());
        command
            .args("playground --pd 1 --stores 1 --port-base 28379".split(' '))
            .args(flags)
            .current_dir(folder.path());
        let mut playground = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut ready = String::new();
        let mut output = BufReader::new(playground.stdout.take().unwrap());
        output.read_line(&mut ready).unwrap();
        let result = try_run(ready.trim().trim_start_matches("ready: pd="), line);
        let second = outcome(&command.output().unwrap());
        kill_process(Pid::from_child(&playground), Signal::INT).unwrap();
        assert!(playground.wait().unwrap().success());
        assert_has(&second.unwrap_err(), &["stop the other playground"]);
        result.unwrap()
    };
    session(&[], "raw put a 1");
    assert_eq!(session(&[], "raw scan"), "a\t1\n");
    assert_eq!(session(&["--temporary"], "raw scan"), "");
    let kept = fs::read_dir(folder.path().join("data")).unwrap();
    let kept = Vec::from_iter(kept.map(|entry| entry.unwrap().file_name()));
    assert_eq!(kept, ["playground-1-pd-1-stores-port-28379"]);
}
