//! Blocks the fsyncs or file reads of selected threads in a running server, through strace.

use crate::{Process, eventually};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The name of RocksDB's flush threads.
pub const FLUSH: &str = "rocksdb:high";

/// Blocks some system calls of some threads until it is dropped.
pub struct Stall(Child);

impl Stall {
    /// Stalls the fsyncs of the threads whose names start with `prefix`.
    pub fn start(server: &Process, prefix: &str) -> Self {
        Self::of_calls(server, prefix, "fsync,fdatasync")
    }

    /// Stalls their reads of SST files instead.
    pub fn reads(server: &Process, prefix: &str) -> Self {
        Self::of_calls(server, prefix, "pread64,io_uring_enter")
    }

    fn of_calls(server: &Process, prefix: &str, calls: &str) -> Self {
        server.log_check.set_faults(true);
        let threads = threads(server, prefix);
        assert!(
            !threads.is_empty(),
            "{} has no thread {prefix}",
            server.name()
        );
        let mut strace = Command::new("strace");
        strace.args([
            format!("--trace={calls}"),
            format!("--inject={calls}:delay_enter=3600s"),
        ]);
        for thread in &threads {
            strace.arg("-p").args(thread.file_name());
        }
        let stall = Self(
            strace
                .stderr(Stdio::null())
                .spawn()
                .expect("strace is installed"),
        );
        let is_traced = |thread: &PathBuf| {
            fs::read_to_string(thread.join("status"))
                .is_ok_and(|status| !status.contains("TracerPid:\t0\n"))
        };
        eventually("strace attaches", Duration::from_secs(30), || {
            threads.iter().all(is_traced).then_some(())
        });
        stall
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        // The kernel resumes the threads of a tracer that has died. It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the `/proc` directories of a server's threads whose names start with `prefix`.
pub fn threads(server: &Process, prefix: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(format!(
        "/proc/{}/task",
        server.id().expect("the server runs")
    ));
    let all = all
        .expect("our own process")
        .flatten()
        .map(|thread| thread.path());
    all.filter(|thread| {
        fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.starts_with(prefix))
    })
    .collect()
}
