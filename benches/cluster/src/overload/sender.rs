//! Makes the single calls of a load, through each kind of client.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::oneshot;
use yadkv_client::{Client, ScanOptions};
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::tools::build_go;
use yadkv_test_kit::{Cluster, random_value};

const SCAN_KEYS: usize = 1000;
/// The number of keys among which the writes choose.
const WRITTEN_KEYS: u64 = 1 << 16;
/// The SDK and client-go have 20 s.
const ETCD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) enum Load {
    Scans,
    Puts,
    Transactions,
}

#[derive(Clone, Copy)]
pub(super) enum Via {
    Sdk,
    ClientGo,
    Front,
}

pub(super) struct Sender {
    target: Target,
    load: Load,
    value: Bytes,
    sent: AtomicU64,
}

enum Target {
    Sdk(Box<Client>),
    ClientGo(Box<GoProgram>),
    Front {
        etcd: Box<Etcd>,
        _fronts: Box<Fronts>,
    },
}

impl Sender {
    pub(super) async fn prepare(cluster: &Cluster, load: Load, via: Via) -> Self {
        let client = connect(cluster).await;
        let pairs = (0..SCAN_KEYS).map(|number| (format!("scan/{number:04}"), vec![b'v'; 100]));
        let stored = client.raw().batch_put(pairs).await;
        stored.expect("the cluster is available");
        let target = match via {
            Via::Sdk => Target::Sdk(Box::new(client)),
            Via::ClientGo => Target::ClientGo(Box::new(GoProgram::start(cluster, load))),
            Via::Front => {
                let fronts = Fronts::start(cluster, 1);
                let etcd = Box::new(Etcd::of(&fronts, 0).with_timeout(ETCD_TIMEOUT));
                if matches!(load, Load::Scans) {
                    etcd.fill(SCAN_KEYS, 0).await;
                }
                let _fronts = Box::new(fronts);
                Target::Front { etcd, _fronts }
            }
        };
        let sender = Self {
            target,
            load,
            value: random_value(0, 64 << 10).into(),
            sent: AtomicU64::new(0),
        };
        assert!(sender.send().await, "the first call fails");
        sender
    }

    /// Returns whether the call has succeeded.
    pub(super) async fn send(&self) -> bool {
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let key = number % WRITTEN_KEYS;
        match &self.target {
            Target::Sdk(client) => self.send_by_sdk(client, key).await,
            Target::ClientGo(program) => program.send(number).await,
            Target::Front { etcd, .. } => {
                let call = async {
                    match self.load {
                        Load::Scans => etcd.all().await.is_ok(),
                        Load::Puts | Load::Transactions => {
                            let put = etcd.put(format!("put/{key}"), self.value.clone());
                            put.await.is_ok()
                        }
                    }
                };
                tokio::time::timeout(ETCD_TIMEOUT, call).await == Ok(true)
            }
        }
    }

    async fn send_by_sdk(&self, client: &Client, key: u64) -> bool {
        match self.load {
            Load::Scans => {
                let options = ScanOptions {
                    limit: Some(SCAN_KEYS),
                    ..ScanOptions::default()
                };
                let raw = client.raw();
                raw.scan_all("scan/", "scan0", options).await.is_ok()
            }
            Load::Puts => {
                let raw = client.raw();
                let put = raw.put(format!("put/{key}"), self.value.clone());
                put.await.is_ok()
            }
            Load::Transactions => {
                let value = &self.value.slice(..16 << 10);
                let transactions = client.transactions();
                let work = transactions.run(|transaction| async move {
                    transaction.put(format!("a/{key}"), value.clone())?;
                    transaction.put(format!("z/{key}"), value.clone())
                });
                work.await.is_ok()
            }
        }
    }
}

/// The program `openload`, which calls client-go.
struct GoProgram {
    _process: Child,
    input: tokio::sync::Mutex<ChildStdin>,
    /// The calls in flight, by their number.
    running: Arc<Mutex<BTreeMap<u64, oneshot::Sender<bool>>>>,
}

impl GoProgram {
    fn start(cluster: &Cluster, load: Load) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let name = match load {
            Load::Scans => "scans",
            Load::Puts => "puts",
            Load::Transactions => "transactions",
        };
        let mut process = Command::new(build_go("openload", folder.path()))
            .args([&cluster.pd(), name])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the program starts");
        let output = process.stdout.take().expect("the output is piped");
        let program = Self {
            input: process.stdin.take().expect("the input is piped").into(),
            _process: process,
            running: Arc::default(),
        };
        let running = program.running.clone();
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let (number, succeeded) = line.split_once(' ').expect("two words");
                let mut running = running.lock().unwrap_or_else(PoisonError::into_inner);
                let call = running.remove(&number.parse().expect("a number"));
                // The benchmark may have ended.
                let _ = call.expect("a call ends once").send(succeeded == "true");
            }
            let mut running = running.lock().unwrap_or_else(PoisonError::into_inner);
            running.clear();
        });
        program
    }

    async fn send(&self, number: u64) -> bool {
        let (sender, outcome) = oneshot::channel();
        {
            let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
            running.insert(number, sender);
        }
        let line = format!("{number}\n");
        let written = self.input.lock().await.write_all(line.as_bytes()).await;
        written.is_ok() && outcome.await == Ok(true)
    }
}
