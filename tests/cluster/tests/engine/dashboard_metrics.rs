//! Every server metric on a dashboard leaves zero under the load or fault that it describes.

use super::{MIB, TIMEOUT, assert_present, assert_replicas_agree, connect, fill, scrape};
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use yadkv_client::Client;
use yadkv_client::watch::Watch;
use yadkv_monitoring::dashboards;
use yadkv_monitoring::expression::{selectors, without_variables};
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{GetAllStoresRequest, GetMembersRequest, RequestHeader};
use yadkv_test_kit::load::Load;
use yadkv_test_kit::stall::{FLUSH, Stall};
use yadkv_test_kit::watch::changes;
use yadkv_test_kit::{Cluster, NODES, eventually, presplit_setting};

/// A cluster, and the series that have had a value other than zero on any of its servers.
struct Observed {
    cluster: Cluster,
    moved: BTreeSet<String>,
}

impl Observed {
    /// Scrapes all servers and returns the names that have not moved yet.
    fn missing<'a>(&mut self, names: &[&'a str]) -> Vec<&'a str> {
        for address in self.cluster.endpoints.iter().chain(&self.cluster.status) {
            for (series, _) in scrape(address).into_iter().filter(|sample| sample.1 != 0.0) {
                self.moved.extend([name_of(&series).to_owned(), series]);
            }
        }
        names
            .iter()
            .copied()
            .filter(|name| !self.moved.contains(*name))
            .collect()
    }

    /// Repeats an action until the metrics have moved.
    fn provoke(&mut self, names: &[&str], mut action: impl FnMut(&Cluster)) {
        for name in self.missing(names) {
            eventually(&format!("{name} moves"), TIMEOUT, || {
                action(&self.cluster);
                self.missing(&[name]).is_empty().then_some(())
            });
        }
    }

    fn wait_for(&mut self, names: &[&str]) {
        self.provoke(names, |_| ());
    }

    /// Sends requests to PD followers, to a hibernating region, and to a former leader.
    async fn indirect_requests(&mut self, client: &Client) {
        for member in &self.cluster.endpoints {
            let mut pd = PdClient::connect(format!("http://{member}")).await.unwrap();
            let members = pd.get_members(GetMembersRequest::default()).await.unwrap();
            let header = members.into_inner().header.map(|header| RequestHeader {
                cluster_id: header.cluster_id,
                ..Default::default()
            });
            let request = GetAllStoresRequest {
                header,
                ..Default::default()
            };
            pd.get_all_stores(request).await.unwrap();
        }
        let replicas = 3 * self.cluster.ctl(&["region"]).len();
        self.provoke(&["yadkv_store_index_reads_total"], |cluster| {
            if cluster.metric("yadkv_store_resting_replicas") == Some(replicas as f64) {
                cluster.run(&["raw", "--pd", &cluster.pd(), "get", "ready"]);
            }
        });
        for store in [2, 0] {
            self.lead_all(store);
            client.raw().put("route", "cached").await.unwrap();
        }
        self.wait_for(&[
            "yadkv_pd_forwarded_total",
            "yadkv_store_request_errors_total",
            "yadkv_pd_uneven_percent",
        ]);
    }

    async fn transactions(&mut self, client: &Client) {
        let transactions = client.transactions();
        for _ in 0..3 {
            let (winner, loser) = (
                transactions.begin().await.unwrap(),
                transactions.begin().await.unwrap(),
            );
            for transaction in [&winner, &loser] {
                transaction.get("key").await.unwrap();
                transaction.put("key", "value").unwrap();
            }
            winner.commit().await.unwrap();
            loser.commit().await.unwrap_err();
        }
        self.wait_for(&["yadkv_pd_garbage_rows"]);
        self.cluster.ctl(&["config", "set", "gc.life=2s"]);
    }

    /// Returns a watch that has stopped reading, so that the next large writes overflow its queue.
    async fn watches(&mut self, client: &Client) -> Watch {
        self.provoke(&["yadkv_store_stale_reads_total"], |cluster| {
            cluster.run(&["raw", "--pd", &cluster.pd(), "get", "--stale", "ready"]);
        });
        let mut watch = client
            .raw()
            .watch("", "")
            .live_only()
            .with_snapshot()
            .await
            .unwrap();
        changes(&mut watch, 1).await;
        self.wait_for(&[
            "yadkv_store_watch_lag_seconds",
            "yadkv_store_closed_timestamp_lag_seconds",
        ]);
        watch
    }

    /// Blocks the flushes of a follower until its memtables are full, and then its Raft log.
    async fn stalled_disk(&mut self, client: &Client) {
        let stall = Stall::start(&self.cluster.stores[1], FLUSH);
        fill(&client.raw(), 0..40 * MIB, None).await;
        self.wait_for(&[
            "yadkv_store_engine_writes_stopped",
            "yadkv_store_apply_queue_regions",
            "yadkv_store_apply_queue_left_regions",
            "yadkv_store_write_limit_bytes",
        ]);
        let metrics = scrape(&self.cluster.status[1]);
        let [used, limit] = ["bytes", "limit_bytes"]
            .map(|name| metrics[&format!("yadkv_store_memory_{name}{{budget=\"memtables\"}}")]);
        assert!(used <= limit, "memtables use {used} of {limit} bytes");
        drop(stall);

        let load = Load::start(&client.raw(), 8, |writer, number| {
            format!("{writer}-{number}")
        });
        self.wait_for(&[
            "yadkv_store_raft_waiting_requests",
            "yadkv_store_runtime_queue_length",
        ]);
        let stalls =
            ["worker", "log-sync"].map(|threads| Stall::start(&self.cluster.stores[1], threads));
        self.wait_for(&["yadkv_store_disk_hung_seconds", "yadkv_store_queue_length"]);
        // These appends exceed the budget of the follower's inbox.
        fill(&client.raw(), 0..8 * MIB, None).await;
        self.wait_for(&["yadkv_pd_regions"]);
        drop(stalls);
        self.wait_for(&["yadkv_store_raft_dropped_messages_total"]);
        load.stop().await;
    }

    fn lead_all(&self, store: usize) {
        for region in self.cluster.ctl(&["region"]) {
            self.cluster.transfer_leader(
                &region["id"].to_string(),
                &self.cluster.store_id(store).to_string(),
            );
        }
    }

    fn replica_move(&mut self) {
        let added = self.cluster.add_store();
        let [from, to] = [1, added].map(|store| self.cluster.store_id(store).to_string());
        let region = self.cluster.ctl(&["region"])[0]["id"].to_string();
        // The snapshot stays in progress while its receiver cannot flush.
        let _stall = Stall::start(&self.cluster.stores[added], FLUSH);
        self.provoke(
            &["yadkv_store_snapshots", "yadkv_pd_operators"],
            |cluster| {
                cluster.rows(&["region", "move-peer", &region, &from, &to]);
            },
        );
    }

    fn corruption(&mut self) {
        self.provoke(&["yadkv_store_damaged_files"], |cluster| {
            let (bytes, path) = cluster.stores[2].sst_files().pop().unwrap();
            if let Ok(file) = std::fs::File::options().write(true).open(path) {
                file.write_all_at(b"corrupt", bytes / 2).unwrap();
            }
            cluster.rows(&["region", "check"]);
        });
    }

    /// Lets one PD member fall behind the log.
    fn pd_snapshot(&mut self) {
        self.cluster.pds[0].kill();
        // An attempt that fails during the election may still take effect, so no name is used twice.
        let mut number = 0;
        for _ in 0..64 {
            eventually("PD accepts a write", TIMEOUT, || {
                number += 1;
                self.cluster
                    .rows(&["keyspace", "create", &format!("k{number}")])
            });
        }
        for member in &self.cluster.endpoints[1..] {
            eventually("PD truncates its log", TIMEOUT, || {
                (*scrape(member).get("yadkv_pd_log_entries")? < 48.0).then_some(())
            });
        }
        self.cluster.pds[0].start();
        self.wait_for(&["yadkv_pd_state_transfers_total"]);
    }

    /// Takes the quorum from PD's leader. Requests wait only between the end of its lease and its
    /// stepping down, so this repeats until a scrape has fallen into that window.
    fn pd_outage(&mut self) {
        let leads = |member: &String| scrape(member).get("yadkv_pd_leads") == Some(&1.0);
        eventually("requests wait for the lease", TIMEOUT, || {
            for member in &mut self.cluster.pds {
                member.ensure_started();
            }
            let leader = self.cluster.endpoints.iter().position(leads)?;
            for follower in (0..NODES).filter(|member| *member != leader) {
                self.cluster.pds[follower].kill();
            }
            eventually("the leader steps down", TIMEOUT, || {
                let has_moved = self.missing(&["yadkv_pd_waiting_calls"]).is_empty();
                (has_moved || !leads(&self.cluster.endpoints[leader])).then_some(has_moved)
            })
            .then_some(())
        });
        self.wait_for(&["yadkv_pd_refused_total"]);
    }
}

fn name_of(series: &str) -> &str {
    series.split(['{', '[']).next().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_dashboard_metric_moves() {
    let cluster = Cluster::start(&[
        &presplit_setting(4),
        "store.memory=64MiB",
        "store.network_threads=1",
        "store.heartbeat_interval=500ms",
        "region.rest_after=1s",
        "region.heartbeat_interval=1s",
        "schedule.balance_leaders=false",
        "schedule.balance_data=false",
        "schedule.balance_load=false",
        "log.keep_entries=16",
    ]);
    let client = connect(&cluster).await;
    let mut observed = Observed {
        cluster,
        moved: BTreeSet::new(),
    };
    observed.indirect_requests(&client).await;
    observed.transactions(&client).await;
    let _watch = observed.watches(&client).await;
    observed.stalled_disk(&client).await;
    assert_present(&client.raw(), 0..MIB).await;
    assert_replicas_agree(&observed.cluster);
    observed.wait_for(&[
        "yadkv_store_swept_rows_total",
        "yadkv_store_engine_written_bytes_total{by=\"flush\"}",
        "yadkv_store_engine_written_bytes_total{by=\"compaction\"}",
        "yadkv_store_engine_compaction_read_bytes_total",
    ]);
    observed.replica_move();
    observed.corruption();
    observed.pd_snapshot();
    observed.pd_outage();

    let panels = dashboards::all()
        .into_iter()
        .flat_map(|dashboard| dashboard.panels);
    let queries = panels.flat_map(|panel| panel.targets);
    let series: Vec<_> = queries
        .flat_map(|query| selectors(&without_variables(&query.expr, "1m")).unwrap())
        .collect();
    let mut names: Vec<_> = series.iter().map(|series| name_of(series)).collect();
    names.retain(|name| name.starts_with("yadkv_store_") || name.starts_with("yadkv_pd_"));
    assert!(names.len() > 60, "{names:?}");
    // This one needs an inbox with thousands of requests, so a unit test of PD's handle moves it.
    names.retain(|name| *name != "yadkv_pd_raft_dropped_messages_total");
    assert_eq!(observed.missing(&names), [""; 0]);
}
