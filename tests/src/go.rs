//! Builds the test programs in `tests/clients/go`, which use the unmodified client-go.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Builds one `main` package of the Go module into `folder` and returns the program's path.
///
/// Panics if `go` is not on the `PATH` or the package does not compile.
pub fn build(package: &str, folder: &Path) -> PathBuf {
    let program = folder.join(format!("go-{package}"));
    let output = Command::new("go")
        .args(["build", "-o"])
        .arg(&program)
        .arg(format!("./{package}"))
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/go"))
        .output()
        .expect("`go` must be on the PATH; `make test` installs it");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "go build ./{package}: {errors}");
    program
}
