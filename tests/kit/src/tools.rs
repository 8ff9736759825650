//! Finds and runs the external programs of tests. A missing program fails the test.

use crate::repository;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Returns a command for a program that `make setup-ecosystem` has installed or that is on `PATH`.
///
/// # Panics
/// Panics with the command that installs the program if it is missing.
pub fn command(name: &str) -> Command {
    find(name, "make setup-ecosystem")
}

/// Does the same as [`command`] for a program that only the long tests need.
pub fn long_test_command(name: &str) -> Command {
    find(name, "make setup-long")
}

fn find(name: &str, installer: &str) -> Command {
    let installed = repository("target/tools/bin");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::iter::once(installed).chain(std::env::split_paths(&path));
    let mut candidates = folders.map(|folder| folder.join(name));
    match candidates.find(|candidate| candidate.is_file()) {
        Some(program) => Command::new(program),
        None => panic!("{name} is not installed: run `{installer}`"),
    }
}

/// Runs a command, and panics with its output if it fails.
pub fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    let [errors, printed] =
        [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{command:?}: {errors}{printed}");
}

/// Builds one `main` package of `tests/ecosystem/clients/go` into `folder` and returns the program's path.
///
/// # Panics
/// Panics if `go` is not installed or the package does not compile.
pub fn build_go(package: &str, folder: &Path) -> PathBuf {
    // Concurrent builds would each compile client-go, which takes minutes until Go has cached it.
    static BUILDING: Mutex<()> = Mutex::new(());
    let _building = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    let program = folder.join(format!("go-{package}"));
    run(command("go")
        .args(["build", "-o"])
        .arg(&program)
        .arg(format!("./{package}"))
        .current_dir(repository("tests/ecosystem/clients/go")));
    program
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "no-such-program is not installed: run `make setup-ecosystem`")]
    fn a_missing_program_fails_the_test() {
        super::command("no-such-program");
    }
}
