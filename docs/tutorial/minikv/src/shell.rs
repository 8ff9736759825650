//! The client's commands, from the command line or from standard input.

use super::{Outcome, USAGE};
use minikv::api::{Error, Range, Reply, Request, WriteId};
use minikv::{client, net::Connection};
// STEP 3

use minikv::{group::GroupClient, transport::Grpc};
// END STEP
// STEP 4

use minikv::{controller::CONTROLLER, router::Router};
use std::path::PathBuf;
// END STEP

/// A scan prints at most this many pairs.
const SCAN_LIMIT: u32 = 1000;

pub enum Target {
    Server(Connection),
    // STEP 3
    Group(GroupClient<Grpc>),
    // END STEP
    // STEP 4
    Cluster { router: Router<Grpc>, root: PathBuf },
    // END STEP
}

struct Shell {
    target: Target,
    last_id: WriteId,
}

pub async fn run(target: Target, command: &[&str]) -> Outcome {
    let last_id = WriteId {
        client: fastrand::u64(..),
        sequence: 0,
    };
    let mut shell = Shell { target, last_id };
    if !command.is_empty() {
        return shell.execute(command).await;
    }
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split_whitespace().collect();
        if let Err(error) = shell.execute(&words).await {
            eprintln!("minikv: {error}");
        }
    }
    Ok(())
}

impl Shell {
    fn next_id(&mut self) -> WriteId {
        self.last_id.sequence += 1;
        self.last_id
    }

    async fn call(&mut self, request: Request) -> Result<Reply, Error> {
        match &mut self.target {
            Target::Server(connection) => client::send(connection, request).await,
            // STEP 3
            Target::Group(client) => client.call("", request).await,
            // END STEP
            // STEP 4
            Target::Cluster { router, .. } => router.call(request).await,
            // END STEP
        }
    }

    async fn execute(&mut self, words: &[&str]) -> Outcome {
        let scan = |start, end| Request::Scan {
            range: Range::new(start, end),
            limit: SCAN_LIMIT,
        };
        let request = match *words {
            [] => return Ok(()),
            ["get", key] => Request::Get { key: key.into() },
            ["put", key, value] => Request::Put {
                id: self.next_id(),
                key: key.into(),
                value: value.into(),
            },
            ["delete", key] => Request::Delete {
                id: self.next_id(),
                key: key.into(),
            },
            ["scan"] => scan("", None),
            ["scan", start] => scan(start, None),
            ["scan", start, end] => scan(start, Some(end)),
            // STEP 2
            ["propose", text] => Request::Admin(text.into()),
            // END STEP
            // STEP 3
            ["count", key, last] => {
                let last = last
                    .parse()
                    .map_err(|_| format!("cannot count to {last}"))?;
                return self.count(key, last).await;
            }
            // END STEP
            // STEP 4
            ["routes"] => return self.routes().await,
            ["move", to, start] => return self.move_range(Range::new(start, None), to).await,
            ["move", to, start, end] => {
                return self.move_range(Range::new(start, Some(end)), to).await;
            }
            // END STEP
            _ => return Err(USAGE.join("\n").into()),
        };
        let is_read = request.is_read();
        match self.call(request).await? {
            Reply::Value(value) if is_read => println!("{}", value.as_deref().unwrap_or("(none)")),
            Reply::Value(Some(previous)) => println!("ok, was {previous}"),
            Reply::Value(None) => println!("ok"),
            Reply::Admin(text) => println!("{text}"),
            Reply::Pairs(pairs) => {
                for pair in &pairs {
                    println!("{} = {}", pair.key, pair.value);
                }
                if pairs.len() == SCAN_LIMIT as usize {
                    eprintln!("(stopped after {SCAN_LIMIT} pairs)");
                }
            }
        }
        Ok(())
    }
    // STEP 3

    /// Each put must replace the number before it. A lost write shows as a smaller number, and a
    /// write that applied twice as its own.
    async fn count(&mut self, key: &str, last: u32) -> Outcome {
        for number in 1..=last {
            let put = Request::Put {
                id: self.next_id(),
                key: key.into(),
                value: number.to_string(),
            };
            let previous = self.call(put).await?.into_value()?;
            if number > 1 && previous != Some((number - 1).to_string()) {
                return Err(format!("the put of {number} replaced {previous:?}").into());
            }
            if number % 50 == 0 {
                println!("counted to {number}");
            }
            // This leaves a person the time to kill a node.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        println!("{last} writes, none lost and none applied twice");
        Ok(())
    }
    // END STEP
    // STEP 4

    async fn routes(&mut self) -> Outcome {
        let Target::Cluster { router, .. } = &mut self.target else {
            return Err("only `minikv cluster` has routes".into());
        };
        let table = router.fetch_table().await?;
        for start in table.starts.keys() {
            let route = table.locate(start);
            println!("{} -> {}", route.range, route.group);
        }
        Ok(())
    }

    async fn move_range(&mut self, range: Range, to: &str) -> Outcome {
        let Target::Cluster { router, root } = &mut self.target else {
            return Err("only `minikv cluster` moves ranges".into());
        };
        // A move cannot be cancelled, so a mistyped name would leave the range without an owner.
        let exists = root
            .read_dir()?
            .flatten()
            .any(|entry| entry.file_name() == to && entry.path().is_dir());
        if !exists || to == CONTROLLER {
            return Err(format!("{to} is not a group that stores keys").into());
        }
        router.move_range(range.clone(), to.to_owned()).await?;
        println!("moved {range} to {to}");
        Ok(())
    }
    // END STEP
}
