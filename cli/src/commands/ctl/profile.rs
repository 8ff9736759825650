//! `yadkv ctl profile`: downloads a CPU or heap profile from one server.
//!
//! The command must run on the server's machine, unless the server has `open_pages` enabled. The
//! server side is in `common/process/src/profile`.

use super::servers::{ServerSelector, servers};
use crate::connection::Endpoints;
use crate::connection::http::fetch;
use crate::error::{CliResult, Context};
use anyhow::bail;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// The time allowed for the server to encode the profile after sampling ends.
const ENCODE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ProfileKind {
    /// Sample CPU time.
    Cpu,
    /// Sample allocations that are made during the profile and still live at its end.
    Heap,
}

#[derive(Args, Debug)]
pub(super) struct ProfileArgs {
    /// Select the kind of profile.
    #[arg(value_enum)]
    what: ProfileKind,
    #[command(flatten)]
    selector: ServerSelector,
    /// Sample for this many seconds, from 1 to 60.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Take this many samples per CPU second, from 1 to 1000.
    #[arg(long, default_value_t = 99)]
    frequency: u64,
    /// Write an SVG flame graph instead of a pprof profile (CPU only).
    #[arg(long)]
    svg: bool,
    /// Write the profile to this file.
    #[arg(long, short)]
    output: PathBuf,
}

pub(super) async fn run(pd: &Endpoints, args: &ProfileArgs) -> CliResult<Vec<Value>> {
    if args.selector.only().is_none() {
        let reason = "select the server to profile with --store ID or --member ID";
        bail!(reason);
    }
    if args.svg && args.what == ProfileKind::Heap {
        let reason = "--svg works only for CPU profiles: use pprof to view a heap profile";
        bail!(reason);
    }
    let Some(server) = servers(pd, &args.selector).await?.pop() else {
        return Ok(Vec::new());
    };
    let name = server.name();
    let address = server.address.map_err(anyhow::Error::msg).context(&name)?;
    let path = match (args.what, args.svg) {
        (ProfileKind::Heap, _) => format!("/debug/pprof/heap?seconds={}", args.seconds),
        (ProfileKind::Cpu, svg) => format!(
            "/debug/pprof/profile?seconds={}&frequency={}&format={}",
            args.seconds,
            args.frequency,
            if svg { "svg" } else { "pprof" }
        ),
    };
    let limit = Duration::from_secs(args.seconds).saturating_add(ENCODE_TIMEOUT);
    let profile = fetch(&pd.at(&address), &path, limit).await.context(&name)?;
    std::fs::write(&args.output, &profile).context(args.output.display())?;
    Ok(vec![json!({
        "server": name,
        "file": args.output.display().to_string(),
        "bytes": profile.len(),
    })])
}
