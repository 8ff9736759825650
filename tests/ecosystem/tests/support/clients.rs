//! Builds the programs in `tests/ecosystem/clients`, which use the unmodified clients.

use std::path::{Path, PathBuf};
pub(crate) use yadkv_test_kit::tools::build_go;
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
