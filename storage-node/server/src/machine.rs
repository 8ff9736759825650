//! The CPUs, memory and disk space that are available to this process. Settings take their defaults from them.

use std::fs::read_to_string;
use std::path::Path;

/// The memory to assume if the kernel does not report it.
const FALLBACK_BYTES: u64 = 2 << 30;

#[derive(Clone, Copy, Debug)]
pub struct Machine {
    pub cores: usize,
    pub memory_bytes: u64,
}

impl Machine {
    /// Detects the resources, within the CPU affinity and the cgroup limits of the process.
    pub fn detect() -> Self {
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_bytes(|path| read_to_string(path).ok()),
        }
    }
}

/// The size of a file system and its free space, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSpace {
    /// As in the percentage of `df`, the blocks that are reserved for others do not count.
    pub capacity: u64,
    pub available: u64,
}

impl DiskSpace {
    pub fn of(directory: &Path) -> std::io::Result<Self> {
        let disk = fs4::statvfs(directory)?;
        let used = disk.total_space().saturating_sub(disk.free_space());
        Ok(Self {
            capacity: used.saturating_add(disk.available_space()),
            available: disk.available_space(),
        })
    }
}

/// Returns the lowest of the physical memory and the limits of all enclosing cgroups; see
/// cgroups(7). A container sees its own cgroup at the root of the mount.
fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let [meminfo, cgroups] =
        ["/proc/meminfo", "/proc/self/cgroup"].map(|path| read(path.as_ref()).unwrap_or_default());
    let mut words = meminfo
        .split_whitespace()
        .skip_while(|word| *word != "MemTotal:");
    let physical = words
        .nth(1)
        .and_then(|kib| kib.parse::<u64>().ok()?.checked_mul(1024));
    let mut lowest = physical.unwrap_or(FALLBACK_BYTES);
    for (controllers, group) in cgroups
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(":/"))
    {
        let (mount, files): (_, &[_]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for group in Path::new(group).ancestors() {
            let texts = files
                .iter()
                .filter_map(|file| read(&Path::new(mount).join(group).join(file)));
            // An unlimited cgroup has the text "max".
            lowest = texts
                .filter_map(|text| text.trim().parse().ok())
                .fold(lowest, u64::min);
        }
    }
    lowest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn detect(cgroups: &str, limits: &[(&str, &str)]) -> u64 {
        memory_bytes(|path| match path.to_str()? {
            "/proc/meminfo" => Some("MemTotal:       1000 kB\nMemFree: 7 kB\n".into()),
            "/proc/self/cgroup" => Some(cgroups.into()),
            path => {
                let name = path.strip_prefix("/sys/fs/cgroup/")?;
                Some(format!(
                    "{}\n",
                    limits.iter().find(|limit| limit.0 == name)?.1
                ))
            }
        })
    }

    #[test]
    fn memory_follows_the_host_or_the_tightest_cgroup() {
        assert_eq!(memory_bytes(|_| None), FALLBACK_BYTES);
        assert_eq!(detect("0::/\n", &[("memory.max", "max")]), 1_024_000);
        assert_eq!(detect("0::/\n", &[("memory.max", "500")]), 500);
        let slice = [
            ("a.slice/b.service/memory.max", "900"),
            ("a.slice/memory.high", "700"),
        ];
        assert_eq!(detect("0::/a.slice/b.service\n", &slice), 700);
        let v1 = |limit| {
            detect(
                "5:cpu:/x\n4:memory:/docker/1\n",
                &[("memory/memory.limit_in_bytes", limit)],
            )
        };
        assert_eq!([v1("300"), v1("9223372036854771712")], [300, 1_024_000]);
    }

    proptest! {
        #[test]
        fn no_cgroup_text_raises_the_memory(cgroups in "([0-9:/\n.é]|memory){0,20}", limit in "[0-9a-]{0,25}") {
            prop_assert!(detect(&cgroups, &[("memory.max", &limit)]) <= 1_024_000);
        }
    }
}
