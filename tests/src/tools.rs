//! Finds the external programs that tests run. A missing program fails the test.

use std::path::Path;
use std::process::Command;

/// Returns a command for a program that `make setup-test` has installed or that is on `PATH`.
///
/// # Panics
/// Panics with the command that installs the program if it is missing.
pub fn command(name: &str) -> Command {
    let installed = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/bin");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::iter::once(installed).chain(std::env::split_paths(&path));
    let mut candidates = folders.map(|folder| folder.join(name));
    match candidates.find(|candidate| candidate.is_file()) {
        Some(program) => Command::new(program),
        None => panic!("{name} is not installed: run `make setup-test`"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "no-such-program is not installed: run `make setup-test`")]
    fn a_missing_program_fails_the_test() {
        super::command("no-such-program");
    }
}
