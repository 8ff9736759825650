//! The harness for end-to-end tests: a cluster of real `yadkv` processes that a test can kill and
//! restart.
//!
//! A [`Cluster`] starts three PD members and three stores on free ports, with their data in a
//! temporary directory. Dropping it kills these processes, and only these, through their handles.
//! If a test fails, the end of every server's log is printed.

pub mod access;
pub mod browser;
pub mod certificates;
pub mod clocks;
pub mod demo;
pub mod disk;
pub mod go;
pub mod hot_region;
pub mod http;
pub mod load;
pub mod mock_stores;
pub mod network;
pub mod process;
pub mod prometheus;
pub mod random_faults;
pub mod recorder;
pub mod regions;
pub mod repair;
pub mod scatter;
pub mod shared_cluster;
pub mod stall;
pub mod tools;
pub mod watch;

use certificates::Certificates;
use clocks::Clocks;
use disk::Disk;
use network::Network;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

/// The initial number of PD members, and of stores.
pub const NODES: usize = 3;

/// A server process and the command line that restarts it.
#[derive(Debug)]
pub struct Process {
    name: String,
    /// The advertised address.
    address: String,
    args: Vec<String>,
    environment: Vec<(&'static str, String)>,
    program: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

/// Mounts disks in the cluster's directory.
pub type DiskFactory<'a> = Box<dyn FnOnce(&Path) -> Vec<Disk> + 'a>;

/// The prefixes of store settings.
const STORE_SECTIONS: &[&str] = &["store.", "region.", "backup.", "tls."];
/// The prefixes of PD settings.
const PD_SECTIONS: &[&str] = &["gc.", "bootstrap.", "schedule.", "log.", "tls."];

/// The options for starting a cluster.
#[derive(Default)]
pub struct Setup<'a> {
    /// Setting overrides. `store`, `region` and `backup` go to the stores; `bootstrap`, `gc`, `schedule` and
    /// `log` to PD; and `tls` to both.
    pub settings: &'a [&'a str],
    /// Puts the servers behind proxies, so that the test can partition the network.
    pub network: bool,
    /// Lets the test shift the servers' wall clocks.
    pub clocks: bool,
    /// Enables mutual TLS on every port.
    pub tls: bool,
    /// Mounts disks before the servers start.
    pub disks: Option<DiskFactory<'a>>,
    /// The binary that the initial servers run instead of the one under test.
    pub program: Option<PathBuf>,
}

/// Three PD members and at least three stores.
#[derive(Debug)]
pub struct Cluster {
    pub pds: Vec<Process>,
    pub stores: Vec<Process>,
    /// The addresses of the PD members.
    pub endpoints: Vec<String>,
    /// The status addresses of the stores.
    pub status: Vec<String>,
    /// Present if [`Setup::network`] is set.
    pub network: Option<Network>,
    /// Present if [`Setup::clocks`] is set.
    pub clocks: Option<Clocks>,
    /// Present if [`Setup::tls`] is set.
    pub certificates: Option<Certificates>,
    /// The setting overrides of every store.
    settings: Vec<String>,
    /// The binary that new servers run.
    program: PathBuf,
    /// The servers' own disks. Field order ensures that they are dropped after the processes.
    pub disks: Vec<Disk>,
    /// The directory for data and logs.
    pub folder: TempDir,
}

/// Returns the path of the `yadkv` binary in the running test's target directory.
pub fn binary() -> PathBuf {
    let test = std::env::current_exe().expect("invariant: a running test has a path");
    // target/PROFILE/deps/TEST, or target/PROFILE/PROGRAM.
    let mut folders = test.ancestors().skip(1).take(2);
    let binary = folders.find_map(|folder| {
        let binary = folder.join("yadkv");
        binary.exists().then_some(binary)
    });
    binary.expect("the binary: run `cargo build --workspace` first")
}

/// Returns a command's output, or its error message if it has failed.
pub fn outcome(output: &Output) -> Result<String, String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// Returns a setting that pre-splits keyspace DEFAULT evenly into `regions` regions, by the first
/// two key bytes.
pub fn presplit_setting(regions: u32) -> String {
    let boundary = |number: u32| format!("\"hex:72000000{:04x}\"", number * 0x1_0000 / regions);
    let borders: Vec<String> = (1..regions).map(boundary).collect();
    format!("bootstrap.borders=[{}]", borders.join(","))
}

/// Encodes a transactional key of keyspace DEFAULT as an argument for `ctl region split`.
pub fn txn_split_key(key: &str) -> String {
    let boundary = yadkv_proto::codec::encode(&[b"x\0\0\0", key.as_bytes()].concat());
    boundary.escape_ascii().to_string()
}

/// Returns `bytes` incompressible bytes that depend only on `number`.
pub fn random_value(number: u64, bytes: usize) -> Vec<u8> {
    let (mut value, mut state) = (Vec::with_capacity(bytes + 8), number);
    while value.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        value.extend_from_slice(&(state ^ (state >> 32)).to_le_bytes());
    }
    value.truncate(bytes);
    value
}

/// Returns this process's random seed, from the `SEED` environment variable or else from the clock.
pub fn seed() -> u64 {
    static CHOSEN: OnceLock<u64> = OnceLock::new();
    *CHOSEN.get_or_init(|| {
        let given = std::env::var("SEED").ok();
        given.map_or_else(
            || {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                now.map_or(0, |now| u64::from(now.subsec_micros()))
            },
            |seed| seed.parse().expect("SEED is a number"),
        )
    })
}

/// Returns addresses that stay free until a server starts, and while it is down.
///
/// A free port on 127.0.0.1 may at any time become the source port of another connection. Loopback
/// connections always originate from 127.0.0.1, so each call uses a different loopback address,
/// derived from the process id and a counter.
pub fn free_addresses(count: usize) -> Vec<String> {
    let address = |listener: &TcpListener| listener.local_addr().expect("bound").to_string();
    listeners(count).iter().map(address).collect()
}

/// Binds listeners on a private loopback address; see [`free_addresses`].
pub(crate) fn listeners(count: usize) -> Vec<TcpListener> {
    static CALLS: AtomicU8 = AtomicU8::new(0);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let call = CALLS.fetch_add(1, Ordering::Relaxed) % 254 + 1;
    let host = Ipv4Addr::new(127, high.max(1), low, call);
    let bind = |_| TcpListener::bind((host, 0)).expect("a free port");
    (0..count).map(bind).collect()
}

/// Polls until `condition` returns a value, and panics with `what` after `limit`.
pub fn eventually<T>(what: &str, limit: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Process {
    /// Configures a `pd` or `store` process that listens on `listens` and advertises `address`.
    fn server(
        kind: &str,
        (folder, name): (&Path, String),
        (listens, address): (&str, &str),
        pd: &str,
        settings: &[String],
    ) -> Self {
        let data = folder.join(&name).display().to_string();
        let args = [kind, "--addr", listens, "--data-dir", &data, "--pd", pd];
        let mut args: Vec<String> = args.map(str::to_owned).into();
        if listens != address {
            args.extend(["--set".into(), format!("{kind}.advertise_addr={address}")]);
        }
        for setting in settings {
            args.extend(["--set".into(), setting.clone()]);
        }
        Self {
            log: folder.join(format!("{name}.log")),
            name,
            address: address.to_owned(),
            args,
            environment: Vec::new(),
            program: binary(),
            child: None,
        }
    }

    /// Returns the name used in logs and network partitions, such as `store-0`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        // KIND --addr ADDRESS --data-dir FOLDER …
        Path::new(&self.args[4])
    }

    /// Returns the sizes and paths of the SST files, in ascending order.
    pub fn sst_files(&self) -> Vec<(u64, PathBuf)> {
        let entries = self.data().join("kv").read_dir().expect("a database");
        let mut files: Vec<_> = entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|kind| kind == "sst"))
            // A compaction may have deleted the file by now.
            .filter_map(|path| Some((path.metadata().ok()?.len(), path)))
            .collect();
        files.sort();
        files
    }

    pub fn start(&mut self) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .expect("a log file");
        let child = Command::new(&self.program)
            .args(&self.args)
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a log file"))
            .stderr(log)
            .spawn()
            .expect("the binary starts");
        self.child = Some(child);
    }

    /// Switches to the binary under test at the next start.
    pub fn upgrade(&mut self) {
        self.program = binary();
    }

    /// Uses this command line from the next start on, with the same settings. Like the original, it
    /// starts with `KIND --addr ADDRESS --data-dir FOLDER`.
    pub fn set_command(&mut self, mut args: Vec<String>) {
        let settings = self.args.iter().skip_while(|arg| *arg != "--set");
        args.extend(settings.cloned());
        self.address.clone_from(&args[2]);
        self.args = args;
    }

    /// Adds a setting override for all later starts.
    pub fn set(&mut self, setting: &str) {
        self.args.extend(["--set".into(), setting.into()]);
    }

    /// Starts the process unless it is running.
    pub fn ensure_started(&mut self) {
        if self.child.is_none() {
            self.start();
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("our own process");
            child.wait().expect("our own process");
        }
    }

    /// Sends a signal if the process is running.
    pub fn signal(&self, signal: Signal) {
        let id = self.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        if let Some(id) = id {
            kill_process(id, signal).expect("our own process");
        }
    }

    /// Returns whether the process is no longer running, and reaps it if so.
    pub fn has_exited(&mut self) -> bool {
        let child = self.child.as_mut();
        let ended = child.is_some_and(|child| child.try_wait().expect("our own process").is_some());
        if ended {
            self.child = None;
        }
        self.child.is_none()
    }

    /// Returns the advertised address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the process id if the process is running.
    pub fn id(&self) -> Option<u32> {
        let id = self.child.as_ref().map(Child::id);
        id.filter(|_| !self.has_crashed())
    }

    /// Returns whether the process has exited without the test killing it or waiting for it.
    fn has_crashed(&self) -> bool {
        let Some(child) = &self.child else {
            return false;
        };
        let id = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let id = WaitId::Pid(id.expect("invariant: ids are positive"));
        // `NOWAIT` leaves the process for `kill` or `wait` to reap.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(id, options), Ok(Some(_)))
    }

    /// Waits for the process to exit, and returns whether it succeeded.
    pub fn wait(&mut self, limit: Duration) -> bool {
        let name = self.name.clone();
        let child = self.child.as_mut().expect("started");
        let ended = eventually(&format!("{name} exits"), limit, || {
            child.try_wait().expect("our own process")
        });
        self.child = None;
        ended.success()
    }

    /// Returns the process's output so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A process that is blocked on a frozen disk cannot be killed.
        self.disks.iter().for_each(Disk::thaw_if_frozen);
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

impl Cluster {
    /// Starts a cluster with these settings.
    pub fn start(settings: &[&str]) -> Self {
        Self::start_with(Setup {
            settings,
            ..Setup::default()
        })
    }

    /// Starts a cluster whose network the test can partition.
    pub fn start_with_proxies(settings: &[&str]) -> Self {
        Self::start_with(Setup {
            settings,
            network: true,
            ..Setup::default()
        })
    }

    /// Starts a cluster and waits until every region has a leader.
    pub fn start_with(setup: Setup<'_>) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let settings = setup.settings;
        let disks = setup.disks.map(|make| make(folder.path()));
        let disks = disks.unwrap_or_default();
        let network = setup.network.then(Network::default);
        let clocks = setup.clocks.then(|| Clocks::new(folder.path()));
        let addresses = free_addresses(3 * NODES);
        let of = |kinds: &[&str]| -> Vec<String> {
            let wanted = |setting: &&&str| kinds.iter().any(|kind| setting.starts_with(kind));
            settings
                .iter()
                .filter(wanted)
                .map(ToString::to_string)
                .collect()
        };
        let mut cluster = Self {
            pds: Vec::new(),
            stores: Vec::new(),
            endpoints: Vec::new(),
            status: Vec::new(),
            network,
            clocks,
            certificates: None,
            settings: of(STORE_SECTIONS),
            program: setup.program.unwrap_or_else(binary),
            disks,
            folder,
        };
        for (number, listens) in addresses[..NODES].iter().enumerate() {
            let address = cluster.advertised_address(&format!("pd-{number}"), listens);
            cluster.endpoints.push(address);
        }
        let (pd, mut pd_settings) = (cluster.pd(), of(PD_SECTIONS));
        let all = of(&[STORE_SECTIONS, PD_SECTIONS].concat());
        assert_eq!(
            all.len(),
            settings.len(),
            "unknown section in settings: {settings:?}"
        );
        if setup.tls {
            let host = |address: &String| address.rsplit_once(':').map(|(host, _)| host.to_owned());
            let hosts = addresses.iter().filter_map(host).take(1).collect();
            let certificates = Certificates::new(cluster.folder.path().join("tls"), hosts);
            cluster.settings.extend(certificates.settings());
            pd_settings.extend(certificates.settings());
            cluster.certificates = Some(certificates);
        }
        for (number, listens) in addresses[..NODES].iter().enumerate() {
            let place = (cluster.folder.path(), format!("pd-{number}"));
            let at = (listens.as_str(), cluster.endpoints[number].as_str());
            let mut member = Process::server("pd", place, at, &pd, &pd_settings);
            member.environment = cluster.environment(&member);
            member.program.clone_from(&cluster.program);
            member.start();
            cluster.pds.push(member);
        }
        for number in 0..NODES {
            cluster.start_store(&addresses[NODES + number], &addresses[2 * NODES + number]);
        }
        cluster.wait_until_ready();
        // Stores that are added later run the binary under test.
        cluster.program = binary();
        cluster
    }

    /// Returns the address that a server advertises, starting a proxy for it if the cluster uses
    /// them.
    fn advertised_address(&self, name: &str, listens: &str) -> String {
        let network = self.network.as_ref();
        network.map_or(listens.to_owned(), |network| {
            network.start_proxy(name, listens, self.folder.path())
        })
    }

    /// Starts another store and returns its index in `stores`.
    pub fn add_store(&mut self) -> usize {
        let addresses = free_addresses(2);
        self.start_store(&addresses[0], &addresses[1]);
        self.stores.len() - 1
    }

    fn start_store(&mut self, listens: &str, status: &str) {
        let mut settings = vec![
            format!("store.status_addr={status}"),
            "store.memory=128MiB".into(),
        ];
        settings.extend(self.settings.iter().cloned());
        let name = format!("store-{}", self.stores.len());
        let address = self.advertised_address(&name, listens);
        let place = (self.folder.path(), name);
        let at = (listens, address.as_str());
        let mut store = Process::server("store", place, at, &self.pd(), &settings);
        store.environment = self.environment(&store);
        store.program.clone_from(&self.program);
        store.start();
        self.stores.push(store);
        self.status.push(status.to_owned());
    }

    fn environment(&self, process: &Process) -> Vec<(&'static str, String)> {
        let clocks = self.clocks.as_ref();
        clocks.map_or(Vec::new(), |clocks| clocks.environment(&process.name))
    }

    /// Returns all servers, PD members first.
    pub fn servers(&mut self) -> Vec<&mut Process> {
        self.pds.iter_mut().chain(&mut self.stores).collect()
    }

    /// Panics if a server has exited unexpectedly or logged a panic.
    pub fn assert_no_crashes(&self) {
        for server in self.pds.iter().chain(&self.stores) {
            let fine = !server.has_crashed() && !server.log().contains("panicked at");
            assert!(fine, "{} has crashed: see its log", server.name);
        }
    }

    /// Returns the names of all servers, PD members first.
    pub fn names(&self) -> Vec<String> {
        let servers = self.pds.iter().chain(&self.stores);
        servers.map(|server| server.name.clone()).collect()
    }

    /// Runs `ctl --json` and returns its objects, or `None` if it fails.
    pub fn rows(&self, args: &[&str]) -> Option<Vec<Value>> {
        let pd = self.pd();
        let output = self.yadkv(&[&["ctl", "--json", "--pd", &pd], args].concat());
        let text = String::from_utf8(output.stdout).ok()?;
        let rows = text.lines().map(|line| serde_json::from_str(line).ok());
        output.status.success().then(|| rows.collect())?
    }

    /// Runs `ctl --json` and returns its objects. Panics if it fails.
    pub fn ctl(&self, args: &[&str]) -> Vec<Value> {
        let rows = self.rows(args);
        rows.unwrap_or_else(|| panic!("ctl {args:?} fails\n{}", self.logs()))
    }

    /// Waits until the store at an index of `stores` has registered, and returns its id.
    pub fn store_id(&self, place: usize) -> u64 {
        let address = self.stores[place].address();
        eventually("the store registers", Duration::from_secs(60), || {
            let stores = self.rows(&["store"])?;
            // A removed store may have had the same address.
            let is_it = |store: &&Value| store["address"] == address && store["state"] == "Up";
            stores.iter().find(is_it)?["id"].as_u64()
        })
    }

    /// Makes a store the leader of a region. This retries, because PD rejects the operator if the
    /// leader balancer gets there first.
    pub fn transfer_leader(&self, region: &str, store: &str) {
        let what = format!("store {store} leads region {region}");
        eventually(&what, Duration::from_secs(60), || {
            let leader = self.rows(&["region", region])?[0]["leader"]["store_id"].as_u64()?;
            let leads = store.parse() == Ok(leader);
            if !leads {
                self.rows(&["region", "transfer-leader", region, store]);
            }
            leads.then_some(())
        });
    }

    /// Sums a metric over all stores. Returns `None` if a store is unreachable or lacks the metric.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let of = |address: &String| {
            let (_, text) = http::page(address, "/metrics").ok()?;
            let value = text.lines().find_map(|line| line.strip_prefix(name))?;
            value.trim().parse::<f64>().ok()
        };
        self.status.iter().map(of).sum()
    }

    /// Returns the value for `--pd`.
    pub fn pd(&self) -> String {
        self.endpoints.join(",")
    }

    /// Runs a `yadkv` command to completion.
    pub fn yadkv(&self, args: &[&str]) -> Output {
        Command::new(binary())
            .args(args)
            .env("YADKV_LOG", "error")
            .envs(self.client_tls_environment())
            .output()
            .expect("the binary starts")
    }

    /// Runs a command against this cluster. Its words are separated by spaces.
    pub fn command(&self, command: &str) -> Result<String, String> {
        let (pd, mut words) = (self.pd(), Vec::from_iter(command.split(' ')));
        words.splice(1..1, ["--pd", &pd]);
        outcome(&self.yadkv(&words))
    }

    fn client_tls_environment(&self) -> Vec<(&'static str, PathBuf)> {
        let certificates = self.certificates.as_ref();
        certificates.map_or(Vec::new(), Certificates::environment)
    }

    /// Returns whether a `yadkv` command succeeds within `limit`. A slower command is killed.
    pub fn succeeds_within(&self, args: &[&str], limit: Duration) -> bool {
        let mut command = Command::new(binary());
        command.args(args).env("YADKV_LOG", "error");
        command.envs(self.client_tls_environment());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary starts");
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            if let Some(status) = child.try_wait().expect("our own process") {
                return status.success();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        child.kill().expect("our own process");
        child.wait().expect("our own process");
        false
    }

    /// Runs a `yadkv` command and returns its standard output. Panics if it fails.
    pub fn run(&self, args: &[&str]) -> String {
        let output = self.yadkv(args);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{args:?}: {errors}\n{}",
            self.logs()
        );
        String::from_utf8(output.stdout).expect("escaped text")
    }

    /// Returns the tail of every server's log, for failure messages.
    pub fn logs(&self) -> String {
        let tail = |process: &Process| {
            let log = process.log();
            let from = log.len().saturating_sub(1500);
            let tail: String = log.chars().skip(from).collect();
            format!("--- {}\n{tail}", process.name)
        };
        self.pds
            .iter()
            .chain(&self.stores)
            .map(tail)
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Waits until every region has a leader and leaders are roughly balanced across stores.
    pub fn wait_for_leader_balance(&self) {
        let timeout = Duration::from_secs(90);
        eventually("leaders are spread over the stores", timeout, || {
            let regions = self.rows(&["region"])?;
            let mut led: BTreeMap<u64, usize> = BTreeMap::new();
            for region in &regions {
                *led.entry(region["leader"]["store_id"].as_u64()?)
                    .or_default() += 1;
            }
            let share = regions.len() / NODES;
            // A store that was added later may have few replicas.
            let have_theirs = led.values().filter(|count| 4 * **count >= 3 * share);
            (have_theirs.count() >= NODES).then_some(())
        });
    }

    fn wait_until_ready(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let pd = self.pd();
        while !self
            .yadkv(&["raw", "--pd", &pd, "put", "ready", "1"])
            .status
            .success()
        {
            assert!(
                Instant::now() < deadline,
                "the cluster does not become ready\n{}",
                self.logs()
            );
        }
        // PD rejects operators for a region until it has sent a heartbeat.
        eventually("every region has a leader", Duration::from_secs(60), || {
            let regions = self.rows(&["region"])?;
            let led = |region: &Value| region["leader"]["store_id"].as_u64() > Some(0);
            (!regions.is_empty() && regions.iter().all(led)).then_some(())
        });
    }
}
