//! Builds the test programs in `tests/clients/go`, which use the unmodified client-go.

use crate::tools;
use std::path::{Path, PathBuf};

/// Builds one `main` package of the Go module into `folder` and returns the program's path.
///
/// Panics if `go` is not installed or the package does not compile.
pub fn build(package: &str, folder: &Path) -> PathBuf {
    let program = folder.join(format!("go-{package}"));
    tools::run(
        tools::command("go")
            .args(["build", "-o"])
            .arg(&program)
            .arg(format!("./{package}"))
            .current_dir(tools::client_sources("go")),
    );
    program
}
