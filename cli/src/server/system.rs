//! `GET /system`: the version, clock, limits and file system of a server's process, for `yadkv ctl doctor`.

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use yadkv_admin_api::server::System;
use yadkv_storage_node::machine::{DiskSpace, Machine};

/// `memory_setting` is the server's `store.memory` or `pd.memory`, in bytes.
pub(super) fn routes(data_dir: PathBuf, memory_setting: u64) -> Router {
    let show = async move || {
        let described =
            tokio::task::spawn_blocking(move || describe(&data_dir, memory_setting)).await;
        described
            .map(|system| Json(json!(system)))
            .map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    };
    Router::new().route("/system", get(show))
}

fn describe(data_dir: &Path, memory_setting: u64) -> System {
    let machine = Machine::detect();
    let disk = DiskSpace::of(data_dir).ok();
    let kind = rustix::fs::statfs(data_dir)
        .ok()
        .map(|found| file_system(found.f_type as u32));
    System {
        version: env!("CARGO_PKG_VERSION").into(),
        wall_ms: SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_millis() as u64),
        cores: machine.cores,
        memory_bytes: machine.memory_bytes,
        memory_setting,
        open_files: std::fs::read_dir("/proc/self/fd")
            .ok()
            .map(|files| files.count() as u64),
        open_files_max: getrlimit(Resource::Nofile).current,
        file_system: kind.map(String::from),
        capacity: disk.map(|disk| disk.capacity),
        available: disk.map(|disk| disk.available),
    }
}

/// Names a file system by its number in statfs(2).
fn file_system(magic: u32) -> &'static str {
    match magic {
        0xef53 => "ext4",
        0x5846_5342 => "xfs",
        0x9123_683e => "btrfs",
        0x2fc1_2fc1 => "zfs",
        0x0102_1994 | 0x8584_58f6 => "tmpfs",
        0x794c_7630 => "overlay",
        0x6969 => "nfs",
        0xff53_4d42 | 0xfe53_4d42 => "smb",
        0x6573_5546 => "fuse",
        _ => "other",
    }
}
