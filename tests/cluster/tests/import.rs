//! `raw import` and `raw export` round-trip files byte for byte, even if they are killed and
//! resumed.

use serde_json::Value;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::shared_cluster::OwnKeyspace;
use yadkv_test_kit::{Cluster, assert_has, binary, eventually, presplit_setting};

const RECORDS: u64 = 400_000;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs a command that must fail, and returns its error message.
fn failure(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.yadkv(args);
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{args:?} must fail: {message}");
    message
}

/// Returns sorted records that span several regions and contain escaped bytes.
fn records() -> String {
    let mut file = String::new();
    for number in 0..RECORDS {
        let first = number * 0x5f / RECORDS + 0x20;
        let first = char::from(first as u8);
        let first = if first == '\\' {
            "\\\\".to_owned()
        } else {
            first.to_string()
        };
        writeln!(file, "{first}k{number:08}\tv\\t\\x00\\xff{number}").unwrap();
    }
    file
}

struct Import {
    cluster: Cluster,
    pd: String,
    file: PathBuf,
}

impl Import {
    fn args(&self) -> [&str; 5] {
        ["raw", "--pd", &self.pd, "import", text(&self.file)]
    }

    /// Starts an import and kills it once its checkpoint has advanced.
    fn interrupt(&self) {
        let mut running = Command::new(binary())
            .args(self.args())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let checkpoint = self.file.with_extension("tsv.progress");
        let time_limit = Duration::from_secs(60);
        let has_advanced = || {
            let saved = fs::read(&checkpoint).unwrap_or_default();
            serde_json::from_slice::<Value>(&saved).is_ok_and(|saved| saved["line"] != 0)
        };
        let ended = eventually("the import checkpoints or exits", time_limit, || {
            let ended = running.try_wait().unwrap();
            ended.map(Some).or_else(|| has_advanced().then_some(None))
        });
        assert!(
            ended.is_none(),
            "the command finished before it could be interrupted"
        );
        running.kill().unwrap();
        running.wait().unwrap();
        assert!(checkpoint.exists());
    }
}

#[test]
fn import_and_export_round_trip() {
    let cluster = Cluster::start(&[&presplit_setting(8)]);
    let import = Import {
        pd: cluster.pd(),
        file: cluster.folder.path().join("in.tsv"),
        cluster,
    };
    let (cluster, pd, file) = (&import.cluster, &import.pd, &import.file);
    let all = records();
    fs::write(file, &all).unwrap();
    import.interrupt();
    // The resumed import must notice that some of its earlier part is gone or has changed.
    cluster.run(&[
        "raw",
        "--pd",
        pd,
        "delete-range",
        " k00000010",
        " k00000020",
    ]);
    cluster.run(&["raw", "--pd", pd, "put", " k00000000", "changed"]);
    let output = cluster.yadkv(&import.args());
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{message}");
    assert!(message.contains("resuming after line"), "{message}");
    assert!(!file.with_extension("tsv.progress").exists());

    let out = file.with_file_name("out.tsv");
    let export = |range: &[&str]| {
        let args = ["raw", "--pd", pd, "export", "--out", text(&out)];
        let output = cluster.yadkv(&[&args, range].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    // The harness's readiness probe wrote this key.
    let own = "ready\t1\n";
    interrupt_export(pd, &out);
    assert!(export(&[]).contains("resuming after the"));
    let exported = fs::read_to_string(&out).unwrap();
    let rest = exported.replacen(own, "", 1);
    let differs = rest
        .lines()
        .zip(all.lines())
        .find(|(one, other)| one != other);
    assert_eq!(differs, None, "exported and imported lines differ");
    assert_eq!(rest.len(), all.len());

    // Every export is complete and covers exactly the requested range.
    interrupt_export(pd, &out);
    cluster.run(&["raw", "--pd", pd, "put", " k00000000", "changed"]);
    cluster.run(&["raw", "--pd", pd, "put", "zz", "later"]);
    export(&[]);
    let later = fs::read_to_string(&out).unwrap();
    assert_eq!(later.lines().next(), Some(" k00000000\tchanged"));
    assert_eq!(later.lines().count(), exported.lines().count() + 1);
    interrupt_export(pd, &out);
    assert!(export(&["zz", "zzz"]).contains("another range"));
    assert_eq!(fs::read_to_string(&out).unwrap(), "zz\tlater\n");
    let output = cluster.yadkv(&["raw", "--pd", pd, "export", "zk00199990", "zk00199992"]);
    assert!(
        String::from_utf8(output.stderr)
            .unwrap()
            .contains("not a point-in-time snapshot")
    );
    assert_eq!(output.stdout, b"");
}

/// Starts a full export and kills it once it has written some data.
fn interrupt_export(pd: &str, out: &Path) {
    let mut running = Command::new(binary())
        .args(["raw", "--pd", pd, "export", "--out", text(out)])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let partial = out.with_extension("tsv.partial");
    eventually("a part of an export", Duration::from_secs(60), || {
        let written = partial.metadata().is_ok_and(|partial| partial.len() > 0);
        written.then_some(())
    });
    running.kill().unwrap();
    running.wait().unwrap();
    assert!(
        partial.exists(),
        "the command finished before it could be interrupted"
    );
}

#[test]
fn invalid_line_is_reported_before_anything_is_imported() {
    let cluster = Cluster::start(&[&presplit_setting(2)]);
    let (pd, file) = (cluster.pd(), cluster.folder.path().join("in.tsv"));
    let import = ["raw", "--pd", &pd, "import", text(&file)];
    fs::write(&file, "a\t1\na\t2\nb\t3\t4\nc\t5\n").unwrap();
    let message = failure(&cluster, &import);
    assert!(
        message.contains("in.tsv, line 3: found 3 fields"),
        "{message}"
    );
    assert!(message.contains("nothing was imported"), "{message}");
    failure(&cluster, &["raw", "--pd", &pd, "get", "a"]);
    fs::write(&file, "a\t1\na\t2\nb\t3\nc\t5\n").unwrap();
    assert_eq!(cluster.run(&import), "4 records imported\n");
    let scan = |start: &str, end: &str| cluster.run(&["raw", "--pd", &pd, "scan", start, end]);
    assert_eq!(scan("a", "d"), "a\t2\nb\t3\nc\t5\n", "the later line wins");
    // A finished import leaves no checkpoint, so repeating it writes everything again.
    cluster.run(&["raw", "--pd", &pd, "put", "b", "changed"]);
    assert_eq!(cluster.run(&import), "4 records imported\n");
    assert_eq!(scan("b", "c"), "b\t3\n");
}

#[test]
fn import_detects_encodings_line_endings_and_quotes() {
    let cluster = Cluster::start(&[]);
    let (pd, file) = (cluster.pd(), cluster.folder.path().join("in.tsv"));
    let import = ["raw", "--pd", &pd, "import", text(&file)];
    let expected = "a\té 1\nb\t{\"n\":\"x\"}\n";
    let utf_16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let quoted = "a\té 1\nb\t\"{\"\"n\"\":\"\"x\"\"}\"\n";
    let forms: [Vec<u8>; 6] = [
        format!("\u{feff}{expected}").into(),
        utf_16(&format!("\u{feff}{expected}")),
        expected.replace('\n', "\r\n").into(),
        expected.trim_end().into(),
        format!("{expected}\n\n  \n").into(),
        quoted.into(),
    ];
    for form in forms {
        fs::write(&file, &form).unwrap();
        cluster.run(&import);
        let scanned = cluster.run(&["raw", "--pd", &pd, "scan", "", "c"]);
        assert_eq!(scanned, expected, "{}", form.escape_ascii());
        // No other keys were imported.
        let sum = cluster.run(&["raw", "--pd", &pd, "checksum"]);
        assert_eq!(sum.split('\t').nth(1), Some("3"), "{sum}");
        cluster.run(&["raw", "--pd", &pd, "delete-range", "a", "c"]);
    }
    for (form, help) in [
        (&b"a\tcaf\xe9\n"[..], "--encoding"),
        (b"a\t\"1\"\r\n", "--quotes"),
        (b"a;1\n", "semicolons"),
    ] {
        fs::write(&file, form).unwrap();
        let message = failure(&cluster, &import);
        assert!(
            message.contains("line 1: ") && message.contains(help),
            "{message}"
        );
    }
    assert_eq!(cluster.run(&["raw", "--pd", &pd, "scan", "", "c"]), "");
}

/// Batches after a failed one may succeed, but a resumed import must not skip the failed batch.
#[test]
fn resumed_import_does_not_skip_a_failed_batch() {
    // Only the first batch has keys outside the grant.
    let grant = "access grant app write --keyspace DEFAULT --prefix k";
    let cluster = Secured::start(&[&presplit_setting(2)], &[grant]);
    let file = cluster.folder.path().join("in.tsv");
    let mut lines = "a\t1\nb\t2\n".to_owned();
    (0..40_000).for_each(|number| writeln!(lines, "k{number}\t{number}").unwrap());
    fs::write(&file, lines).unwrap();
    let import = format!("raw import {}", text(&file));
    assert_has(
        &cluster.run_as("app", &import).unwrap_err(),
        &["lines 1 to 1024", "the first 0 lines are imported"],
    );
    let get = |key: &str| cluster.run_as(NODE, &format!("raw get {key}")).unwrap();
    assert_eq!(get("k2000"), "2000\n", "the second batch has succeeded");
    // The checkpoint is not valid for another key space.
    let v1 = cluster.run_as(NODE, &format!("{import} --api v1"));
    assert_has(&v1.unwrap_err(), &["another cluster or key space"]);
    assert_eq!(
        cluster.run_as(NODE, &import).unwrap(),
        "40002 records imported\n"
    );
    assert_eq!(["a", "b", "k39999"].map(get), ["1\n", "2\n", "39999\n"]);
}

#[test]
fn an_export_fails_if_its_reader_has_gone() {
    let keyspace = OwnKeyspace::create("closed-pipe");
    let pd = keyspace.cluster.pd();
    for kind in ["raw", "txn"] {
        let flags = [kind, "--pd", &pd, "--keyspace", keyspace.name];
        keyspace
            .cluster
            .run(&[&flags[..], &["put", "key", "value"]].concat());
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut export = Command::new(binary());
        let output = export
            .args(flags)
            .arg("export")
            .stdout(writer)
            .output()
            .unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{message}");
        assert_has(&message, &["standard output: Broken pipe"]);
    }
}
