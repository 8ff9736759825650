//! Reads the CPU time of processes from `/proc/PID/stat`; see proc(5).

/// The unit of times in `/proc/PID/stat`, which is the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the total CPU seconds of the processes. One that has exited counts as zero.
pub(crate) fn seconds(processes: &[u32]) -> f64 {
    let stat = |process| std::fs::read_to_string(format!("/proc/{process}/stat"));
    let used = processes
        .iter()
        .map(|process| ticks(&stat(process).unwrap_or_default()));
    used.sum::<f64>() / TICKS_PER_SECOND
}

/// Returns the name and CPU seconds of each thread of a process.
pub(crate) fn by_thread(process: u32) -> impl Iterator<Item = (String, f64)> {
    let threads = std::fs::read_dir(format!("/proc/{process}/task"));
    threads
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|thread| {
            let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
            let (name, _) = stat.split_once('(')?.1.rsplit_once(')')?;
            Some((name.to_owned(), ticks(&stat) / TICKS_PER_SECOND))
        })
}

/// Sums fields 14 and 15. The process name before them is in parentheses and may contain spaces.
fn ticks(stat: &str) -> f64 {
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let fields = fields.split_whitespace().skip(11).take(2);
    fields.filter_map(|field| field.parse::<f64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_does_not_matter() {
        let stat = "7 (a (b) c 1 2 3) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 9 9 20 0 1 0 300";
        assert_eq!(ticks(stat), 300.0);
        assert_eq!(ticks(""), 0.0);
    }
}
