//! The commands for counters and whole prefixes.

use yadkv_test_kit::backup::{fails, run};
use yadkv_test_kit::shared_cluster::OwnKeyspace;

#[test]
fn raw_and_txn_count_and_take_a_prefix() {
    let keyspace = OwnKeyspace::create("prefixes");
    let line = |line: &str| format!("{line} --keyspace {}", keyspace.name);
    let output = |text: &str| run(&keyspace.cluster, &line(text));
    assert_eq!(output("raw increment a/n --ttl 3600"), "1\n");
    assert_eq!(output("raw increment a/n -8"), "-7\n");
    for change in ["add a/n -9", "max a/n -7", "min a/n 0"] {
        output(&format!("txn {change}"));
    }
    for kind in ["raw", "txn"] {
        output(&format!("{kind} put a/word one"));
        output(&format!("{kind} put a0 outside"));
        assert_eq!(
            output(&format!("{kind} scan --prefix a/")),
            "a/n\t-7\na/word\tone\n"
        );
        assert_eq!(
            output(&format!("{kind} export --prefix a/w")),
            "a/word\tone\n"
        );
        let checksum = output(&format!("{kind} checksum --prefix a/"));
        assert_eq!(checksum.split('\t').nth(1), Some("2"));
        assert_eq!(checksum, output(&format!("{kind} checksum a/ a0")));
        assert_ne!(output(&format!("{kind} size --prefix a/")), "0\n");
        assert_eq!(output(&format!("{kind} size --prefix b/")), "0\n");

        fails(
            &keyspace.cluster,
            &line(&format!("{kind} delete-range --prefix=")),
            "the prefix is empty",
        );
        output(&format!("{kind} delete-range --prefix a/"));
        assert_eq!(output(&format!("{kind} scan")), "a0\toutside\n");
    }
    fails(
        &keyspace.cluster,
        &line("raw increment a0"),
        "no decimal 64-bit integer",
    );
    fails(
        &keyspace.cluster,
        &line("txn add a0 1"),
        "no decimal 64-bit integer",
    );
}
