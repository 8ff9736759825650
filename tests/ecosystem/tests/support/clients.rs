//! Builds the programs in `tests/ecosystem/clients`, which use the unmodified clients.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use yadkv_test_kit::tools::{command, run};

/// Returns the path of a folder in `tests/ecosystem/clients`.
pub(crate) fn client_sources(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("clients")
        .join(name)
}

/// Compiles a Maven project of `tests/ecosystem/clients` into `out`, and returns its class path.
pub(crate) fn build_java(name: &str, out: &Path) -> String {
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

/// Builds one `main` package of the Go module into `folder` and returns the program's path.
///
/// Panics if `go` is not installed or the package does not compile.
pub(crate) fn build_go(package: &str, folder: &Path) -> PathBuf {
    // Concurrent builds would each compile client-go, which takes minutes until Go has cached it.
    static BUILDING: Mutex<()> = Mutex::new(());
    let _building = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    let program = folder.join(format!("go-{package}"));
    run(command("go")
        .args(["build", "-o"])
        .arg(&program)
        .arg(format!("./{package}"))
        .current_dir(client_sources("go")));
    program
}
