//! Encrypted data files, which the `age` tool must be able to read.

use std::fs;
use std::process::Command;
use yadkv_test_kit::backup::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_age_tool_reads_an_encrypted_data_file() {
    let cluster = empty_cluster(&[]);
    let [repository, identity] =
        ["backups", "identity"].map(|name| path(cluster.folder.path(), name));
    run(&cluster, "raw put key confidential");
    run(
        &cluster,
        &format!(
            "backup create --local --to {repository} --recipient {}",
            generate_key(&identity)
        ),
    );
    let has = |bytes: &[u8], text: &[u8]| bytes.windows(text.len()).any(|window| window == text);
    let mut stored = files(&repository);
    assert!(
        stored
            .iter()
            .all(|file| !has(&fs::read(file).unwrap(), b"confidential"))
    );
    stored.retain(|file| fs::read(file).unwrap().starts_with(b"age-encryption.org"));
    let plain = Command::new("age")
        .args(["--decrypt", "--identity", &identity])
        .args(&stored)
        .output()
        .unwrap();
    assert!(
        plain.stdout.starts_with(b"YADKVDAT") && has(&plain.stdout, b"confidential"),
        "{plain:?}"
    );
    // An editor on Windows saves the key with a byte-order mark and other line ends.
    let text = format!(
        "\u{feff}{}",
        fs::read_to_string(&identity).unwrap().replace('\n', "\r\n")
    );
    fs::write(
        &identity,
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    run(
        &cluster,
        &format!("backup verify --local --from {repository} --identity {identity}"),
    );
}
