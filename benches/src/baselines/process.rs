//! Child processes of the benchmark, which are killed on drop.
//!
//! They also exit if the benchmark is killed or aborts, although temporary directories then remain.
//! [`Process::serve`] children exit when their standard input closes. [`Process::start`] runs its
//! child through setpriv(1), which sets `PR_SET_PDEATHSIG`; see prctl(2). That signal is tied to
//! the spawning thread, so the thread must live as long as the benchmark, as the main thread does.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use yadkv_load::targets::failed;
use yadkv_load::{Error, ports};

/// Part of Debian's util-linux package.
const SETPRIV: &str = "setpriv";
/// The `setpriv` options that kill the child when its parent dies.
const KILL_WITH_PARENT: [&str; 3] = ["--pdeathsig", "KILL", "--"];

/// A running server.
pub(super) struct Process(Child);

impl Process {
    /// Starts a program and discards its output. `package` is the Debian package that provides it.
    pub(super) fn start(command: &mut Command, package: &str) -> Result<Self, Error> {
        let program = command.get_program();
        // Check first, because spawning `setpriv` succeeds even if the program is missing.
        if which::which(program).is_err() {
            let reason = format!("not found in PATH: install Debian's {package}");
            return Err(failed(&program.to_string_lossy(), reason));
        }
        let spawned = Command::new(SETPRIV)
            .args(KILL_WITH_PARENT)
            .arg(program)
            .args(command.get_args())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let child = spawned.map_err(|error| {
            let reason = format!("cannot start it ({error}): install Debian's util-linux");
            failed(SETPRIV, reason)
        })?;
        Ok(Self(child))
    }

    /// Starts a service of [`super::serve`] in a copy of this binary, and returns its address too.
    pub(super) fn serve(name: &'static str) -> Result<(Self, String), Error> {
        let program = std::env::current_exe().map_err(|error| failed(name, error))?;
        let mut child = Command::new(program)
            .args(["--serve", name])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| failed(name, error))?;
        let mut address = String::new();
        let output = child.stdout.take().map(BufReader::new);
        let read = output.map_or(Ok(0), |mut output| output.read_line(&mut address));
        let this = Self(child);
        match read {
            Ok(1..) => Ok((this, address.trim().to_owned())),
            Ok(0) => Err(failed(name, "the service exited before listening")),
            Err(error) => Err(failed(name, error)),
        }
    }

    pub(super) fn id(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Reserves `count` ports.
pub(super) fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    (0..count).map(|_| Ok(ports::reserve()?.port())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn a_program_that_is_missing_is_named_with_its_package() {
        let started = Process::start(&mut Command::new("no-such-program"), "a-package");
        let error = started.err().map(|error| error.to_string());
        let expected = "no-such-program: not found in PATH: install Debian's a-package";
        assert_eq!(error.as_deref(), Some(expected));
    }

    #[test]
    fn a_server_has_the_id_that_it_was_started_with() {
        let server = Process::start(Command::new("sleep").arg("60"), "coreutils");
        let server = server.expect("sleep is there");
        let name = || std::fs::read_to_string(format!("/proc/{}/comm", server.id()));
        let deadline = Instant::now() + Duration::from_secs(10);
        while name().expect("it runs").trim_end() != "sleep" {
            assert!(Instant::now() < deadline, "it is still {:?}", name());
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
