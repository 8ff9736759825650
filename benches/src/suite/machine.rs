//! Describes the hardware and software of a benchmark run, from proc(5) and `--version`.

use serde::Serialize;
use std::fmt::{Display, Formatter};
use std::fs::read_to_string;
use std::process::Command;
use yadkv_load::proc_file::field;

/// The hardware and kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Machine {
    /// The CPU model.
    pub(super) processor: String,
    /// The number of CPUs available to this process.
    pub(super) cores: usize,
    pub(super) memory_gib: u64,
    pub(super) kernel: String,
}

impl Machine {
    /// Describes the current machine.
    pub(super) fn this() -> Self {
        let read = |path: &str| read_to_string(path).unwrap_or_default();
        Self {
            processor: field(&read("/proc/cpuinfo"), "model name"),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_gib: gib(&field(&read("/proc/meminfo"), "MemTotal")),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

fn gib(kib: &str) -> u64 {
    let kib = kib.split_whitespace().next();
    let kib: u64 = kib.and_then(|kib| kib.parse().ok()).unwrap_or_default();
    (kib + (1 << 19)) >> 20
}

/// The versions of the compared systems.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Versions {
    /// The version and build type of this binary.
    pub(super) yadkv: String,
    /// The first line of `etcd --version`, or empty if etcd is not installed.
    pub(super) etcd: String,
    /// The first line of `redis-server --version`, or empty if Redis is not installed.
    pub(super) redis: String,
}

impl Versions {
    /// Detects the installed versions.
    pub(super) fn here() -> Self {
        let built = option_env!("YADKV_BUILD").unwrap_or(if cfg!(debug_assertions) {
            "not optimised at all"
        } else {
            "plain release"
        });
        Self {
            yadkv: format!("yadkv {} ({built})", env!("CARGO_PKG_VERSION")),
            etcd: version("etcd"),
            redis: version("redis-server"),
        }
    }
}

/// Returns the first line of a program's `--version` output.
fn version(program: &str) -> String {
    let output = Command::new(program).arg("--version").output();
    let output = output.map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&output);
    text.lines().next().unwrap_or_default().trim().to_owned()
}

impl Display for Versions {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        let Self { yadkv, etcd, redis } = self;
        write!(formatter, "{yadkv}; {etcd}; {redis}")
    }
}

impl Display for Machine {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        let Self {
            processor,
            cores,
            memory_gib,
            kernel,
        } = self;
        write!(
            formatter,
            "{cores} cores of {processor}, {memory_gib} GiB, Linux {kernel}; servers and clients share this machine"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found() {
        let text = "processor\t: 0\nmodel name\t: A: fast one\nmodel name\t: B\n";
        assert_eq!(field(text, "model name"), "A: fast one");
        assert_eq!(field(text, "nothing"), "");
        assert_eq!(gib("25164824 kB"), 24);
    }
}
