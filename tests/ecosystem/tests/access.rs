//! Unmodified TiKV clients work within their grants, and report every refusal as an error.
//!
//! Each client runs its operations under a prefix, and returns `ok` or the error for each. A read that finds
//! nothing counts as an error too, but not as a refusal.

use crate::support::clients::{build_go, build_java};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tikv_client::{CheckLevel, Config, RawClient, TransactionClient, TransactionOptions};
use yadkv_test_kit::access::Secured;
use yadkv_test_kit::browser::{Driver, wait_for_text};
use yadkv_test_kit::certificates::{NODE, authority};
use yadkv_test_kit::tools;
use yadkv_tls::authority::Authority;

type Results = BTreeMap<String, String>;

fn program(command: &mut Command, cluster: &Secured, principal: &str, prefix: &str) -> Results {
    let output = command
        .arg(cluster.pd())
        .args(cluster.paths(principal))
        .arg(prefix)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .filter_map(|line| line.split_once('\t'))
        .map(|(name, result)| (name.into(), result.into()))
        .collect()
}

async fn rust(cluster: &Secured, principal: &str, prefix: &str) -> Results {
    let [ca, cert, key] = cluster.paths(principal);
    let config = Config::default()
        .with_default_keyspace()
        .with_security(ca, cert, key);
    let raw = RawClient::new_with_config(cluster.endpoints.clone(), config.clone())
        .await
        .unwrap();
    let transactions = TransactionClient::new_with_config(cluster.endpoints.clone(), config)
        .await
        .unwrap();
    let [key, new, end] = ["key", "new", "z"].map(|name| format!("{prefix}{name}"));
    let range = key.clone()..end;
    let mut snapshot = transactions.snapshot(
        transactions.current_timestamp().await.unwrap(),
        TransactionOptions::new_optimistic(),
    );
    let write = async |options: TransactionOptions| {
        let mut transaction = transactions
            .begin_with_options(options.drop_check(CheckLevel::None))
            .await?;
        transaction.put(new.clone(), "value").await?;
        transaction.commit().await.map(|_| true)
    };
    let results = [
        (
            "read raw get",
            raw.get(key.clone()).await.map(|found| found.is_some()),
        ),
        (
            "read raw batch",
            raw.batch_get([key.clone()])
                .await
                .map(|found| found.len() == 1),
        ),
        (
            "read raw scan",
            raw.scan(range.clone(), 1)
                .await
                .map(|found| found.len() == 1),
        ),
        (
            "read get",
            snapshot.get(key.clone()).await.map(|found| found.is_some()),
        ),
        (
            "read batch",
            snapshot
                .batch_get([key.clone()])
                .await
                .map(|found| found.count() == 1),
        ),
        (
            "read scan",
            snapshot
                .scan(range.clone(), 1)
                .await
                .map(|found| found.count() == 1),
        ),
        (
            "read reverse",
            snapshot
                .scan_reverse(range, 1)
                .await
                .map(|found| found.count() == 1),
        ),
        (
            "write raw put",
            raw.put(new.clone(), "value").await.map(|()| true),
        ),
        (
            "write raw delete",
            raw.delete(new.clone()).await.map(|()| true),
        ),
        (
            "write optimistic",
            write(TransactionOptions::new_optimistic()).await,
        ),
        (
            "write pessimistic",
            write(TransactionOptions::new_pessimistic()).await,
        ),
    ];
    let describe = |result: tikv_client::Result<bool>| match result {
        Ok(found) => if found { "ok" } else { "missing" }.to_owned(),
        Err(error) => format!("{error:?}"),
    };
    results
        .into_iter()
        .map(|(name, result)| (name.to_owned(), describe(result)))
        .collect()
}

/// Asserts that exactly the operations for which `is_allowed` holds succeed, and that the others are refused.
#[track_caller]
fn check(results: &Results, is_allowed: impl Fn(&str) -> bool) {
    assert!(results.len() >= 6, "{results:#?}");
    let is_right = |(name, result): (&String, &String)| {
        if is_allowed(name) {
            result == "ok"
        } else {
            result.contains("access refused")
        }
    };
    assert!(results.iter().all(is_right), "{results:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn go_rust_and_java_obey_grants_and_report_refusals() {
    let built = Path::new(env!("CARGO_TARGET_TMPDIR"));
    ["go", "java"]
        .iter()
        .for_each(|name| std::fs::create_dir_all(built.join(name)).unwrap());
    let (go, classes) = (
        build_go("access", &built.join("go")),
        build_java("java", &built.join("java-access")),
    );
    let grants = [
        "access grant narrow write --keyspace DEFAULT --prefix a/",
        "access grant reader read --keyspace DEFAULT",
        "access grant writer write --keyspace DEFAULT",
    ];
    let cluster = Secured::start(&[], &grants);
    for command in [
        "raw put a/key value",
        "raw put b/key value",
        "txn put a/key value",
        "txn put b/key value",
    ] {
        cluster.run_as(NODE, command).unwrap();
    }
    let cases = [
        ("writer", "b/", ""),
        ("reader", "b/", "read"),
        ("narrow", "a/", ""),
        ("narrow", "b/", "none"),
        ("stranger", "a/", "none"),
        ("thief", "b/", "none"),
        ("renewed", "b/", ""),
    ];
    // The thief has a revoked certificate of the writer. The renewed one is from the next CA, which has the
    // same base name, and the clients trust both CAs throughout.
    let certificates = cluster.certificates.as_ref().unwrap();
    let issue = |authority: &Authority| {
        authority
            .issue("writer", &[], Duration::from_secs(24 * 3600))
            .unwrap()
    };
    let next = authority("the first CA");
    certificates.write("thief", &issue(certificates.authority()));
    certificates.write("renewed", &issue(&next));
    certificates.trust(&[&next, certificates.authority()]);
    cluster.admin(&format!(
        "access revoke-certificate {}",
        cluster.paths("thief")[1]
    ));
    for (principal, prefix, allowed) in cases {
        eprintln!("{principal} under {prefix}");
        check(
            &program(&mut Command::new(&go), &cluster, principal, prefix),
            |name| name.starts_with(allowed),
        );
        check(&rust(&cluster, principal, prefix).await, |name| {
            name.starts_with(allowed)
        });
        // The Java client sends no end key with a scan, so a prefix is too little for that.
        let java = program(
            tools::command("java").args(["-cp", &classes, "Access"]),
            &cluster,
            principal,
            prefix,
        );
        check(&java, |name| {
            name.starts_with(allowed) && !(principal == "narrow" && name.ends_with("scan"))
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_opens_the_console_in_a_browser_without_a_certificate() {
    let cluster = Secured::start(
        &["tls.client_auth=except-probes"],
        &["access grant eve operator"],
    );
    let address = &cluster.endpoints[0];
    let issued = cluster.admin("access token eve --ttl 1h");
    let token = issued[0]["token"].as_str().unwrap().to_owned();

    let driver = Driver::start();
    let browser = driver.browser_with(&["--ignore-certificate-errors"]).await;
    browser.goto(&format!("https://{address}/")).await.unwrap();
    wait_for_text(&browser, "body", |text| {
        text.contains("yadkv ctl access token")
    })
    .await;
    browser
        .goto(&format!("https://{address}/#token={token}"))
        .await
        .unwrap();
    wait_for_text(&browser, "#who", |text| text.contains("3 PD members")).await;
    assert!(
        !browser
            .current_url()
            .await
            .unwrap()
            .as_str()
            .contains(&token)
    );
    browser.close().await.unwrap();
    cluster.assert_never_logged(&token);
}
