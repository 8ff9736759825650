//! Classifies unhealthy regions from the heartbeats that PD has received, which may be seconds old.
//!
//! | problem | condition |
//! |---|---|
//! | `no-leader` | No leader is known, the leader's store is not live, fewer than a quorum of voters are on live stores, or the last heartbeat is older than [`REPORT_AGE_MAX_S`]. |
//! | `down` | A peer does not respond to the leader. |
//! | `pending` | A peer lags or is receiving a snapshot. |
//! | `undersized` | The region has too few voters, not counting those on Down or removed stores. |

use std::collections::BTreeMap;
use yadkv_admin_api::region::{Peer, Region};
use yadkv_admin_api::store::{StoreInfo, StoreState};

/// A region whose last heartbeat is older than this counts as leaderless. Leaders send one every
/// minute.
const REPORT_AGE_MAX_S: f64 = 180.0;

/// The values of `--state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum RegionProblem {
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
pub struct HealthChecker {
    /// States by store id.
    stores: BTreeMap<u64, StoreState>,
    /// The number of voters of a region without a placement rule.
    replicas: u64,
}

impl HealthChecker {
    pub fn new(stores: &[StoreInfo], replicas: u64) -> Self {
        let state = |shown: &StoreInfo| (shown.store.id, shown.store.state_name.clone());
        Self {
            stores: stores.iter().map(state).collect(),
            replicas,
        }
    }

    /// Returns the state of the store with this id, if PD knows the store.
    pub fn state(&self, store: u64) -> Option<&StoreState> {
        self.stores.get(&store)
    }

    pub fn has(&self, region: &Region, problem: RegionProblem) -> bool {
        match problem {
            RegionProblem::Down => !region.down_peers.is_empty(),
            RegionProblem::Pending => !region.pending_peers.is_empty(),
            RegionProblem::NoLeader => !self.has_leader(region),
            RegionProblem::Undersized => {
                self.voters(region, is_live_or_disconnected)
                    < region.replicas.map_or(self.replicas, u64::from)
            }
        }
    }

    fn has_leader(&self, region: &Region) -> bool {
        let Some(leader) = &region.leader else {
            return false;
        };
        let age = region.reported_seconds_ago.unwrap_or(0.0);
        let live = self.voters(region, is_live);
        let all = self.voters(region, |_| true);
        leader.id > 0
            && is_live(self.state(leader.store_id))
            && live * 2 > all
            && age <= REPORT_AGE_MAX_S
    }

    /// Counts the voters whose store state satisfies `of_store`.
    fn voters(&self, region: &Region, of_store: impl Fn(Option<&StoreState>) -> bool) -> u64 {
        let counts = |peer: &&Peer| peer.is_voter() && of_store(self.state(peer.store_id));
        region.peers.iter().filter(counts).count() as u64
    }
}

fn is_live(state: Option<&StoreState>) -> bool {
    matches!(
        state,
        Some(StoreState::Up | StoreState::Offline | StoreState::Draining)
    )
}

/// Returns whether a store in this state is live or expected to come back.
fn is_live_or_disconnected(state: Option<&StoreState>) -> bool {
    is_live(state) || state == Some(&StoreState::Disconnected)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use yadkv_admin_api::region::DownPeer;

    fn checker() -> HealthChecker {
        use StoreState::{Disconnected, Down, Offline, Tombstone, Up};
        let states = [Up, Disconnected, Down, Offline, Tombstone];
        let shown = states.into_iter().zip(1..).map(|(state, id)| {
            let mut shown = StoreInfo::default();
            shown.store.id = id;
            shown.store.state_name = state;
            shown
        });
        HealthChecker::new(&shown.collect::<Vec<_>>(), 3)
    }

    fn voter(store: u64) -> Peer {
        Peer {
            id: store,
            store_id: store,
            role_name: "Voter".into(),
            is_learner: false,
        }
    }

    pub(crate) fn region(leader: u64, stores: &[u64]) -> Region {
        Region {
            leader: Some(voter(leader)),
            peers: stores.iter().copied().map(voter).collect(),
            ..Region::default()
        }
    }

    #[test]
    fn leader_requires_a_live_store_and_quorum() {
        let led = |region: &Region| !checker().has(region, RegionProblem::NoLeader);
        assert!(led(&region(1, &[1, 4, 2])));
        assert!(!led(&region(2, &[1, 4, 2])), "the store is disconnected");
        assert!(!led(&region(1, &[1, 2, 3])), "no quorum");
        assert!(!led(&region(0, &[1, 4, 2])), "no leader");
        assert!(!led(&region(9, &[1, 4, 9])), "an unknown store");
        let mut old = region(1, &[1, 4, 2]);
        old.leader = None;
        assert!(!led(&old));
        let mut old = region(1, &[1, 4, 2]);
        old.reported_seconds_ago = Some(179.0);
        assert!(led(&old));
        old.reported_seconds_ago = Some(181.0);
        assert!(!led(&old), "its leader stepped down, or cannot report");
    }

    #[test]
    fn voters_on_disconnected_stores_count() {
        let undersized = |region: &Region| checker().has(region, RegionProblem::Undersized);
        assert!(!undersized(&region(1, &[1, 2, 4])));
        assert!(undersized(&region(1, &[1, 2, 3])));
        assert!(undersized(&region(1, &[1, 2, 5])));
        assert!(undersized(&region(1, &[1, 2])));
        let ruled = |replicas, stores| Region {
            replicas: Some(replicas),
            ..region(1, stores)
        };
        assert!(!undersized(&ruled(1, &[1])));
        assert!(undersized(&ruled(5, &[1, 2, 4])));
        let mut learner = region(1, &[1, 2, 4]);
        learner.peers[2].role_name = "Learner".into();
        assert!(undersized(&learner));
    }

    #[test]
    fn down_and_pending_peers_come_from_the_heartbeat() {
        let mut one = region(1, &[1, 2, 4]);
        let has = |one: &Region, problem| checker().has(one, problem);
        assert!(!has(&one, RegionProblem::Down) && !has(&one, RegionProblem::Pending));
        one.down_peers = vec![DownPeer {
            peer: Some(voter(2)),
            down_seconds: 5,
        }];
        assert!(has(&one, RegionProblem::Down) && !has(&one, RegionProblem::Pending));
        one.pending_peers = vec![voter(2)];
        assert!(has(&one, RegionProblem::Pending));
    }
}
