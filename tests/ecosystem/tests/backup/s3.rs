//! Backups to a real S3 server (SeaweedFS), with encryption.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::poll::eventually_ok;
use yadkv_test_kit::{eventually, free_addresses, http, tools};

const SERVICES: [&str; 4] = ["s3", "filer", "master", "volume"];
pub(crate) const CREDENTIALS: &str =
    "[default]\naws_access_key_id = tester\naws_secret_access_key = secret\n";

/// Starts a server with the bucket `backups`, and returns it with its URL.
pub(crate) fn start_server(folder: &Path) -> (Background, String) {
    let identity = r#"{"name":"tester","credentials":[{"accessKey":"tester","secretKey":"secret"},{"accessKey":"second","secretKey":"secret"}],"actions":["Admin"]}"#;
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
        "-s3.domainName=s3.test",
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
    // A bucket is a folder of the filer. While that starts, a request may time out and still create the folder.
    eventually_ok("the bucket exists", TIMEOUT, || {
        let send =
            |request| http::send(&addresses[1], request, "").map_err(|error| error.to_string());
        let created = send("POST /buckets/backups/")?;
        match send("GET /buckets/backups/")? {
            (200, _) => Ok(()),
            _ => Err(format!("{created:?}")),
        }
    });
    (server, format!("http://{}", addresses[0]))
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
    let cluster = empty_cluster(&[
        "backup.retry_time=2s",
        &format!(
            r#"backup.destinations={{s3={{url="{url}",endpoint="{endpoint}",credentials_file="{credentials}",recipients=["{recipient}"]}}}}"#
        ),
    ]);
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
