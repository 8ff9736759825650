//! A member's leadership, and the state that a leader owns during its term.

use super::Member;
use super::call::Refusal;
use super::cut::Cut;
use super::schedule::Scheduling;
use super::write::{Purpose, Writing};
use crate::cluster::id_allocator::IdSource;
use crate::cluster::pending_regions::Pending;
use crate::cluster::reports::Reports;
use crate::planted::{self, Planted};
use crate::schedule::operator::Operators;
use crate::service::deadlock::Waits;
use crate::service::gc::resolved::Gc;
use crate::tso::{AHEAD_MAX_MS, Oracle};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_consensus::Role;
use yadkv_proto::id::{RegionId, StoreId, Term};
use yadkv_proto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_proto::placementpb::FormCluster;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::{Moment, Now};

/// A member's progress towards serving requests.
#[derive(Debug)]
pub enum Leadership {
    /// A follower or candidate.
    Follower,
    /// Elected, but entries committed by earlier leaders may not be applied yet.
    Elected {
        term: Term,
        /// The bound at the election. Only an injected bug uses it.
        tso_bound_ms: u64,
    },
    /// An entry of this term has been applied, so the leader serves requests.
    Leader(Box<Office>),
}

#[derive(Debug)]
pub struct Office {
    pub(super) term: Term,
    pub(super) oracle: Oracle,
    pub(super) ids: IdSource,
    pub(super) reports: Reports,
    pub(super) pending: Pending,
    pub(super) early: BTreeMap<RegionId, RegionHeartbeatRequest>,
    pub(super) awaited: BTreeMap<RegionId, Moment>,
    pub(super) operators: Operators,
    pub(super) scheduling: Scheduling,
    pub(super) waits: Waits,
    pub(super) gc: Gc,
    pub(super) cuts: Vec<Cut>,
    pub(super) cut_out: usize,
    pub(super) writing: Writing,
    pub(super) replacing: BTreeSet<RegionId>,
    pub(super) by_hand: BTreeMap<RegionId, u64>,
    pub(super) to_note: BTreeSet<RegionId>,
    pub(super) bootstrapping: bool,
    pub(super) burying: bool,
    pub(super) admitting: bool,
    pub(super) since: Moment,
    pub(super) stamped: Moment,
    pub(super) pushes: Vec<(StoreId, RegionHeartbeatResponse)>,
    pub(super) next_note: Moment,
}

impl Office {
    pub fn reports(&self) -> &Reports {
        &self.reports
    }

    pub fn operators(&self) -> &Operators {
        &self.operators
    }

    pub fn pending(&self) -> &Pending {
        &self.pending
    }
}

impl Member {
    pub(super) fn office(&mut self) -> Option<&mut Office> {
        match &mut self.leadership {
            Leadership::Leader(office) => Some(office),
            _ => None,
        }
    }

    pub(super) fn follow_role(&mut self, now: Now) {
        let (leads, term) = (self.node.role() == Role::Leader, self.node.term());
        let held = match &self.leadership {
            Leadership::Follower => None,
            Leadership::Elected { term, .. } => Some(*term),
            Leadership::Leader(office) => Some(office.term),
        };
        if held.is_some() && (!leads || held != Some(term)) {
            self.leave();
        }
        match &self.leadership {
            Leadership::Follower if leads => {
                let tso_bound_ms = self.cluster.tso_bound_ms();
                self.leadership = Leadership::Elected { term, tso_bound_ms };
                self.retry = true;
            }
            Leadership::Follower if !self.parked.is_empty() && self.node.leader().is_some() => {
                self.retry = true
            }
            _ => {}
        }
        if matches!(self.leadership, Leadership::Elected { .. }) && self.cluster.applied().1 == term
        {
            self.take_office(now);
        }
    }

    fn leave(&mut self) {
        let refusal = Refusal::NotLeader {
            leader: self.leader_url(),
        };
        if let Leadership::Leader(office) =
            std::mem::replace(&mut self.leadership, Leadership::Follower)
        {
            tracing::info!(term = office.term.0, "left office");
            office.writing.refuse_all();
            let cuts = office.cuts.into_iter();
            cuts.for_each(|cut| cut.refuse(refusal.clone()));
        }
        self.reading.refuse_all(&refusal);
        self.retry = true;
    }

    fn take_office(&mut self, now: Now) {
        let Leadership::Elected { term, tso_bound_ms } = self.leadership else {
            unreachable!("office follows election");
        };
        assert_eq!(
            self.cluster.applied().1,
            term,
            "an own-term entry was applied"
        );
        let early = planted::is(Planted::TsoBoundReadTooEarly);
        let bound = if early {
            tso_bound_ms
        } else {
            self.cluster.tso_bound_ms()
        };
        self.clock.lead(bound.saturating_sub(AHEAD_MAX_MS));
        let mut office = Office {
            term,
            oracle: Oracle::new(bound, now),
            ids: IdSource::new(self.cluster.id_bound()),
            reports: Reports::new(now.moment),
            pending: Pending::default(),
            early: BTreeMap::new(),
            awaited: BTreeMap::new(),
            operators: Operators::default(),
            scheduling: Scheduling::new(
                &self.cluster,
                now.moment.after(self.config.schedule.interval),
            ),
            waits: Waits::default(),
            gc: Gc::default(),
            cuts: Vec::new(),
            cut_out: 0,
            writing: Writing::default(),
            replacing: BTreeSet::new(),
            by_hand: BTreeMap::new(),
            to_note: BTreeSet::new(),
            bootstrapping: false,
            burying: false,
            admitting: false,
            since: now.moment,
            stamped: now.moment,
            pushes: Vec::new(),
            next_note: now.moment,
        };
        if self.cluster.id().is_none() {
            let form = FormCluster {
                cluster_id: cluster_id(self.config.seed, now.wall_ms, term),
                member_ids: self.config.listed(),
            };
            office
                .writing
                .queue(Operation::FormCluster(form), Purpose::Form);
        }
        tracing::info!(term = term.0, "took office");
        self.leadership = Leadership::Leader(Box::new(office));
        self.keep_members(now);
        self.raise_tso(now);
        self.retry = true;
    }
}

/// Generates a cluster id from the current second and 32 random bits. It is nonzero, and positive
/// for clients that read it as signed.
fn cluster_id(seed: u64, wall_ms: u64, term: Term) -> u64 {
    let mut mixed = seed ^ wall_ms.rotate_left(32) ^ term.0;
    for constant in [0xbf58_476d_1ce4_e5b9u64, 0x94d0_49bb_1331_11eb] {
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(constant);
    }
    let second = (wall_ms / 1000) & 0x7fff_ffff;
    (second << 32) | (mixed >> 32) | 1
}
