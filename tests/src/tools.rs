//! Finds and runs the external programs of tests. A missing program fails the test.

use std::path::{Path, PathBuf};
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

/// Runs a command, and panics with its output if it fails.
pub fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    let [errors, printed] =
        [&output.stderr, &output.stdout].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{command:?}: {errors}{printed}");
}

/// Returns the path of a folder in `tests/clients`.
pub fn client_sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name)
}

/// Compiles a Maven project of `tests/clients` into `out`, and returns its class path.
pub fn build_java(name: &str, out: &Path) -> String {
    let classpath = out.join("classpath");
    run(command("mvn")
        .args(["--quiet", "--batch-mode", "compile"])
        .arg("org.apache.maven.plugins:maven-dependency-plugin:build-classpath")
        .arg(format!("-Dout={}", out.display()))
        .arg(format!("-Dmdep.outputFile={}", classpath.display()))
        .current_dir(client_sources(name)));
    let libraries = std::fs::read_to_string(classpath).expect("Maven has written the file");
    format!("{}:{libraries}", out.join("classes").display())
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "no-such-program is not installed: run `make setup-test`")]
    fn a_missing_program_fails_the_test() {
        super::command("no-such-program");
    }
}
