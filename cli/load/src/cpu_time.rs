//! Reads the CPU time of processes from `/proc/PID/stat`; see proc(5).

/// The unit of times in `/proc/PID/stat`, which is the same on every Linux system.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU seconds of a run. A figure is unknown if one of its processes could not be read, for example because it has
/// exited.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuTime {
    pub(crate) client: Option<f64>,
    pub(crate) servers: Option<f64>,
}

impl CpuTime {
    /// Reads what this process and the servers have used so far.
    pub(crate) fn now(servers: &[u32]) -> Self {
        let of_servers = servers.iter().copied().map(seconds).sum::<Option<f64>>();
        Self {
            client: seconds(std::process::id()),
            servers: of_servers.filter(|_| !servers.is_empty()),
        }
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        let used = |now: Option<f64>, earlier: Option<f64>| Some(now? - earlier?);
        Self {
            client: used(self.client, earlier.client),
            servers: used(self.servers, earlier.servers),
        }
    }
}

fn seconds(process: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    Some(ticks(&stat) / TICKS_PER_SECOND)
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_process_does_not_matter() {
        let stat = "7 (a (b) c 1 2 3) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 9 9 20 0 1 0 300";
        assert_eq!(ticks(stat), 300.0);
        assert_eq!(ticks(""), 0.0);
    }

    #[test]
    fn a_server_that_cannot_be_read_makes_the_time_of_all_servers_unknown() {
        let mut server = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let servers = [std::process::id(), server.id()];
        let before = CpuTime::now(&servers);
        server.kill().unwrap();
        server.wait().unwrap();
        let used = CpuTime::now(&servers).since(before);
        assert!(before.servers.is_some());
        assert_eq!(used.servers, None);
        assert!(used.client.is_some_and(|seconds| seconds >= 0.0));
    }
}
