//! The changes that balancers make, their purposes, and the operators that make them.

use crate::schedule::operator::Operator;
use crate::schedule::operator::step::{Step, learner, replacement};
use crate::schedule::score::Distribution;
use crate::schedule::{RegionView, StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::placementpb::Scheduler;

/// A higher factor keeps data and leaders more even under load. A lower one needs fewer exchanges.
const PRIORITY: f64 = 32.0;

/// The imbalance that a move reduces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Data,
    Leaders,
    Load,
}

impl Purpose {
    pub fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Leaders => "leaders",
            Self::Load => "load",
        }
    }

    pub(super) fn scheduler(self) -> Scheduler {
        match self {
            Self::Data => Scheduler::BalanceData,
            Self::Leaders => Scheduler::BalanceLeaders,
            Self::Load => Scheduler::BalanceLoad,
        }
    }

    pub(crate) fn distribution<'a>(self, view: &'a View<'_>) -> &'a Distribution {
        match self {
            Self::Data => &view.data,
            Self::Leaders => &view.leaders,
            Self::Load => &view.load,
        }
    }

    pub(super) fn weight(self) -> f64 {
        match self {
            Self::Data => PRIORITY * PRIORITY,
            Self::Leaders => PRIORITY,
            Self::Load => 1.0,
        }
    }
}

/// A leader transfer, or the move of one replica.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Change {
    pub region: RegionId,
    pub from: StoreId,
    pub to: StoreId,
    /// True if the replica moves, and false for a leader transfer.
    pub is_copy: bool,
    /// The store that leads afterwards, if `from` leads now.
    pub next_leader: Option<StoreId>,
}

impl Change {
    /// Returns the change that makes `to` the leader, with a new replica if `is_copy`.
    pub(super) fn of_leader(region: RegionId, from: StoreId, to: StoreId, is_copy: bool) -> Self {
        Self {
            region,
            from,
            to,
            is_copy,
            next_leader: Some(to),
        }
    }

    /// Returns the operator, whose new peer has no id yet.
    pub(super) fn operator(&self, view: &View<'_>, reason: String) -> Option<Operator> {
        let Self { from, to, .. } = *self;
        let region = view.region(self.region)?;
        if !self.is_copy {
            let to = region.transferee(to)?;
            let steps = vec![Step::TransferLeader { from, to }];
            return Some(Operator::new(self.region, &region.region, steps, reason));
        }
        let remove = region.peer_on(from).ok()?;
        let mut add = learner(0, to);
        let transferee = choose_transferee(view, &region, from);
        let mut steps = replacement(&region.region, remove, add, transferee);
        if let Some(transferee) = transferee
            && self.next_leader == Some(to)
        {
            add.set_role(PeerRole::Voter);
            let from = StoreId(transferee.store_id);
            steps.push(Step::TransferLeader { from, to: add });
        }
        let mut operator = Operator::new(self.region, &region.region, steps, reason);
        operator.bytes = view.inputs.projected.region(self.region)?.bytes?;
        Some(operator)
    }
}

/// Chooses the voter that leads while the replica on `from` moves. Returns `None` if that replica does not lead or no
/// other may. It then leads until the new one has the data.
pub(super) fn choose_transferee(
    view: &View<'_>,
    region: &RegionView,
    from: StoreId,
) -> Option<Peer> {
    if region.leader != from {
        return None;
    }
    let accepts = |store: &StoreId| {
        let accepts = view.store(*store).is_some_and(StoreView::accepts_leaders);
        *store != from && accepts && view.forbids_leader(region, *store).is_none()
    };
    let stores = region.stores().into_iter().filter(accepts);
    let rank = |peer: &Peer| view.leaders.target_rank(StoreId(peer.store_id), 1.0);
    let transferees = stores.filter_map(|store| region.transferee(store));
    transferees.min_by(|one, other| rank(one).total_cmp(&rank(other)))
}
