//! Reads a process's resident memory and CPU time from `/proc`.

use std::fs;

/// The unit of times in `/proc/PID/stat`, which is the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the resident set size in MiB, or `None` if the process has exited.
pub fn resident_mib(id: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let mut lines = status.lines();
    let line = lines.find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: f64 = line.trim().trim_end_matches(" kB").parse().ok()?;
    Some(kib / 1024.0)
}

/// Returns the user and system CPU time since the process started.
pub fn cpu_seconds(id: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).expect("the process runs");
    // The name in parentheses may contain spaces, so locate fields 14 and 15 from its end.
    let fields = stat.rsplit(')').next().expect("a name in parentheses");
    let ticks: f64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(|field| field.parse::<f64>().expect("a number"))
        .sum();
    ticks / TICKS_PER_SECOND
}
