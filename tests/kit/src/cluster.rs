//! A cluster of real `yadkv` processes.
//!
//! A [`Cluster`] starts three PD members and three stores on free ports, with their data in a
//! temporary directory. Dropping it kills these processes, and only these, through their handles.
//! If a test fails, the end of every server's log is printed.
//!
//! A test also fails if a server has logged an error, unless it has caused a fault: a kill, a signal, a stall, or a
//! network, clocks or disks of its own.

use crate::addresses::free_addresses;
use crate::certificates::Certificates;
use crate::clocks::Clocks;
use crate::disk::Disk;
use crate::http;
use crate::log_check::LogCheck;
use crate::network::Network;
use crate::poll::eventually;
use crate::random::seed;
use crate::server::{Process, binary, outcome};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The initial number of PD members, and of stores.
pub const NODES: usize = 3;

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
    /// Makes the servers' background timers this many times shorter.
    pub timer_speed: Option<u32>,
    /// Makes the threads of the stores' reads and writes pause at random, and prints the seed.
    pub pauses: bool,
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
    timer_speed: Option<u32>,
    pause_seed: Option<u64>,
    pub(crate) log_check: LogCheck,
    /// The binary that new servers run.
    program: PathBuf,
    /// The servers' own disks. Field order ensures that they are dropped after the processes.
    pub disks: Vec<Disk>,
    /// The directory for data and logs.
    pub folder: TempDir,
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

    /// Starts a cluster whose servers have background timers of a fifth of their usual length.
    pub fn start_with_short_timers(settings: &[&str]) -> Self {
        Self::start_with(Setup {
            settings,
            timer_speed: Some(5),
            ..Setup::default()
        })
    }

    /// Starts a cluster on an empty disk of its own, because every server reports a problem if the machine's disk is
    /// 80 % full or a tmpfs. Without root, it has to use that one.
    pub fn start_on_healthy_disk(settings: &[&str]) -> Self {
        let mount: DiskFactory<'_> = Box::new(|folder| vec![Disk::in_file(folder.into(), 8192)]);
        let cluster = Self::start_with(Setup {
            settings,
            disks: Disk::may_mount().then_some(mount),
            ..Setup::default()
        });
        cluster.log_check.set_faults(false);
        cluster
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
        let pause_seed = setup.pauses.then(seed);
        if let Some(seed) = pause_seed {
            eprintln!("the stores pause with SEED={seed}");
        }
        let log_check = LogCheck::default();
        log_check.set_faults(setup.network || setup.clocks || !disks.is_empty());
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
            timer_speed: setup.timer_speed,
            pause_seed,
            log_check,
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
            member.log_check = cluster.log_check.clone();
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

    /// Kills a PD member, and starts the only member of a new cluster at its address, which it returns.
    pub fn replace_member_with_empty_pd(&mut self, place: usize) -> String {
        let address = self.endpoints[place].clone();
        let data = self.folder.path().join(format!("empty-{place}"));
        let data = data.display().to_string();
        let args = [
            "pd",
            "--addr",
            &address,
            "--data-dir",
            &data,
            "--pd",
            &address,
        ];
        let member = &mut self.pds[place];
        member.kill();
        member.set_command(args.map(String::from).into());
        member.start();
        eventually("the new PD serves", Duration::from_secs(60), || {
            outcome(&self.yadkv(&["ctl", "--pd", &address, "store"])).ok()
        });
        address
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
        store.log_check = self.log_check.clone();
        store.start();
        self.stores.push(store);
        self.status.push(status.to_owned());
    }

    fn environment(&self, process: &Process) -> Vec<(&'static str, String)> {
        let clocks = self.clocks.as_ref();
        let mut variables = clocks.map_or(Vec::new(), |clocks| clocks.environment(&process.name));
        if let Some(speed) = self.timer_speed {
            variables.push(("YADKV_TIMER_SPEED", speed.to_string()));
        }
        if let Some(seed) = self.pause_seed {
            variables.push(("YADKV_TEST_PAUSES", seed.to_string()));
        }
        variables
    }

    /// Returns all servers, PD members first.
    pub fn servers(&mut self) -> Vec<&mut Process> {
        self.pds.iter_mut().chain(&mut self.stores).collect()
    }

    /// Allows errors in the logs, for a test whose fault the cluster cannot see, such as a damaged file.
    pub fn expect_errors(&self) {
        self.log_check.set_faults(true);
    }

    /// Panics if a server has exited unexpectedly or logged a panic.
    pub fn assert_no_crashes(&self) {
        for server in self.pds.iter().chain(&self.stores) {
            server.assert_no_crash();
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
        // A removed store may have had the same address. A stopped store is Up only until PD notices.
        let states: &[&str] = if self.stores[place].id().is_some() {
            &["Up"]
        } else {
            &["Up", "Disconnected", "Down"]
        };
        eventually("the store registers", Duration::from_secs(60), || {
            let stores = self.rows(&["store"])?;
            let is_it = |store: &&Value| {
                store["address"] == address && states.iter().any(|state| store["state"] == *state)
            };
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
