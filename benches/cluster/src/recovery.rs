//! Both disaster recoveries against a restart of all servers, with 1,000 regions. Each ends when every
//! region has accepted a write.

use crate::Measurement;
use crate::foreground::TIMEOUT;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Instant;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, Process, eventually, presplit_setting, random_value};

const REGIONS: u32 = 1000;
const WRITERS: usize = 64;

pub(crate) fn measure() -> Vec<Measurement> {
    let cluster = &mut Cluster::start(&[&presplit_setting(REGIONS)]);
    let lost = format!("{},{}", cluster.store_id(1), cluster.store_id(2));
    timed("the first writes", cluster, |_| ());
    let restart = timed("a restart", cluster, |cluster| {
        cluster.servers().into_iter().for_each(Process::kill);
        cluster.servers().into_iter().for_each(Process::start);
    });
    let lost_pd = timed("a lost PD", cluster, |cluster| {
        cluster.pds.iter_mut().for_each(Process::kill);
        let stores = Vec::from_iter(cluster.stores.iter().map(Process::address)).join(",");
        let (address, directory) = (&cluster.endpoints[0], cluster.folder.path().join("new-pd"));
        let command = [
            "pd",
            "--addr",
            address,
            "--data-dir",
            &directory.to_string_lossy(),
            "--recover",
            "--stores",
            &stores,
        ];
        cluster.pds[0].set_command(command.map(String::from).into());
        cluster.pds[0].start();
    });
    let lost_stores = timed("two lost stores", cluster, |cluster| {
        cluster.stores[1..].iter_mut().for_each(Process::kill);
        let report = cluster.ctl(&["recover", "--lost-stores", &lost]).remove(0);
        cluster.ctl(&[
            "recover",
            "--lost-stores",
            &lost,
            "--apply",
            report["plan_id"].as_str().expect("a plan id"),
        ]);
    });
    let ratio = |what: &str, seconds: f64| {
        Measurement::at_most(
            format!("recovery from {what} with {REGIONS} regions, against a restart"),
            5.0,
            seconds / restart,
            "times",
        )
    };
    vec![
        ratio("a lost PD", lost_pd),
        ratio("two lost stores", lost_stores),
    ]
}

/// Returns the seconds from the start of `action` until every region has accepted a write.
fn timed(what: &str, cluster: &mut Cluster, action: impl FnOnce(&mut Cluster)) -> f64 {
    let (runtime, started) = (
        tokio::runtime::Runtime::new().expect("threads"),
        Instant::now(),
    );
    action(cluster);
    let raw = runtime.block_on(connect(cluster)).raw();
    let put = |number: u32| {
        let key = ((number * 0x1_0000 / REGIONS) as u16).to_be_bytes();
        raw.put(key.to_vec(), random_value(number.into(), 1024))
    };
    eventually("every region accepts a write", TIMEOUT, || {
        let puts = stream::iter(0..REGIONS).map(put).buffer_unordered(WRITERS);
        runtime.block_on(puts.try_collect::<()>()).ok()
    });
    let seconds = started.elapsed().as_secs_f64();
    eprintln!("{what}: {seconds:.1} s");
    seconds
}
