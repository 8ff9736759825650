//! The caches of the manual's page on watches.

use crate::support::clients::{build_go, build_java, client_sources};
use std::process::Command;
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

#[tokio::test(flavor = "multi_thread")]
async fn the_caches_in_all_languages_stay_in_step_while_stores_stop() {
    let commands = [go(), java(), python()];
    let mut cluster = Cluster::start(&[]);
    let raw = connect(&cluster).await.raw();
    raw.batch_put([("config/a", "1"), ("config/b", "2")])
        .await
        .unwrap();
    let mut caches = vec![Program::example("cache", &cluster)];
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
    assert!(cluster.stores[1].wait(yadkv_test_kit::poll::TIMEOUT));
    raw.delete_range("", "config/c").await.unwrap();
    expect("config/c=3").await;
}
