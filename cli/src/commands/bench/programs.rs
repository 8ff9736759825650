//! Lets `yadkv` and `yadkv-bench` find each other.
//!
//! Each looks beside its own binary first, and then on `PATH`. When `yadkv bench` executes
//! `yadkv-bench`, it passes its own path in [`SERVER_BINARY`]. The servers that are measured are
//! therefore those of the binary that the user has started, whatever its name is.

use crate::error::{CliResult, Context};
use anyhow::anyhow;
use std::env;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

const BENCH: &str = "yadkv-bench";
/// The environment variable with the path of the `yadkv` binary that has executed `yadkv-bench`.
const SERVER_BINARY: &str = "YADKV_SERVER_BINARY";

/// Replaces the process with `yadkv-bench`, which gets the arguments that follow `yadkv bench`.
/// Returns only if that fails.
pub(super) fn exec_bench() -> CliResult {
    let own_path = env::current_exe().context("path of the yadkv binary")?;
    let program = locate(BENCH);
    let error = Command::new(&program)
        .args(env::args_os().skip(2))
        .env(SERVER_BINARY, &own_path)
        .exec();
    if error.kind() != ErrorKind::NotFound {
        return Err(error).context(program.display());
    }
    Err(anyhow!(
        "this benchmark needs {BENCH}, which is neither beside {} nor on PATH: install the package \
         or the tarball, or build it with `cargo build --release --package yadkv`",
        own_path.display()
    ))
}

/// Returns the binary from which `yadkv-bench` starts the servers of a playground.
pub fn yadkv() -> PathBuf {
    env::var_os(SERVER_BINARY).map_or_else(|| locate("yadkv"), PathBuf::from)
}

/// Returns the program's path if it is beside the running binary. Otherwise returns its bare name,
/// which [`Command`] looks up on `PATH`.
fn locate(name: &str) -> PathBuf {
    let beside = env::current_exe().map(|own_path| own_path.with_file_name(name));
    match beside {
        Ok(path) if path.is_file() => path,
        _ => PathBuf::from(name),
    }
}
