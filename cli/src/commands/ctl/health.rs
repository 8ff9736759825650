//! Classifies unhealthy regions from the heartbeats that PD has received, which may be seconds old.
//!
//! | problem | condition |
//! |---|---|
//! | `no-leader` | No leader is known, the leader's store is not live, fewer than a quorum of voters are on live stores, or the last heartbeat is older than [`REPORT_AGE_MAX_S`]. |
//! | `down` | A peer does not respond to the leader. |
//! | `pending` | A peer lags or is receiving a snapshot. |
//! | `undersized` | The region has too few voters, not counting those on Down or removed stores. |

use clap::ValueEnum;
use serde_json::Value;
use std::collections::BTreeMap;

/// A region whose last heartbeat is older than this counts as leaderless. Leaders send one every
/// minute.
const REPORT_AGE_MAX_S: f64 = 180.0;

/// The values of `--state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RegionProblem {
    /// Match regions with an unresponsive peer.
    Down,
    /// Match regions with a lagging peer.
    Pending,
    /// Match regions without a leader.
    NoLeader,
    /// Match regions with too few voters.
    Undersized,
}

/// The cluster state that is needed to classify regions.
pub(super) struct HealthChecker {
    /// State names by store id.
    stores: BTreeMap<u64, String>,
    /// The target number of voters per region.
    replicas: u64,
}

impl HealthChecker {
    /// Takes the stores in the JSON format of PD's HTTP API.
    pub(super) fn new(stores: &[Value], replicas: u64) -> Self {
        let state = |shown: &Value| {
            let store = &shown["store"];
            Some((
                store["id"].as_u64()?,
                store["state_name"].as_str()?.to_owned(),
            ))
        };
        Self {
            stores: stores.iter().filter_map(state).collect(),
            replicas,
        }
    }

    /// Returns the state name of the store with this id.
    pub(super) fn state(&self, store: &Value) -> &str {
        let known = store.as_u64().and_then(|id| self.stores.get(&id));
        known.map_or("Unknown", String::as_str)
    }

    pub(super) fn has(&self, region: &Value, problem: RegionProblem) -> bool {
        let any = |list: &str| region[list].as_array().is_some_and(|list| !list.is_empty());
        match problem {
            RegionProblem::Down => any("down_peers"),
            RegionProblem::Pending => any("pending_peers"),
            RegionProblem::NoLeader => !self.has_leader(region),
            RegionProblem::Undersized => {
                self.voters(region, is_live_or_disconnected) < self.replicas
            }
        }
    }

    fn has_leader(&self, region: &Value) -> bool {
        let leader = &region["leader"];
        let age = region["reported_seconds_ago"].as_f64().unwrap_or(0.0);
        let live = self.voters(region, is_live);
        let all = self.voters(region, |_| true);
        leader["id"].as_u64().is_some_and(|id| id > 0)
            && is_live(self.state(&leader["store_id"]))
            && live * 2 > all
            && age <= REPORT_AGE_MAX_S
    }

    /// Counts the voters whose store state satisfies `of_store`.
    fn voters(&self, region: &Value, of_store: impl Fn(&str) -> bool) -> u64 {
        let peers = region["peers"].as_array().into_iter().flatten();
        let counts = |peer: &&Value| {
            let votes = matches!(peer["role_name"].as_str(), Some("Voter" | "IncomingVoter"));
            votes && of_store(self.state(&peer["store_id"]))
        };
        peers.filter(counts).count() as u64
    }
}

fn is_live(state: &str) -> bool {
    matches!(state, "Up" | "Offline" | "Draining")
}

/// Returns whether a store in this state is live or expected to come back.
fn is_live_or_disconnected(state: &str) -> bool {
    is_live(state) || state == "Disconnected"
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn checker() -> HealthChecker {
        let states = ["Up", "Disconnected", "Down", "Offline", "Tombstone"];
        let shown = states
            .iter()
            .zip(1..)
            .map(|(state, id)| json!({ "store": { "id": id, "state_name": state } }));
        HealthChecker::new(&shown.collect::<Vec<_>>(), 3)
    }

    fn region(leader: u64, stores: &[u64]) -> Value {
        let peer = |store: &u64| json!({ "id": store, "store_id": store, "role_name": "Voter" });
        json!({
            "leader": { "id": leader, "store_id": leader },
            "peers": stores.iter().map(peer).collect::<Vec<_>>(),
            "down_peers": [],
            "pending_peers": [],
        })
    }

    #[test]
    fn leader_requires_a_live_store_and_quorum() {
        let led = |region: &Value| !checker().has(region, RegionProblem::NoLeader);
        assert!(led(&region(1, &[1, 4, 2])));
        assert!(!led(&region(2, &[1, 4, 2])), "the store is disconnected");
        assert!(!led(&region(1, &[1, 2, 3])), "no quorum");
        assert!(!led(&region(0, &[1, 4, 2])), "no leader");
        assert!(!led(&region(9, &[1, 4, 9])), "an unknown store");
        let mut old = region(1, &[1, 4, 2]);
        old["leader"] = Value::Null;
        assert!(!led(&old));
        let mut old = region(1, &[1, 4, 2]);
        old["reported_seconds_ago"] = json!(179.0);
        assert!(led(&old));
        old["reported_seconds_ago"] = json!(181.0);
        assert!(!led(&old), "its leader stepped down, or cannot report");
    }

    #[test]
    fn voters_on_disconnected_stores_count() {
        let undersized = |region: &Value| checker().has(region, RegionProblem::Undersized);
        assert!(!undersized(&region(1, &[1, 2, 4])));
        assert!(undersized(&region(1, &[1, 2, 3])));
        assert!(undersized(&region(1, &[1, 2, 5])));
        assert!(undersized(&region(1, &[1, 2])));
        let mut learner = region(1, &[1, 2, 4]);
        learner["peers"][2]["role_name"] = json!("Learner");
        assert!(undersized(&learner));
    }

    #[test]
    fn down_and_pending_peers_come_from_the_heartbeat() {
        let mut one = region(1, &[1, 2, 4]);
        let has = |one: &Value, problem| checker().has(one, problem);
        assert!(!has(&one, RegionProblem::Down) && !has(&one, RegionProblem::Pending));
        one["down_peers"] = json!([{ "peer": { "id": 2 }, "down_seconds": 5 }]);
        assert!(has(&one, RegionProblem::Down) && !has(&one, RegionProblem::Pending));
        one["pending_peers"] = json!([{ "id": 2 }]);
        assert!(has(&one, RegionProblem::Pending));
    }
}
