//! One `yadkv` server process, which a test can kill, signal and restart.

use crate::log_check::LogCheck;
use crate::poll::eventually;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, kill_process, waitid};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

/// A server process and the command line that restarts it.
#[derive(Debug)]
pub struct Process {
    pub(crate) name: String,
    /// The advertised address.
    address: String,
    args: Vec<String>,
    pub(crate) environment: Vec<(&'static str, String)>,
    pub(crate) program: PathBuf,
    log: PathBuf,
    /// Is replaced by that of the cluster, so that a fault of one server excuses the errors of all.
    pub(crate) log_check: LogCheck,
    child: Option<Child>,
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
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

impl Process {
    /// Configures a `pd` or `store` process that listens on `listens` and advertises `address`.
    pub(crate) fn server(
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
        Self::new(folder, name, address, args)
    }

    /// Configures a process that runs `yadkv` with these arguments, and logs to a file in `folder`.
    pub(crate) fn new(folder: &Path, name: String, address: &str, args: Vec<String>) -> Self {
        Self {
            log: folder.join(format!("{name}.log")),
            log_check: LogCheck::default(),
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

    /// Sets an environment variable for the next start.
    pub fn set_variable(&mut self, name: &'static str, value: &str) {
        self.environment.push((name, value.to_owned()));
    }

    /// Starts the process unless it is running.
    pub fn ensure_started(&mut self) {
        if self.child.is_none() {
            self.start();
        }
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.log_check.set_faults(true);
        self.end();
    }

    fn end(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("our own process");
            child.wait().expect("our own process");
        }
    }

    /// Sends a signal if the process is running.
    pub fn signal(&self, signal: Signal) {
        self.log_check.set_faults(true);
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
            self.log_check.set_faults(true);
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
        id.filter(|_| self.crash().is_none())
    }

    /// Returns the status of a process that has exited without the test killing it or waiting for it.
    fn crash(&self) -> Option<WaitIdStatus> {
        let id = i32::try_from(self.child.as_ref()?.id()).ok();
        let id = WaitId::Pid(
            id.and_then(Pid::from_raw)
                .expect("invariant: ids are positive"),
        );
        // `NOWAIT` leaves the process for `kill` or `wait` to reap.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        waitid(id, options).expect("our own process")
    }

    /// Panics if the process has exited unexpectedly or logged a panic.
    pub(crate) fn assert_no_crash(&self) {
        let name = &self.name;
        let crash = self.crash();
        // A signal leaves nothing in the log.
        if let Some(signal) = crash.and_then(|status| status.terminating_signal()) {
            panic!("{name} was ended by signal {signal}");
        }
        let is_fine = crash.is_none() && !self.log().contains("panicked at");
        assert!(is_fine, "{name} has crashed: see its log");
    }

    /// Waits for the process to exit, and returns whether it succeeded.
    pub fn wait(&mut self, limit: Duration) -> bool {
        self.log_check.set_faults(true);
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
        self.end();
        if !std::thread::panicking() {
            self.log_check.assert_clean(&self.name, &self.log());
        }
    }
}
