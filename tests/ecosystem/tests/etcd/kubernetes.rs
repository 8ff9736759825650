//! A real kube-apiserver and its controller manager keep their state in three fronts, through two compactions and a takeover.

use super::CLUSTER;
use crate::support::control_plane::ControlPlane;
use crate::support::daemon::Daemon;
use serde_json::{Value, json};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{assert_has, eventually, eventually_ok};

const CONFIG_MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/shop/deployments";
const EVENTS: &str = "/api/v1/namespaces/shop/events";
const PODS: &str = "/api/v1/namespaces/shop/pods";
/// The number of pages of a list. It must end before the API server compacts its revision.
const PAGES: usize = 4;

#[test]
fn a_control_plane_with_its_watch_cache_survives_compactions_and_a_takeover() {
    run_control_plane(true);
}

#[test]
#[ignore = "repeats the other test; `make test-long` runs it"]
fn a_control_plane_without_its_watch_cache_survives_compactions_and_a_takeover() {
    run_control_plane(false);
}

fn run_control_plane(has_watch_cache: bool) {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 3);
    let mut plane = ControlPlane::new();
    plane.start_api_server(&format!(
        "--etcd-servers={} --watch-cache={has_watch_cache} --etcd-compaction-interval=5s --event-ttl=10s",
        fronts.urls()
    ));
    plane.start_controllers("deployment,replicaset,serviceaccount,garbagecollector");
    plane.kubectl("create namespace shop");
    plane.kubectl("-n shop create deployment web --image=web --replicas=5");
    wait_for_count(&plane, PODS, 5);
    eventually("the controllers report events", TIMEOUT, || {
        (!names(&get(&plane, EVENTS).ok()?).is_empty()).then_some(())
    });

    let mut maps = ConfigMaps::watch(&plane);
    maps.create_until_compacted(&fronts);
    let killed = fronts.kill_leader();
    maps.create_until_compacted(&fronts);
    fronts.processes[killed].start();
    fronts.wait_until_healthy();
    maps.create();
    maps.assert_watch_saw_each_once();
    maps.assert_pages_list_each_once();

    // The API server's updates are comparisons of the modification revision.
    let web = format!("{DEPLOYMENTS}/web");
    let stale = get(&plane, &web).unwrap();
    plane
        .request("PATCH", &web, &json!({ "spec": { "replicas": 8 } }))
        .unwrap();
    assert_has(&plane.request("PUT", &web, &stale).unwrap_err(), &["409"]);
    // The controllers' watches have survived too.
    wait_for_count(&plane, PODS, 8);
    plane.request("DELETE", &web, &Value::Null).unwrap();
    wait_for_count(&plane, PODS, 0);
    // Events are attached to leases.
    wait_for_count(&plane, EVENTS, 0);

    if has_watch_cache {
        assert_cache_served_consistent_lists(&plane);
    }
    fronts.assert_no_crashes();
}

fn get(plane: &ControlPlane, path: &str) -> Result<Value, String> {
    plane.request("GET", path, &Value::Null)
}

fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().unwrap().to_owned()
}

fn names(list: &Value) -> Vec<String> {
    list["items"].as_array().unwrap().iter().map(name).collect()
}

fn resource_version(object: &Value) -> &str {
    object["metadata"]["resourceVersion"].as_str().unwrap()
}

fn wait_for_count(plane: &ControlPlane, path: &str, count: usize) {
    eventually_ok(&format!("{path} has {count} objects"), TIMEOUT, || {
        let found = names(&get(plane, path)?);
        if found.len() != count {
            return Err(format!("it has {found:?}"));
        }
        Ok(())
    });
}

/// The API server trusts its cache for a consistent list only after a progress notification, and otherwise reads etcd.
fn assert_cache_served_consistent_lists(plane: &ControlPlane) {
    let metrics = plane.kubectl("get --raw=/metrics");
    let is_count = |line: &&str| line.starts_with("apiserver_watch_cache_consistent_read_total");
    let counts: Vec<_> = metrics.lines().filter(is_count).collect();
    let from_cache = r#"fallback="false",group="",resource="pods",success="true""#;
    assert_has(&counts.join("\n"), &[from_cache]);
}

/// A growing set of ConfigMaps, and one watch that stays open from before the first of them.
struct ConfigMaps<'a> {
    plane: &'a ControlPlane,
    /// The names in the order of their creation, which is also that of their keys.
    created: Vec<String>,
    watch: Daemon,
}

impl<'a> ConfigMaps<'a> {
    fn watch(plane: &'a ControlPlane) -> Self {
        let empty = get(plane, CONFIG_MAPS).unwrap();
        let path = format!(
            "{CONFIG_MAPS}?watch=true&resourceVersion={}",
            resource_version(&empty)
        );
        let log = plane.folder().join("watch.log");
        Self {
            plane,
            created: Vec::new(),
            watch: Daemon::start(plane.curl(&path).arg("--no-buffer"), log),
        }
    }

    /// Creates one more, and returns its resource version.
    fn create(&mut self) -> String {
        let name = format!("map-{:05}", self.created.len());
        let object = json!({ "metadata": { "name": name }, "data": { "name": name } });
        let stored = eventually_ok("a ConfigMap is created", TIMEOUT, || {
            // A request that fails during a takeover may still have been applied.
            let response = self.plane.request("POST", CONFIG_MAPS, &object);
            response.or_else(|_| get(self.plane, &format!("{CONFIG_MAPS}/{name}")))
        });
        self.created.push(name);
        resource_version(&stored).to_owned()
    }

    /// Creates ConfigMaps until the API server has compacted the revision of the first of them.
    fn create_until_compacted(&mut self, fronts: &Fronts) {
        let old_read = json!({ "key": "AA==", "revision": self.create() });
        let follower = fronts.follower();
        eventually("the API server compacts", TIMEOUT, || {
            self.create();
            let error = fronts.call(follower, "kv/range", &old_read).err()?;
            error
                .contains("required revision has been compacted")
                .then_some(())
        });
    }

    fn assert_watch_saw_each_once(&self) {
        let log = eventually_ok("the watch sees the last ConfigMap", TIMEOUT, || {
            let log = self.watch.log();
            if log.contains(self.created.last().unwrap()) && log.ends_with('\n') {
                Ok(log)
            } else {
                Err(log.lines().last().unwrap_or_default().to_owned())
            }
        });
        let mut seen = Vec::new();
        for line in log.lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            assert_eq!(event["type"], "ADDED", "{event}");
            seen.push(name(&event["object"]));
        }
        assert_eq!(seen, self.created);
    }

    fn assert_pages_list_each_once(&self) {
        let page_size = self.created.len().div_ceil(PAGES);
        let mut listed = Vec::new();
        let mut token = String::new();
        loop {
            let path = format!("{CONFIG_MAPS}?limit={page_size}&continue={token}");
            let page = get(self.plane, &path).unwrap();
            listed.extend(names(&page));
            let Some(next) = page["metadata"]["continue"].as_str() else {
                break;
            };
            assert_eq!(
                page["metadata"]["remainingItemCount"],
                self.created.len() - listed.len()
            );
            next.clone_into(&mut token);
        }
        assert_eq!(listed, self.created);
    }
}
