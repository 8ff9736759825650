//! The state of one leader term: its creation, its periodic work and its end.
//!
//! The state starts empty, from bounds that are read after an entry of the term has been applied.
//! When the term ends, every request that it holds fails.

use crate::cluster::id_allocator::IdAllocator;
use crate::cluster::pending_regions::PendingRegions;
use crate::cluster::reports::Reports;
use crate::error::RequestError;
use crate::replica::Replica;
use crate::replica::read::ReadQueue;
use crate::replica::write::ProposalQueue;
use crate::schedule::operator::Operators;
use crate::service::access;
use crate::service::admin::decommission::Decommissioner;
use crate::service::admin::membership::{self, MembershipContext, MembershipService};
use crate::service::bootstrap::Bootstrapper;
use crate::service::bootstrap::form_cluster;
use crate::service::call::Call;
use crate::service::completion::Completion;
use crate::service::context::Context;
use crate::service::deadlock::DeadlockDetector;
use crate::service::fronts::FrontRegistry;
use crate::service::gc::{GcService, barriers};
use crate::service::ids::IdService;
use crate::service::keyspaces::KeyspaceSplitter;
use crate::service::level::LevelRaiser;
use crate::service::parked::ParkedCalls;
use crate::service::quotas::QuotaService;
use crate::service::regions::RegionService;
use crate::service::scheduler::Scheduler;
use crate::service::sequences::SequenceSaver;
use crate::service::split::request::SplitRequests;
use crate::service::tso::TsoService;
use std::fmt;
use yadkv_proto::id::{Index, StoreId, Term};
use yadkv_proto::time::Now;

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
    Leader(Box<LeaderState>),
}

/// The services that have state.
pub(super) struct Services {
    pub(super) tso: TsoService,
    pub(super) ids: IdService,
    pub(super) gc: GcService,
    pub(super) deadlocks: DeadlockDetector,
    pub(super) regions: RegionService,
    pub(super) scheduler: Scheduler,
    pub(super) splits: SplitRequests,
    pub(super) keyspaces: KeyspaceSplitter,
    pub(super) quotas: QuotaService,
    pub(super) fronts: FrontRegistry,
    pub(super) sequences: SequenceSaver,
    pub(super) bootstrapper: Bootstrapper,
    pub(super) decommissioner: Decommissioner,
    pub(super) members: MembershipService,
    pub(super) level: LevelRaiser,
}

/// The volatile state of a serving leader.
pub struct LeaderState {
    pub(super) term: Term,
    /// The applied index when the leader began to serve. No later entry has an earlier term.
    pub(super) first_index: Index,
    pub(super) proposals: ProposalQueue<Completion>,
    pub(super) reads: ReadQueue<Call>,
    pub(super) ids: IdAllocator,
    reports: Reports,
    pub(super) services: Services,
}

impl fmt::Debug for LeaderState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LeaderState")
            .field("term", &self.term)
            .finish_non_exhaustive()
    }
}

impl LeaderState {
    pub(super) fn new(replica: &Replica, term: Term, tso_bound_ms: u64, now: Now) -> Self {
        let first_pass = now.moment.after(replica.config().schedule.interval);
        Self {
            term,
            first_index: replica.cluster().applied().0,
            proposals: ProposalQueue::new(),
            reads: ReadQueue::new(),
            ids: IdAllocator::new(replica.cluster().id_bound()),
            reports: Reports::new(now.moment),
            services: Services {
                tso: TsoService::new(tso_bound_ms, now),
                ids: IdService::default(),
                gc: GcService::default(),
                deadlocks: DeadlockDetector::default(),
                regions: RegionService::new(now.moment),
                scheduler: Scheduler::new(replica.cluster(), first_pass),
                splits: SplitRequests::default(),
                keyspaces: KeyspaceSplitter::default(),
                quotas: QuotaService::default(),
                fronts: FrontRegistry::default(),
                sequences: SequenceSaver::new(now.moment),
                bootstrapper: Bootstrapper::default(),
                decommissioner: Decommissioner::default(),
                members: MembershipService::default(),
                level: LevelRaiser::default(),
            },
        }
    }

    /// Ends the term and fails all requests in progress.
    pub(super) fn step_down(mut self, error: &RequestError) {
        tracing::info!(term = self.term.0, "stepped down as PD leader");
        self.proposals.reject_all();
        self.services.splits.reject_all(error);
        self.reads.reject_held(error);
        self.services.tso.reject_all(error);
        self.reads.reject_all(error);
    }

    /// Returns whether proposals or responses are waiting for a round.
    pub(super) fn needs_round(&self) -> bool {
        self.proposals.has_queued() || self.reads.has_held() || self.services.tso.has_held()
    }

    pub fn reports(&self) -> &Reports {
        &self.reports
    }

    pub fn operators(&self) -> &Operators {
        self.services.scheduler.operators()
    }

    /// Returns the region descriptors that do not tile yet.
    pub fn pending(&self) -> &PendingRegions {
        self.services.regions.pending()
    }
}

/// A serving leader, borrowed from its member for one event.
pub(super) struct Leader<'a> {
    pub(super) state: &'a mut LeaderState,
    pub(super) replica: &'a mut Replica,
    pub(super) parked: &'a mut ParkedCalls,
    pub(super) now: Now,
}

impl Leader<'_> {
    /// Returns the services and the context in which to call them.
    pub(super) fn services(&mut self) -> (&mut Services, Context<'_>) {
        let ctx = Context {
            replica: self.replica,
            cluster: self.replica.cluster(),
            config: self.replica.config(),
            reports: &mut self.state.reports,
            ids: &mut self.state.ids,
            proposals: &mut self.state.proposals,
            parked: self.parked,
            now: self.now,
        };
        (&mut self.state.services, ctx)
    }

    pub(super) fn members(&mut self) -> (&mut MembershipService, MembershipContext<'_>) {
        let ctx = MembershipContext {
            replica: self.replica,
            proposals: &mut self.state.proposals,
            parked: self.parked,
            now: self.now,
        };
        (&mut self.state.services.members, ctx)
    }

    /// Queues the first proposals of the term.
    pub(super) fn start(&mut self) {
        let term = self.state.term;
        let (_, ctx) = &mut self.services();
        form_cluster(ctx, term);
        tracing::info!(term = term.0, "became PD leader");
        let (members, ctx) = &mut self.members();
        members.admit_members(ctx);
        self.advance_confirmation(None);
        if self.replica.is_confirmed() {
            let (services, ctx) = &mut self.services();
            services.tso.raise_bound(ctx);
            services.level.tick(ctx);
        }
    }

    /// Lets the parked calls continue once the stores have confirmed this PD.
    pub(super) fn advance_confirmation(&mut self, heard: Option<StoreId>) {
        let was_confirmed = self.replica.is_confirmed();
        self.replica.advance_confirmation(heard, self.now);
        if !was_confirmed && self.replica.is_confirmed() {
            self.parked.wake();
        }
    }

    pub(super) fn tick(&mut self) {
        self.state.reads.expire(self.now);
        self.advance_confirmation(None);
        let (services, ctx) = &mut self.services();
        services.tso.expire(ctx.now);
        // New entries would hide from the stores that the log has been rolled back.
        if ctx.replica.is_confirmed() {
            services.tso.tick(ctx);
            services.level.tick(ctx);
        }

        let (members, ctx) = &mut self.members();
        members.admit_members(ctx);
        membership::leave_joint(ctx);

        let (services, ctx) = &mut self.services();
        let splits = &mut services.splits;
        let scheduler = &mut services.scheduler;
        services.bootstrapper.try_bootstrap(ctx);
        services.regions.leaders().persist_hints(ctx);
        barriers::expire(ctx);
        access::revert_unconfirmed(ctx);
        services.quotas.tick(ctx);
        services.sequences.tick(ctx);
        splits.advance(ctx, scheduler);
        services.keyspaces.tick(ctx, splits, scheduler);
        self.schedule();
    }

    pub(super) fn schedule(&mut self) {
        let (services, ctx) = &mut self.services();
        let decommissioner = &mut services.decommissioner;
        let regions = &services.regions;
        services.scheduler.step(ctx, |ctx, projected| {
            decommissioner.remove_empty_store(ctx, regions, projected);
        });
    }

    /// Sends the held reads and timestamps if the lease covers the current time.
    pub(super) fn release(&mut self) {
        self.state.reads.release(self.replica, self.now);
        self.state.services.tso.release(self.replica, self.now);
    }
}
