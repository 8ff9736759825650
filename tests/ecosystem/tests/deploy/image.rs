//! Static checks of the Dockerfile and all shell scripts, and tests of the image's health check.

use crate::deploy::files::{below, manifest, output_text, root, run, text, version};
use crate::support::daemon::Daemon;
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::time::Duration;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::{Cluster, Setup, binary, eventually, outcome};

const DOCKERFILE: &str = "deploy/docker/Dockerfile";
const HEALTHCHECK: &str = "deploy/docker/healthcheck";

/// Instructions of the last stage, a line each, without comments.
fn last_stage(dockerfile: &str) -> Vec<String> {
    let lines = dockerfile.lines().filter(|line| !line.starts_with('#'));
    let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let all: Vec<_> = joined.lines().map(str::to_string).collect();
    let from = all.iter().rposition(|line| line.starts_with("FROM "));
    all[from.unwrap_or(0)..].to_vec()
}

fn complaints(dockerfile: &str) -> Vec<String> {
    let stage = last_stage(dockerfile);
    let mut found = Vec::new();
    let mut check = |ok: bool, what: String| {
        if !ok {
            found.push(what);
        }
    };
    let argument = format!("ARG VERSION={}", version());
    for line in [
        "USER 10001:10001",
        "STOPSIGNAL SIGTERM",
        "ENTRYPOINT [\"yadkv\"]",
        argument.as_str(),
    ] {
        let there = stage.iter().any(|one| one == line);
        check(there, format!("{line}: is missing"));
    }
    let health = stage.iter().any(|one| one.starts_with("HEALTHCHECK "));
    check(health, "no health check".into());
    let rust = &manifest("Cargo.toml")["workspace"]["package"]["rust-version"];
    let rust = format!("ARG RUST_VERSION={}\n", rust.as_str().unwrap());
    check(dockerfile.contains(&rust), "another Rust".into());
    let ignored = text(".dockerignore");
    let copies = stage.iter().filter(|line| line.starts_with("COPY "));
    for copy in copies.filter(|line| !line.contains("--from=")) {
        let mut words = copy.split_whitespace().skip(1);
        let from = words.find(|word| !word.starts_with("--")).unwrap_or("");
        check(root().join(from).exists(), format!("{from}: is not there"));
        let folder = from.split('/').next().unwrap_or("");
        let kept = !ignored.lines().any(|line| line == folder)
            || ignored.lines().any(|line| line == format!("!{from}"));
        check(kept, format!("{from}: is ignored"));
    }
    found
}

#[test]
fn the_image_is_sound() {
    assert_eq!(complaints(&text(DOCKERFILE)), [""; 0]);
}

/// Runs shellcheck on the commands of all `RUN` instructions.
fn check_commands(dockerfile: &str) -> Output {
    let joined = dockerfile.replace("\\\n", " ");
    let commands = joined.lines().filter_map(|line| line.strip_prefix("RUN "));
    let without_flags = |command: &str| {
        let words = command.split_whitespace();
        let words: Vec<_> = words.skip_while(|word| word.starts_with("--")).collect();
        words.join(" ")
    };
    let commands: Vec<_> = commands.map(without_flags).collect();
    assert!(!commands.is_empty(), "{DOCKERFILE} has no RUN instruction");
    let script = format!("{}/dockerfile.sh", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&script, commands.join("\n")).unwrap();
    run("shellcheck", &["--shell=sh", &script])
}

#[test]
fn the_commands_of_the_image_are_clean() {
    let dockerfile = text(DOCKERFILE);
    let output = check_commands(&dockerfile);
    assert!(output.status.success(), "{}", output_text(&output));
    let output = check_commands(&format!("{dockerfile}\nRUN cd /nowhere; rm -r ./*\n"));
    assert!(
        output_text(&output).contains("SC2164"),
        "{}",
        output_text(&output)
    );
}

#[test]
fn everything_that_is_built_reaches_the_builder() {
    let ignored = text(".dockerignore");
    let manifest = manifest("Cargo.toml");
    for member in manifest["workspace"]["members"].as_array().unwrap() {
        let folder = member.as_str().unwrap().split('/').next().unwrap();
        assert!(ignored.lines().all(|line| line != folder), "{folder}");
    }
    assert!(
        ignored.lines().all(|line| !line.starts_with("docs")),
        "PD embeds the runbooks"
    );
}

#[test]
fn errors_in_the_image_are_reported() {
    let dockerfile = text(DOCKERFILE);
    for (of, by) in [
        ("USER 10001:10001", "USER root"),
        ("STOPSIGNAL SIGTERM", "STOPSIGNAL SIGKILL"),
        ("COPY LICENSE", "COPY LICENCE"),
        ("deploy/docker/healthcheck /", ".ci/run /"),
    ] {
        assert!(dockerfile.contains(of), "{of}");
        assert_eq!(complaints(&dockerfile.replace(of, by)).len(), 1, "{by}");
    }
}

/// Returns the health check of a container whose main process is `process`.
fn health_check(process: u32) -> Command {
    let mut command = Command::new(root().join(HEALTHCHECK));
    command.env("YADKV_SERVER_PID", process.to_string());
    command
}

/// Runs the health check against one HTTP response. Returns its success and its request line.
fn checked(answer: &'static str) -> (bool, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut asked = Vec::new();
        let mut byte = [0];
        while !asked.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap() > 0 {
            asked.push(byte[0]);
        }
        stream.write_all(answer.as_bytes()).unwrap();
        String::from_utf8(asked).unwrap()
    });
    let output = health_check(std::process::id()).arg(&port).output();
    // Unblocks the server if the health check never connected.
    drop(TcpStream::connect(format!("127.0.0.1:{port}")));
    let asked = server.join().unwrap();
    let first = asked.lines().next().unwrap_or_default().to_string();
    (output.unwrap().status.success(), first)
}

#[test]
fn the_health_check_passes_only_on_status_200() {
    let good = checked("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok");
    assert_eq!(good, (true, "GET /ready HTTP/1.1".into()));
    assert!(!checked("HTTP/1.1 503 Service Unavailable\r\n\r\n").0);
    assert!(!checked("").0);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    drop(listener);
    let output = health_check(std::process::id()).arg(port).output();
    assert!(!output.unwrap().status.success());
}

#[test]
fn the_health_check_finds_the_address_and_the_certificate_of_a_server() {
    let mut cluster = Cluster::start_with(Setup {
        tls: true,
        ..Setup::default()
    });
    // The other servers have their settings in --set. This one gets them from a file and from a flag.
    let files = cluster.certificates.as_ref().unwrap().files("server");
    let (cert, key) = files.identity.unwrap();
    let [ca, cert, key] = [files.ca, cert, key].map(|path| path.display().to_string());
    let (status, pd) = (&cluster.status[0], cluster.pd());
    let config = cluster.folder.path().join("store.toml");
    let settings = format!(
        "[store]\nstatus_addr = '{status}'\nmemory = '64MiB'\n\n\
         [tls] # Mutual.\nca = {ca:?}\n# cert = 'old.pem'\n  cert = {cert:?} # New.\nkey = 'old-key.pem'\n"
    );
    std::fs::write(&config, settings).unwrap();
    let store = &mut cluster.stores[0];
    store.kill();
    let mut command = Command::new(binary());
    command.args(["store", "--addr", store.address(), "--pd", &pd]);
    command.arg("--data-dir").arg(store.data());
    command.arg("--config").arg(&config);
    command.arg(format!("--tls-key={key}"));
    let configured = Daemon::start(&mut command, cluster.folder.path().join("configured.log"));

    for process in [
        cluster.pds[0].id(),
        cluster.stores[1].id(),
        Some(configured.id()),
    ] {
        let report = eventually("the server is healthy", Duration::from_secs(30), || {
            outcome(&health_check(process.unwrap()).output().unwrap()).ok()
        });
        assert_eq!(report, "/ready: 200\n");
    }
}

#[test]
fn the_health_check_fails_on_a_frozen_front() {
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start(&cluster, 1);
    let front = &fronts.processes[0];
    let check = || outcome(&health_check(front.id().unwrap()).output().unwrap());
    assert_eq!(check().unwrap(), "/readyz: 200\n");
    front.signal(Signal::STOP);
    assert!(check().is_err());
}

#[test]
fn shell_scripts_are_clean() {
    let mut scripts = below("deploy/debian");
    scripts.extend(below("deploy/helm/yadkv/scripts"));
    scripts.extend(below("xtask/scripts"));
    scripts.extend([HEALTHCHECK.into(), ".ci/run".into()]);
    let arguments: Vec<_> = scripts.iter().map(String::as_str).collect();
    let output = run("shellcheck", &arguments);
    assert!(output.status.success(), "{}", output_text(&output));
    let broken = format!("{}/broken.sh", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&broken, "#!/bin/sh\ncd /nowhere\nrm -r ./*\n").unwrap();
    let output = run("shellcheck", &[&broken]);
    assert!(
        output_text(&output).contains("SC2164"),
        "{}",
        output_text(&output)
    );
}
