//! The programs of the manual's page on watches.

use crate::fixture::{Program, commit, commit_delete, shared};
use std::process::Command;
use yadkv_tests::regions::{connect, wait_for};
use yadkv_tests::tools::{self, client_sources, run};
use yadkv_tests::{Cluster, Process, binary, go};

const BUILT: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/watch");

fn rust(name: &str, cluster: &Cluster) -> Program {
    let mut command = Command::new(binary().with_file_name("examples").join(name));
    command.arg(&cluster.endpoints[0]);
    Program::start(command)
}

fn go() -> Command {
    run(tools::command("go")
        .args(["generate", "./cache"])
        .current_dir(client_sources("go")));
    Command::new(go::build("cache", BUILT.as_ref()))
}

fn java() -> Command {
    let mut java = tools::command("java");
    java.args([
        "-cp",
        &tools::build_java("java-watch", BUILT.as_ref()),
        "Cache",
    ]);
    java
}

fn python() -> Command {
    let python = || {
        let mut python = tools::command("python3");
        python
            .env("PYTHONPATH", BUILT)
            .current_dir(client_sources("python"));
        python
    };
    run(python()
        .args("-m pip install --quiet --upgrade -r requirements-watch.txt --target".split(' '))
        .arg(BUILT));
    run(python().args([
        "-m",
        "grpc_tools.protoc",
        "-I../../../proto/proto",
        "watchpb.proto",
        "--python_out",
        BUILT,
        "--grpc_python_out",
        BUILT,
    ]));
    let mut cache = python();
    cache.arg("cache.py");
    cache
}

#[tokio::test(flavor = "multi_thread")]
async fn the_caches_in_all_languages_stay_in_step_while_stores_stop() {
    let commands = [go(), java(), python()];
    let mut cluster = Cluster::start(&[]);
    let raw = connect(&cluster).await.raw();
    raw.batch_put([("config/a", "1"), ("config/b", "2")])
        .await
        .unwrap();
    let mut caches = vec![rust("cache", &cluster)];
    for mut command in commands {
        command.args(cluster.stores.iter().map(Process::address));
        caches.push(Program::start(command));
    }
    let mut expect = async |contents: &str| {
        for cache in &mut caches {
            cache.find(|line| line == contents).await;
        }
    };
    expect("config/a=1 config/b=2").await;
    cluster.stores[0].kill();
    raw.delete("config/a").await.unwrap();
    raw.put("config/c", "3").await.unwrap();
    expect("config/b=2 config/c=3").await;
    cluster.stores[0].start();
    cluster.stores[1].signal(rustix::process::Signal::TERM);
    assert!(cluster.stores[1].wait(yadkv_tests::regions::TIMEOUT));
    raw.delete_range("", "config/c").await.unwrap();
    expect("config/c=3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_counter_is_exact_although_its_processes_overlap_and_are_killed() {
    let (cluster, client) = shared().await;
    let count = async || {
        client
            .transactions()
            .begin()
            .await
            .ok()?
            .get("stats/users")
            .await
            .ok()?
    };
    let mut running = [
        rust("exactly_once", &cluster),
        rust("exactly_once", &cluster),
    ];
    wait_for("the counter exists", &count).await;
    for round in 0..10 {
        for number in 0..20 {
            commit(&client, format!("user/{}", round * 10 + number), "").await;
        }
        running[round % 2] = rust("exactly_once", &cluster);
    }
    commit_delete(&client, "user/0").await;
    let end = client.timestamp().await.unwrap();
    wait_for("the cursor passes the last change", async || {
        let saved = client
            .transactions()
            .begin()
            .await
            .ok()?
            .get("stats/cursor")
            .await
            .ok()??;
        let cursor: yadkv_client::watch::Cursor = str::from_utf8(&saved).ok()?.parse().unwrap();
        (cursor.timestamp() > end).then_some(())
    })
    .await;
    assert_eq!(count().await.unwrap(), "109");
}
