//! The `minikv` command, which runs a server or a client.

mod shell;

use minikv::map::Map;
use minikv::net::{Address, Listener};
use shell::Target;
use std::path::Path;
use std::process::ExitCode;
use tokio::sync::Mutex;
// STEP 2

use minikv::node::{Node, Printer};
use minikv::transport::GROUP_SIZE;
use minikv::{host, raft::Raft};
// END STEP
// STEP 3

use minikv::{group::GroupClient, replica::Replica, store::Store, transport::Grpc};
// END STEP
// STEP 4

use minikv::controller::{CONTROLLER, Controller};
use minikv::{router::Router, shard::Shard};
// END STEP

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const USAGE: &[&str] = &[
    "usage:",
    "  minikv serve DIR              run a single server",
    "  minikv client DIR [COMMAND]   talk to a single server",
    // STEP 2
    "  minikv raft DIR ID            run node 1, 2 or 3 of a group that prints its log",
    // END STEP
    // STEP 3
    "  minikv store DIR ID           run node 1, 2 or 3 of a replicated store",
    "  minikv group DIR [COMMAND]    talk to a replicated store",
    // END STEP
    // STEP 4
    "  minikv node DIR GROUP ID      run a node of the group controller, a, b, ...",
    "  minikv cluster DIR [COMMAND]  talk to a sharded cluster",
    // END STEP
    "commands, which are read from standard input if none is given:",
    "  get KEY | put KEY VALUE | delete KEY | scan [START [END]]",
    // STEP 2
    "  propose TEXT                  add to the log of a `raft` node",
    // END STEP
    // STEP 3
    "  count KEY N                   put 1 to N, and check that each applies once",
    // END STEP
    // STEP 4
    "  routes                        show a cluster's routing table",
    "  move GROUP START [END]        move a range to a group of a cluster",
    // END STEP
];

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    // tokio would catch a task's panic, and leave a server running that only half works.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(101);
    }));
    if let Err(error) = run().await {
        eprintln!("minikv: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run() -> Outcome {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let words: Option<Vec<&str>> = arguments.iter().map(|word| word.to_str()).collect();
    match words.ok_or("the arguments must be UTF-8")?.as_slice() {
        ["serve", folder] => {
            let listener = Listener::open(Path::new(folder))?;
            Ok(listener.serve(Box::new(Mutex::new(Map::default()))).await?)
        }
        ["client", folder, command @ ..] => {
            let connection = Address::look_up(existing(folder)?)?.connect()?;
            shell::run(Target::Server(connection), command).await
        }
        // STEP 2
        ["raft", folder, id] => {
            run_node(Path::new(folder), id, &|raft| Box::new(Printer::new(raft))).await
        }
        // END STEP
        // STEP 3
        ["store", folder, id] => {
            run_node(Path::new(folder), id, &|raft| {
                Box::new(Replica::new(raft, Store::default()))
            })
            .await
        }
        ["group", folder, command @ ..] => {
            let client = GroupClient::new(Grpc::new(existing(folder)?));
            shell::run(Target::Group(client), command).await
        }
        // END STEP
        // STEP 4
        ["node", folder, group, id] => {
            let build = |raft| -> Box<dyn Node> {
                if *group == CONTROLLER {
                    Box::new(Replica::new(raft, Controller::default()))
                } else {
                    Box::new(Replica::new(raft, Shard::new(group)))
                }
            };
            run_node(&Path::new(folder).join(group), id, &build).await
        }
        ["cluster", folder, command @ ..] => {
            let root = existing(folder)?.to_owned();
            let router = Router::new(Grpc::new(&root));
            shell::run(Target::Cluster { router, root }, command).await
        }
        // END STEP
        _ => Err(USAGE.join("\n").into()),
    }
}

fn existing(folder: &str) -> Outcome<&Path> {
    let path = Path::new(folder);
    if !path.is_dir() {
        return Err(format!("no server has been started in {folder}").into());
    }
    Ok(path)
}
// STEP 2

async fn run_node(group: &Path, id: &str, build: &dyn Fn(Raft) -> Box<dyn Node>) -> Outcome {
    match id.parse() {
        Ok(id @ 1..=GROUP_SIZE) => Ok(host::run(group, id, build).await?),
        _ => Err(format!("a node's id is between 1 and {GROUP_SIZE}, not {id}").into()),
    }
}
// END STEP
