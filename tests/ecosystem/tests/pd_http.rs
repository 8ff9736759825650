//! The Go HTTP client of TiKV's PD.

use crate::support::clients::build_go;
use std::process::Command;
use yadkv_test_kit::{Cluster, presplit_setting, tools};

#[test]
fn the_http_client_of_tikvs_pd_works() {
    let cluster = Cluster::start(&[&presplit_setting(6), "schedule.merge_regions=false"]);
    tools::run(Command::new(build_go("pdhttp", cluster.folder.path())).arg(cluster.pd()));
}
