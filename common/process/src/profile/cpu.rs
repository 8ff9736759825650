//! A sampling CPU profiler.
//!
//! A CPU-time timer signals the process at the requested frequency, and the running thread records
//! its stack. Afterwards a blocking task symbolises the stacks, which needs the symbols that our
//! builds keep.
//!
//! No samples are taken inside the C library or the unwinder, because unwinding could deadlock on
//! the locks that they hold. Their time, and that of system calls, is therefore missing from the
//! profile.

use super::flame::FlameGraph;
use super::{HttpError, Parameters, Profile, internal, number, reject_unknown, seconds};
use pprof::protos::Message;
use pprof::{ProfilerGuardBuilder, Report};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The allowed samples per CPU second. Higher rates would distort the profile.
const FREQUENCY: RangeInclusive<u64> = 1..=1000;
/// This rate avoids sampling in lockstep with the servers' 10 Hz and 100 Hz timers.
const FREQUENCY_DEFAULT: u64 = 99;
/// Libraries that may hold locks which the unwinder needs.
const BLOCKLIST: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];

#[derive(Debug, PartialEq, Eq)]
enum Format {
    Pprof,
    Svg,
}

/// The parameters of a profile request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProfileRequest {
    pub(super) seconds: u64,
    pub(super) frequency: i32,
    format: Format,
}

impl ProfileRequest {
    pub(super) fn read(query: &Parameters) -> Result<Self, String> {
        reject_unknown(query, &["seconds", "frequency", "format"])?;
        let frequency = number(query, "frequency", FREQUENCY_DEFAULT, FREQUENCY)?;
        let format = match query.get("format").map(String::as_str) {
            None | Some("pprof") => Format::Pprof,
            Some("svg") => Format::Svg,
            Some(other) => {
                let reason = format!("format = {other} is not allowed: use pprof or svg");
                return Err(reason);
            }
        };
        Ok(Self {
            seconds: seconds(query)?,
            frequency: i32::try_from(frequency).map_err(|error| error.to_string())?,
            format,
        })
    }
}

pub(super) async fn take(request: ProfileRequest) -> Result<Profile, HttpError> {
    let profiler = ProfilerGuardBuilder::default()
        .frequency(request.frequency)
        .blocklist(&BLOCKLIST)
        .build()
        .map_err(internal)?;
    tokio::time::sleep(Duration::from_secs(request.seconds)).await;
    let named = move || {
        let report = profiler.report().build().map_err(internal)?;
        drop(profiler);
        match request.format {
            Format::Svg => Ok(("image/svg+xml", flame_graph(&report, &request).into_bytes())),
            Format::Pprof => {
                let profile = report.pprof().map_err(internal)?;
                Ok(("application/octet-stream", profile.encode_to_vec()))
            }
        }
    };
    tokio::task::spawn_blocking(named).await.map_err(internal)?
}

fn flame_graph(report: &Report, request: &ProfileRequest) -> String {
    let mut flame = FlameGraph::default();
    for (stack, count) in &report.data {
        // Frames, and the inlined functions within each, are listed innermost first.
        let called = stack.frames.iter().flatten().rev().map(|one| one.name());
        let thread = std::iter::once(stack.thread_name_or_id());
        flame.add(thread.chain(called), u64::try_from(*count).unwrap_or(0));
    }
    flame.svg(&format!(
        "CPU profile, {} s at {} Hz",
        request.seconds, request.frequency
    ))
}
