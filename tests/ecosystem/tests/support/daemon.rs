//! Runs a program in the background of a test.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

/// A process that ends with the test, and shows the end of its log if the test has failed.
pub(crate) struct Daemon(Child, PathBuf);

impl Daemon {
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> Self {
        let file = File::create(&log).unwrap();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        Self(command.spawn().unwrap(), log)
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().unwrap()
    }

    pub(crate) fn terminate(&mut self) {
        if self.exit_status().is_none() {
            kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        }
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.1).unwrap_or_default()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
        if std::thread::panicking() {
            let log = self.log();
            let lines = Vec::from_iter(log.lines());
            eprintln!(
                "--- {}\n{}",
                self.1.display(),
                lines[lines.len().saturating_sub(8)..].join("\n")
            );
        }
    }
}
