//! Classifies unhealthy regions from the heartbeats that PD has received, which may be seconds old.
//!
//! | problem | condition |
//! |---|---|
//! | `no-leader` | No leader is known, the leader's store is not live, fewer than a quorum of voters are on live stores, or the last heartbeat is older than [`REPORT_AGE_MAX_S`]. |
//! | `down` | A peer does not respond to the leader. |
//! | `pending` | A peer lags or is receiving a snapshot. |
//! | `undersized` | The region has too few voters, not counting those on Down or removed stores. |

use std::collections::BTreeMap;
use yadkv_admin_api::region::Region;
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

/// What PD knows of a region, in PD's own form or in that of its API.
pub trait RegionReport {
    fn leader_store(&self) -> Option<u64>;
    /// Returns the stores of the peers that vote, or will after the current membership change.
    fn voter_stores(&self) -> impl Iterator<Item = u64>;
    /// Returns the number of voters that its placement rule asks for, if it has one.
    fn replicas(&self) -> Option<u32>;
    /// Returns the age of its last heartbeat, or `None` if this PD leader has had none.
    fn report_age_s(&self) -> Option<f64>;
    fn has_down_peer(&self) -> bool;
    fn has_pending_peer(&self) -> bool;
}

impl RegionReport for Region {
    fn leader_store(&self) -> Option<u64> {
        let leader = self.leader.as_ref().filter(|leader| leader.id > 0)?;
        Some(leader.store_id)
    }

    fn voter_stores(&self) -> impl Iterator<Item = u64> {
        let voters = self.peers.iter().filter(|peer| peer.is_voter());
        voters.map(|peer| peer.store_id)
    }

    fn replicas(&self) -> Option<u32> {
        self.replicas
    }

    fn report_age_s(&self) -> Option<f64> {
        self.reported_seconds_ago
    }

    fn has_down_peer(&self) -> bool {
        !self.down_peers.is_empty()
    }

    fn has_pending_peer(&self) -> bool {
        !self.pending_peers.is_empty()
    }
}

/// The number of all regions, and of those with each [`RegionProblem`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RegionCounts {
    pub all: usize,
    pub no_leader: usize,
    pub down: usize,
    pub pending: usize,
    pub undersized: usize,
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

    pub fn has(&self, region: &impl RegionReport, problem: RegionProblem) -> bool {
        match problem {
            RegionProblem::Down => region.has_down_peer(),
            RegionProblem::Pending => region.has_pending_peer(),
            RegionProblem::NoLeader => !self.has_leader(region),
            RegionProblem::Undersized => {
                self.voters(region, is_live_or_disconnected)
                    < region.replicas().map_or(self.replicas, u64::from)
            }
        }
    }

    pub fn count(&self, regions: impl IntoIterator<Item = impl RegionReport>) -> RegionCounts {
        let mut counts = RegionCounts::default();
        for region in regions {
            let has = |problem| usize::from(self.has(&region, problem));
            counts.all += 1;
            counts.no_leader += has(RegionProblem::NoLeader);
            counts.down += has(RegionProblem::Down);
            counts.pending += has(RegionProblem::Pending);
            counts.undersized += has(RegionProblem::Undersized);
        }
        counts
    }

    /// A leader that has died with its quorum is never superseded by a newer heartbeat.
    fn has_leader(&self, region: &impl RegionReport) -> bool {
        let Some(store) = region.leader_store() else {
            return false;
        };
        is_live(self.state(store))
            && self.voters(region, is_live) * 2 > region.voter_stores().count() as u64
            && region.report_age_s().unwrap_or(0.0) <= REPORT_AGE_MAX_S
    }

    /// Counts the voters whose store state satisfies `of_store`.
    fn voters(
        &self,
        region: &impl RegionReport,
        of_store: impl Fn(Option<&StoreState>) -> bool,
    ) -> u64 {
        let stores = region.voter_stores();
        stores.filter(|store| of_store(self.state(*store))).count() as u64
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
    use yadkv_admin_api::region::{DownPeer, Peer};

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
