//! Backup and restore against `raw export` and `raw import` of the same records, the throughput of clients
//! during a throttled backup, and the commands' memory at a tenth of the size.
//!
//! `BACKUP_MIB` sets the size, which is 4,096 MiB by default. Each step waits until the stores are idle.

use crate::Measurement;
use crate::foreground::{TIMEOUT, is_idle};
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, binary, eventually, random_value};

const RECORD_BYTES: u64 = 1024;
const KEY_BYTES: usize = 14;
/// The rate of each store in the throttled backup.
const THROTTLED_RATE: &str = "backup.rate=4MiB";
/// A tenth of the default size. A backup reads several regions at once, so the small run needs as many
/// regions as the large one to use the same number of buffers.
const SMALL_REGIONS: &str = "region.split_size=26MiB";
const CLIENTS: u64 = 32;
/// The time for which the clients' throughput is measured.
const WINDOW: Duration = Duration::from_secs(15);

/// The duration of a command, and its peak resident memory.
#[derive(Clone, Copy, Debug)]
struct Run {
    seconds: f64,
    mib: f64,
}

pub(crate) fn measure() -> Vec<Measurement> {
    let mib = std::env::var("BACKUP_MIB")
        .map_or(4096, |mib| mib.parse().expect("BACKUP_MIB is a number"));
    let records = (mib << 20) / RECORD_BYTES;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (file, small, large) = (path("records.tsv"), path("small"), path("large"));
    let destination = format!(
        "backup.destinations={{stores={{url={:?}}}}}",
        path("stores")
    );
    let settings = [&destination[..], "store.memory=512MiB", "backup.rate=10GiB"];

    write_records(&file, records / 10);
    let small_settings = [&settings[..], &[SMALL_REGIONS]].concat();
    let (small_backup, small_restore) = round_trip(&small_settings, &file, &small);

    let source = Cluster::start(&settings);
    write_records(&file, records);
    let import = timed(&source, &["raw", "import", &file]);
    fs::remove_file(&file).expect("our own file");
    let export = timed(&source, &["raw", "export", "--out", &file]);
    fs::remove_file(&file).expect("our own file");
    let backup = timed(&source, &["backup", "create", "--local", "--to", &large]);
    let by_stores = timed(&source, &["backup", "create", "--to", "stores"]);
    fs::remove_dir_all(Path::new(&path("stores")).join("data")).expect("our own folder");
    let kept = throughput_during_backup(&source, records);
    drop(source);

    let target = Cluster::start(&settings);
    target.run(&["raw", "--pd", &target.pd(), "delete", "ready"]);
    let restore = timed(&target, &["restore", "--local", "--from", &large]);
    let ratio = |what: &str, target, measured| {
        Measurement::at_least(format!("{what}, {mib} MiB"), target, measured, "times")
    };
    let growth = |what: &str, large: Run, small: Run| {
        Measurement::at_most(
            format!("memory of {what} --local, against a tenth of the data"),
            1.5,
            large.mib / small.mib,
            "times",
        )
    };
    vec![
        ratio(
            "speed of a backup by the stores, against raw export",
            1.5,
            export.seconds / by_stores.seconds,
        ),
        ratio(
            "speed of backup --local, against raw export",
            1.5,
            export.seconds / backup.seconds,
        ),
        ratio(
            "speed of restore --local, against raw import",
            1.0,
            import.seconds / restore.seconds,
        ),
        ratio("client throughput during a throttled backup", 0.8, kept),
        growth("backup", backup, small_backup),
        growth("restore", restore, small_restore),
    ]
}

/// Imports a file into a new cluster, and returns the runs of its backup and its restore.
fn round_trip(settings: &[&str], file: &str, folder: &str) -> (Run, Run) {
    let cluster = Cluster::start(settings);
    timed(&cluster, &["raw", "import", file]);
    let backup = timed(&cluster, &["backup", "create", "--local", "--to", folder]);
    let restore = ["restore", "--local", "--from", folder, "--replace"];
    (backup, timed(&cluster, &restore))
}

fn key(number: u64) -> String {
    format!("user{number:010}")
}

/// Writes sorted records whose values are random letters, which compress to about 60 %.
fn write_records(file: &str, records: u64) {
    let mut out = BufWriter::new(File::create(file).expect("our own folder"));
    for number in 0..records {
        let mut value = random_value(number, RECORD_BYTES as usize - KEY_BYTES);
        value.iter_mut().for_each(|byte| *byte = b'a' + *byte % 26);
        let line = [key(number).as_bytes(), b"\t", &value, b"\n"].concat();
        out.write_all(&line).expect("our own file");
    }
    out.flush().expect("our own file");
}

fn timed(cluster: &Cluster, args: &[&str]) -> Run {
    eventually("the stores are idle", TIMEOUT, || is_idle(cluster));
    let mut command = Command::new(binary());
    command
        .args([args[0], "--pd", &cluster.pd()])
        .args(&args[1..])
        .stdout(Stdio::null());
    let (started, mut child) = (Instant::now(), command.spawn().expect("the binary starts"));
    let (mut mib, mut store_mib) = (0.0_f64, 0.0_f64);
    let status = eventually("the command ends", 6 * TIMEOUT, || {
        mib = mib.max(resident_mib(child.id()).unwrap_or(0.0));
        let stores = cluster
            .stores
            .iter()
            .filter_map(|store| resident_mib(store.id()?));
        store_mib = stores.fold(store_mib, f64::max);
        child.try_wait().expect("our own process")
    });
    assert!(status.success(), "{args:?} fails");
    let seconds = started.elapsed().as_secs_f64();
    eprintln!(
        "{}: {seconds:.1} s, {mib:.0} MiB, largest store {store_mib:.0} MiB",
        args.join(" ")
    );
    Run { seconds, mib }
}

/// Returns the throughput of gets and puts during a backup, relative to that before and after it.
fn throughput_during_backup(cluster: &Cluster, records: u64) -> f64 {
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let (client, done) = (
        runtime.block_on(connect(cluster)),
        Arc::new(AtomicU64::new(0)),
    );
    for number in 0..CLIENTS {
        let (raw, done) = (client.raw(), done.clone());
        runtime.spawn(async move {
            for step in (number..).step_by(CLIENTS as usize) {
                let key = key(step * 1_000_003 % records);
                let value = raw.get(key.clone()).await.expect("no request fails");
                raw.put(key, value.expect("no record is lost"))
                    .await
                    .expect("no request fails");
                done.fetch_add(2, Ordering::Relaxed);
            }
        });
    }
    let per_second = || {
        let before = done.load(Ordering::Relaxed);
        std::thread::sleep(WINDOW);
        (done.load(Ordering::Relaxed) - before) as f64 / WINDOW.as_secs_f64()
    };
    cluster.ctl(&["config", "set", THROTTLED_RATE]);
    let admin = client.admin();
    let (_warm_up, before) = (per_second(), per_second());
    let job = runtime
        .block_on(admin.backup("stores", Default::default()))
        .expect("PD accepts the job");
    eventually("the backup begins", TIMEOUT, || {
        runtime
            .block_on(admin.jobs())
            .ok()?
            .pop()
            .filter(|job| job.backup_id != 0)
    });
    let during = (per_second() + per_second()) / 2.0;
    runtime
        .block_on(admin.cancel_job(job.id))
        .expect("PD knows the job");
    runtime
        .block_on(admin.wait_for_job(job.id, |_| ()))
        .expect("the job ends");
    let after = per_second();
    eprintln!(
        "requests per second: {before:.0} before, {during:.0} during, {after:.0} after the backup"
    );
    during / ((before + after) / 2.0)
}
