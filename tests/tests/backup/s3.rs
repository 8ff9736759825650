//! Backups to a real S3 server (SeaweedFS), with encryption.

use crate::fixture::*;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use yadkv_tests::{eventually, free_addresses, tools};

const SERVICES: [&str; 4] = ["s3", "filer", "master", "volume"];
pub(crate) const CREDENTIALS: &str =
    "[default]\naws_access_key_id = tester\naws_secret_access_key = secret\n";

/// Starts a server with the bucket `backups`, and returns it with its URL.
pub(crate) fn start_server(folder: &Path) -> (Background, String) {
    let identity = r#"{"name":"tester","credentials":[{"accessKey":"tester","secretKey":"secret"}],"actions":["Admin"]}"#;
    fs::write(
        folder.join("s3.json"),
        format!(r#"{{"identities":[{identity}]}}"#),
    )
    .unwrap();
    let addresses = free_addresses(2 * SERVICES.len());
    let part = |number: usize| addresses[number].rsplit_once(':').unwrap();
    let mut weed = tools::command("weed");
    weed.current_dir(folder).args([
        "-logtostderr",
        "server",
        "-s3",
        "-dir=.",
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
    ]);
    weed.args([
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64",
        "-volume.max=100",
        "-volume.minFreeSpace=1MiB",
    ]);
    weed.args(["ip", "ip.bind", "s3.ip.bind"].map(|flag| format!("-{flag}={}", part(0).0)));
    weed.args(
        ["s3", "filer"].map(|service| format!("-{service}.localSocket={}", path(folder, service))),
    );
    for (number, service) in SERVICES.iter().enumerate() {
        weed.arg(format!("-{service}.port={}", part(number).1));
        weed.arg(format!(
            "-{service}.port.grpc={}",
            part(SERVICES.len() + number).1
        ));
    }
    let log = File::create(folder.join("weed.log")).unwrap();
    let server = Background(weed.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    eventually("the S3 server listens", TIMEOUT, || {
        TcpStream::connect(&addresses[0]).ok()
    });
    // A bucket is a folder of the filer.
    let mut filer = TcpStream::connect(&addresses[1]).unwrap();
    filer
        .write_all(b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    let response = std::io::read_to_string(filer).unwrap();
    assert!(response.contains(" 201 "), "{response}");
    (server, format!("http://{}", addresses[0]))
}

/// Writes an identity file with the `age` tool, and returns its public key.
pub(crate) fn generate_key(file: &str) -> String {
    assert!(
        tools::command("age-keygen")
            .args(["-o", file])
            .output()
            .unwrap()
            .status
            .success()
    );
    fs::read_to_string(file)
        .unwrap()
        .split_whitespace()
        .find(|word| word.starts_with("age1"))
        .unwrap()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_write_an_encrypted_backup_that_a_command_restores() {
    let folder = tempfile::tempdir().unwrap();
    let (server, endpoint) = start_server(folder.path());
    let [credentials, wrong, identity, other] =
        ["credentials", "wrong", "identity", "other"].map(|name| path(folder.path(), name));
    fs::write(&credentials, CREDENTIALS).unwrap();
    fs::write(&wrong, CREDENTIALS.replace("= secret", "= guess")).unwrap();
    let (recipient, _) = (generate_key(&identity), generate_key(&other));
    let url = "s3://backups/prod/eu";
    let cluster = empty_cluster(&[&format!(
        r#"backup.destinations={{s3={{url="{url}",endpoint="{endpoint}",credentials_file="{credentials}",recipients=["{recipient}"]}}}}"#
    )]);
    let (client, pairs) = (connect(&cluster, Some("DEFAULT")).await, sample(3000, 2000));
    put_raw(&client, &pairs).await;
    put_txn(&client, &sample(100, 10)).await;
    for _ in 0..2 {
        run(&cluster, "backup create --to s3");
    }
    run(&cluster, "backup prune --from s3 --keep 0s --grace 0s");
    run(&cluster, "backup verify --from s3");
    let listed = json(&cluster, "backup list --from s3");
    assert!(
        listed.len() == 1 && listed[0]["encrypted"] == true && listed[0]["rows"] == 3100,
        "{listed:?}"
    );
    fails(
        &cluster,
        "restore --from s3 --replace",
        "the backup is encrypted",
    );

    let local = |file: &str| {
        format!("--local --from {url} --endpoint {endpoint} --credentials-file {file}")
    };
    let restore = format!(
        "restore {} --keyspace DEFAULT --into copy",
        local(&credentials)
    );
    fails(&cluster, &format!("backup list {}", local(&wrong)), "403");
    fails(
        &cluster,
        &format!("{restore} --identity {other}"),
        "the identity is not one of its recipients",
    );
    run(&cluster, &format!("{restore} --identity {identity}"));
    let copy = connect(&cluster, Some("copy")).await;
    assert!(raw_pairs(&copy).await == pairs && txn_pairs(&copy).await == sample(100, 10));

    drop(server);
    fails(&cluster, "backup create --to s3", "Connection refused");
    run(&cluster, "raw put key value");
}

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
    let plain = tools::command("age")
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

#[test]
fn without_credentials_no_server_is_contacted() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let mut list = std::process::Command::new(yadkv_tests::binary());
    list.args([
        "backup",
        "list",
        "--local",
        "--from",
        "s3://backups",
        "--endpoint",
        &address,
    ])
    .env_clear();
    // Any HTTP request, including one to a metadata service, would go to this listener as its proxy.
    let output = list
        .envs(["HTTP_PROXY", "HTTPS_PROXY", "AWS_METADATA_ENDPOINT"].map(|name| (name, &address)))
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("there are no credentials"),
        "{output:?}"
    );
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
