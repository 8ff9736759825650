//! Shifts the wall clocks of running servers.
//!
//! With [`crate::Setup::clocks`], each server preloads `yadkv-test-clock`, which reads a clock
//! offset from a file next to the server's data directory. Monotonic clocks, which leases use, are
//! unaffected.

use std::fs;
use std::path::{Path, PathBuf};

/// The clock offset files of a cluster.
#[derive(Clone, Debug)]
pub struct Clocks {
    folder: PathBuf,
}

impl Clocks {
    /// Keeps the offset files in `folder`. All offsets start at zero.
    pub(crate) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
        }
    }

    fn file(&self, server: &str) -> PathBuf {
        self.folder.join(format!("{server}.clock"))
    }

    /// Sets a server's clock `seconds` ahead of the real time, or behind it if negative.
    pub fn set(&self, server: &str, seconds: i64) {
        // Rename atomically, because the server may read the file at any time.
        let fresh = self.folder.join(format!("{server}.clock.new"));
        fs::write(&fresh, seconds.to_string()).expect("a file");
        fs::rename(fresh, self.file(server)).expect("a file");
    }

    /// Returns the environment variables that give a server its shifted clock.
    pub(crate) fn environment(&self, server: &str) -> Vec<(&'static str, String)> {
        if !self.file(server).exists() {
            self.set(server, 0);
        }
        let library = crate::binary().with_file_name("libyadkv_test_clock.so");
        assert!(
            library.exists(),
            "{library:?} is missing: run `cargo build --workspace` first"
        );
        vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("YADKV_TEST_CLOCK", self.file(server).display().to_string()),
        ]
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::Clocks;
    use std::process::Command;

    /// Returns the Unix time that a process with a server's environment sees.
    fn seconds(clocks: &Clocks) -> i64 {
        let mut date = Command::new("date");
        let output = date.arg("+%s").envs(clocks.environment("store-0")).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        text.trim().parse().unwrap()
    }

    #[test]
    fn offset_shifts_the_wall_clock() {
        let folder = tempfile::tempdir().unwrap();
        let clocks = Clocks::new(folder.path());
        let right = seconds(&clocks);
        clocks.set("store-0", 100_000);
        assert!((100_000..110_000).contains(&(seconds(&clocks) - right)));
        clocks.set("store-0", -100_000);
        assert!((-100_000..-90_000).contains(&(seconds(&clocks) - right)));
    }
}
