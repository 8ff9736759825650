//! Real `minikv` processes in a temporary folder. Each is known by its arguments.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A wait fails after this time, or as soon as any process fails.
const PATIENCE: Duration = Duration::from_secs(120);

pub struct Processes {
    folder: TempDir,
    children: BTreeMap<String, Child>,
}

impl Processes {
    pub fn new() -> Self {
        Self {
            folder: TempDir::new().unwrap(),
            children: BTreeMap::new(),
        }
    }

    fn log(&self, command: &str) -> PathBuf {
        self.folder.path().join(command.replace('/', " "))
    }

    pub fn start(&mut self, command: &str) {
        let log = File::create(self.log(command)).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_minikv"))
            .args(command.split(' '))
            .current_dir(self.folder.path())
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.children.insert(command.into(), child);
    }

    pub fn start_server(&mut self, command: &str) {
        self.start(command);
        self.wait_for(command, "listening on");
    }

    /// Kills a server without warning.
    pub fn kill(&mut self, command: &str) {
        // Its port may go to another program, which the remaining nodes should not call.
        let folder: PathBuf = command.split(' ').skip(1).collect();
        fs::remove_file(self.folder.path().join(folder).join("address")).unwrap();
        let mut child = self.children.remove(command).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    pub fn type_line(&mut self, command: &str, line: &str) {
        let child = self.children.get_mut(command).unwrap();
        writeln!(child.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    pub fn output(&self, command: &str) -> String {
        fs::read_to_string(self.log(command)).unwrap()
    }

    /// Runs a client to its end, and returns what it printed.
    pub fn run(&mut self, command: &str) -> String {
        self.start(command);
        self.wait(command, |all| {
            all.children.get_mut(command)?.try_wait().unwrap()
        });
        self.children.remove(command);
        self.output(command).trim_end().to_owned()
    }

    pub fn wait_for(&mut self, command: &str, text: &str) {
        self.wait(text, |all| all.output(command).contains(text).then_some(()));
    }

    /// Returns a server whose latest role is leader.
    pub fn leader(&mut self) -> String {
        self.wait("a leader", |all| {
            let leads = |command: &&String| {
                let output = all.output(command);
                let role = output.lines().rfind(|line| line.contains(" in term "));
                role.is_some_and(|line| line.contains("is leader"))
            };
            all.children.keys().find(leads).cloned()
        })
    }

    pub fn wait<T>(&mut self, what: &str, mut look: impl FnMut(&mut Self) -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            let mut failed = None;
            for (command, child) in &mut self.children {
                if child
                    .try_wait()
                    .unwrap()
                    .is_some_and(|exit| !exit.success())
                {
                    failed = Some(command.clone());
                }
            }
            // Looking second lets a test wait for a failure that it expects.
            if let Some(found) = look(self) {
                return found;
            }
            if let Some(command) = failed {
                panic!("`minikv {command}` failed");
            }
            assert!(start.elapsed() < PATIENCE, "gave up waiting for: {what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        // An error means that the process is gone already.
        for child in self.children.values_mut() {
            let _ = child.kill();
        }
        for (command, mut child) in std::mem::take(&mut self.children) {
            let _ = child.wait();
            if std::thread::panicking() {
                eprintln!("\n$ minikv {command}\n{}", self.output(&command).trim_end());
            }
        }
    }
}
