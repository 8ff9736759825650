//! The caches of the manual's page on watches.

use crate::support::clients::{build_go, build_java, client_sources};
use futures::future::join_all;
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::tools::{self, run};
use yadkv_test_kit::{Cluster, Process};

const BUILT: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/watch");

fn go() -> Command {
    run(tools::command("go")
        .args(["generate", "./cache"])
        .current_dir(client_sources("go")));
    Command::new(build_go("cache", BUILT.as_ref()))
}

fn java() -> Command {
    let mut java = tools::command("java");
    java.args(["-cp", &build_java("java-watch", BUILT.as_ref()), "Cache"]);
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
        "-I../../../../proto/proto",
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

/// Starts the four caches, of which those over gRPC try the stores in order.
fn start(commands: &[Command], cluster: &Cluster) -> Vec<Program> {
    let mut caches = vec![Program::example("cache", cluster)];
    for built in commands {
        let mut command = Command::new(built.get_program());
        command.args(built.get_args());
        command.args(cluster.stores.iter().map(Process::address));
        command.envs(
            built
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        command.current_dir(built.get_current_dir().unwrap_or(".".as_ref()));
        caches.push(Program::start(command));
    }
    caches
}

async fn expect(caches: &mut [Program], contents: &str) {
    join_all(
        caches
            .iter_mut()
            .map(|cache| cache.find(|line| line == contents)),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_caches_in_all_languages_stay_in_step_while_stores_stop() {
    let commands = [go(), java(), python()];
    let mut cluster = Cluster::start(&[]);
    let raw = connect(&cluster).await.raw();
    raw.batch_put([("config/a", "1"), ("config/b", "2")])
        .await
        .unwrap();
    let caches = &mut start(&commands, &cluster);
    expect(caches, "config/a=1 config/b=2").await;

    let large = "x".repeat(5_000_000);
    raw.put("config/a", large.clone()).await.unwrap();
    expect(caches, &format!("config/a={large} config/b=2")).await;
    let ttl = Duration::from_secs(5);
    raw.put_with_ttl("config/a", "expiring", ttl).await.unwrap();
    expect(caches, "config/a=expiring config/b=2").await;
    expect(caches, "config/b=2").await;

    // The later caches find the first store frozen before they can connect.
    cluster.stores[0].signal(Signal::STOP);
    caches.extend(start(&commands, &cluster));
    raw.put("config/a", "frozen").await.unwrap();
    expect(caches, "config/a=frozen config/b=2").await;
    caches.truncate(4);
    cluster.stores[0].signal(Signal::CONT);

    cluster.stores[1].kill();
    raw.delete("config/a").await.unwrap();
    raw.put("config/c", "3").await.unwrap();
    expect(caches, "config/b=2 config/c=3").await;
    cluster.stores[1].start();
    cluster.stores[2].signal(Signal::TERM);
    assert!(cluster.stores[2].wait(yadkv_test_kit::poll::TIMEOUT));
    raw.delete_range("", "config/c").await.unwrap();
    expect(caches, "config/c=3").await;
}
