//! Tests of the systemd units and the Debian package.
//!
//! `systemd-analyze` verifies the units and rates their sandboxing. No unit is started, and the
//! package is not built.

use crate::deploy::files::{below, manifest, output_text, root, run, text};
use crate::deploy::manual;
use crate::deploy::settings::Start;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Output;
use toml::Value;

const FOLDER: &str = "deploy/systemd";
/// The sandboxing options that contain a compromised server.
const HARDENING: &[(&str, &str)] = &[
    ("NoNewPrivileges", "yes"),
    ("CapabilityBoundingSet", ""),
    ("ProtectSystem", "strict"),
    ("ProtectHome", "yes"),
    ("PrivateTmp", "yes"),
    ("PrivateDevices", "yes"),
    ("RestrictAddressFamilies", "AF_INET AF_INET6 AF_UNIX"),
    ("MemoryDenyWriteExecute", "yes"),
    ("User", "yadkv"),
    ("Restart", "on-failure"),
    ("LimitNOFILE", "1048576"),
];
/// The highest accepted exposure score of `systemd-analyze security`, in tenths.
const EXPOSURE_MAX: &str = "--threshold=20";

fn paths() -> Vec<String> {
    let mut paths = below(FOLDER);
    paths.retain(|path| path.ends_with(".service"));
    paths
}

/// Returns the last value of each key.
fn keys(unit: &str) -> BTreeMap<&str, &str> {
    let lines = unit.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once('=')).collect()
}

/// Returns the units' command lines.
pub(crate) fn starts() -> Vec<Start> {
    let start = |path: String| {
        let unit = text(&path);
        let command = keys(&unit)["ExecStart"].to_string();
        let mut words = command.split_whitespace().map(str::to_string);
        assert_eq!(words.next().as_deref(), Some("/usr/bin/yadkv"), "{path}");
        Start {
            place: path,
            arguments: words.collect(),
        }
    };
    paths().into_iter().map(start).collect()
}

fn complaints(unit: &str) -> Vec<String> {
    let keys = keys(unit);
    let mut found = Vec::new();
    for (key, value) in HARDENING {
        if keys.get(key) != Some(value) {
            found.push(format!("{key}={value} is missing"));
        }
    }
    let stop = keys.get("TimeoutStopSec").unwrap_or(&"");
    let seconds = stop.trim_end_matches('s').parse::<u32>();
    if !seconds.is_ok_and(|seconds| seconds > 10) {
        found.push("is killed before it has stopped gracefully".into());
    }
    if keys.get("StartLimitIntervalSec") != Some(&"0") {
        found.push("is not restarted after repeated failures".into());
    }
    let config = keys["ExecStart"]
        .split_once("--config /etc/yadkv/")
        .map(|(_, file)| format!("{FOLDER}/{file}"));
    if !config.is_some_and(|path| root().join(path).exists()) {
        found.push("reads settings that are not packaged".into());
    }
    found
}

/// Copies of the units that start a program which every machine has.
fn startable() -> (PathBuf, Vec<String>) {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("units");
    std::fs::create_dir_all(&folder).unwrap();
    let copy = |path: &String| {
        let to = folder.join(path.rsplit('/').next().unwrap());
        std::fs::write(&to, text(path).replace("/usr/bin/yadkv", "/bin/true")).unwrap();
        to.to_str().unwrap().to_string()
    };
    let copies = paths().iter().map(copy).collect();
    (folder, copies)
}

#[test]
fn units_are_hardened_and_stop_in_time() {
    let paths = paths();
    assert_eq!(paths.len(), 3);
    for path in paths {
        assert_eq!(complaints(&text(&path)), [""; 0], "{path}");
    }
}

#[test]
fn systemd_accepts_the_units() {
    let (folder, copies) = startable();
    let verify = |paths: &[&str]| {
        let arguments: Vec<_> = ["verify", "--man=no"]
            .iter()
            .chain(paths)
            .copied()
            .collect();
        run("systemd-analyze", &arguments)
    };
    let paths: Vec<_> = copies.iter().map(String::as_str).collect();
    let output = verify(&paths);
    // `verify` succeeds despite unknown keys, and also reports on unrelated units.
    let ours = |output: &Output| {
        let output_text = output_text(output);
        let lines = output_text.lines().filter(|line| line.contains("yadkv-"));
        lines.map(str::to_string).collect::<Vec<_>>()
    };
    assert_eq!(ours(&output), [""; 0]);
    assert!(output.status.success(), "{}", output_text(&output));
    for path in &paths {
        let arguments = ["security", "--offline=true", EXPOSURE_MAX, path];
        let output = run("systemd-analyze", &arguments);
        assert!(output.status.success(), "{path}: {}", output_text(&output));
    }
    let unit = std::fs::read_to_string(paths[0]).unwrap();

    let page = text("docs/operate/install.md");
    let drop_in = manual::blocks(&page, "ini").concat();
    assert!(drop_in.contains("\nReadWritePaths=/"), "{drop_in}");
    let edited = folder.join("yadkv-edited.service");
    std::fs::write(&edited, format!("{unit}{drop_in}")).unwrap();
    assert_eq!(ours(&verify(&[edited.to_str().unwrap()])), [""; 0]);

    let broken = folder.join("yadkv-broken.service");
    std::fs::write(&broken, unit.replace("NoNewPrivileges", "NoPrivileges")).unwrap();
    let found = ours(&verify(&[broken.to_str().unwrap()]));
    assert!(
        found.len() == 1 && found[0].contains("NoPrivileges"),
        "{found:?}"
    );
}

#[test]
fn errors_in_units_are_reported() {
    let unit = text(&format!("{FOLDER}/yadkv-pd.service"));
    for (of, by) in [
        ("ProtectSystem=strict", "ProtectSystem=full"),
        ("TimeoutStopSec=30s", "TimeoutStopSec=10s"),
        ("/etc/yadkv/pd.toml", "/etc/yadkv/pds.toml"),
        ("User=yadkv\n", ""),
        ("StartLimitIntervalSec=0", "StartLimitIntervalSec=600"),
    ] {
        assert!(unit.contains(of), "{of}");
        assert_eq!(complaints(&unit.replace(of, by)).len(), 1, "{by}");
    }
}

fn package_complaints(deb: &toml::Table) -> Vec<String> {
    let mut found = Vec::new();
    let assets = deb["assets"].as_array().unwrap();
    let mut installed = Vec::new();
    for asset in assets {
        let (from, to) = (asset[0].as_str().unwrap(), asset[1].as_str().unwrap());
        if !from.starts_with("target/") && !root().join("cli/bin").join(from).exists() {
            found.push(format!("{from}: no such file"));
        }
        let name = if to.ends_with('/') {
            from.rsplit('/').next().unwrap()
        } else {
            ""
        };
        installed.push(format!("/{to}{name}"));
    }
    for file in deb["conf-files"].as_array().unwrap() {
        let file = file.as_str().unwrap();
        if !installed.iter().any(|one| one == file) {
            found.push(format!("{file}: no asset"));
        }
    }
    for path in below(FOLDER) {
        let name = path.rsplit('/').next().unwrap();
        let etc = format!("/etc/yadkv/{name}");
        let unit = name.strip_suffix(".service");
        let packaged = match unit {
            Some(unit) => deb["systemd-units"]
                .as_array()
                .unwrap()
                .iter()
                .any(|one| one["unit-name"].as_str() == Some(unit)),
            None => deb["conf-files"]
                .as_array()
                .unwrap()
                .contains(&Value::String(etc)),
        };
        if !packaged {
            found.push(format!("{path}: not packaged"));
        }
    }
    let scripts = deb["maintainer-scripts"].as_str().unwrap();
    for script in ["postinst", "postrm"] {
        let path = root().join("cli/bin").join(scripts).join(script);
        let text = std::fs::read_to_string(path).unwrap_or_default();
        if !text.contains("#DEBHELPER#") {
            found.push(format!("{script}: no place for what the units need"));
        }
    }
    found
}

fn package() -> toml::Table {
    let manifest = manifest("cli/bin/Cargo.toml");
    manifest["package"]["metadata"]["deb"]
        .as_table()
        .unwrap()
        .clone()
}

#[test]
fn the_debian_package_has_all_files() {
    assert_eq!(package_complaints(&package()), [""; 0]);
}

#[test]
fn errors_in_the_package_are_reported() {
    let mut deb = package();
    let assets = deb["assets"].as_array_mut().unwrap();
    let at = assets
        .iter()
        .position(|asset| asset[0].as_str().unwrap().ends_with("pd.toml"))
        .unwrap();
    assets.remove(at);
    assert_eq!(package_complaints(&deb), ["/etc/yadkv/pd.toml: no asset"]);
    let mut deb = package();
    deb["conf-files"].as_array_mut().unwrap().pop();
    deb["systemd-units"].as_array_mut().unwrap().pop();
    assert_eq!(package_complaints(&deb).len(), 2);
}
