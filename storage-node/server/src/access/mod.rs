//! Access control for a store's clients: grants, the state of keyspaces, and quotas.
//!
//! [`Access::screen`] runs before admission and before any region check. A refusal is the region error
//! `RaftEntryTooLarge` with the reason, which every client reports at once. Clients ignore the error fields
//! of some responses, and a gRPC status would end the whole batch stream.
//!
//! The store's copy of PD's metadata has the policy, so the store enforces it without PD too.

mod growth;
mod quotas;

pub use growth::Growth;
pub use quotas::Allowance;

use crate::metrics::access::AccessMetrics;
use growth::Trickles;
use quotas::Quotas;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use yadkv_access::store::{self, Effect};
use yadkv_access::{Tenant, quota};
use yadkv_access_server::{Gate, PerTenant, Principal, Session};
use yadkv_proto::access::OVER_STORAGE_QUOTA;
use yadkv_proto::access::{ETCD_FRONT, MAINTENANCE, REFUSED, RESERVED_FOR_ETCD};
use yadkv_proto::accesspb::{Demand, Mode, Usage};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::errorpb;
use yadkv_proto::feedpb::PollRequest;
use yadkv_proto::time::Moment;
use yadkv_storage_core::request::may_use_reserve;
use yadkv_storage_core::request::{describe, region_error};
use yadkv_storage_node_pd::foreign_locks::Blocked;

/// Half of the reserve of a full keyspace is kept for the prewrites up to this size.
const SMALL_PUT_BYTES_MAX: usize = 32 << 10;
const OVER_RATE: &str = "the keyspace is over its rate quota";
/// The number of one tenant's requests that may wait for foreign locks.
pub(crate) const TENANT_BLOCKED_MAX: usize = 128;

/// The state of a store's access control.
pub struct Access {
    pub gate: Gate,
    quotas: Quotas,
    trickles: Trickles,
    blocked: mpsc::Sender<Blocked>,
    blocked_shares: PerTenant<Semaphore>,
    /// The secret from which the ids of watch sessions are derived.
    session_key: RandomState,
    metrics: AccessMetrics,
}

/// A caller under one version of the policy, which holds for a call or for a frame of them.
pub struct Client<'a> {
    pub session: Session<'a>,
    restriction: Option<Arc<Restriction>>,
}

/// What the store needs for filtering the responses to a tenant.
pub struct Restriction {
    pub tenant: Tenant,
    /// The queue of the requests that have encountered a foreign lock.
    pub blocked: mpsc::Sender<Blocked>,
    /// The tenant's places in that queue.
    pub blocked_share: Arc<Semaphore>,
}

/// The terms under which a request runs. The default has none.
#[derive(Default)]
pub struct Terms {
    pub restriction: Option<Arc<Restriction>>,
    /// The quota that pays for the response.
    pub allowance: Option<Arc<Allowance>>,
    /// The quota that pays for the rows which a transactional command adds.
    pub growth: Option<Box<Growth>>,
    /// The time for which the quota holds the request back.
    pub delay: Duration,
    /// A copy of the request, to repeat if it encounters a lock that its caller may not resolve.
    pub repeat: Option<Box<StoreRequest>>,
}

/// The reason why a request does not run.
#[derive(Debug)]
pub enum Denial {
    /// A retry will not help. The message starts with [`REFUSED`].
    Refused(String),
    Busy(&'static str),
}

impl Denial {
    fn refused(reason: impl std::fmt::Display) -> Self {
        Self::Refused(format!("{REFUSED}{reason}"))
    }

    pub fn into_region_error(self) -> errorpb::Error {
        match self {
            Self::Refused(message) => region_error::non_retryable(message),
            Self::Busy(reason) => region_error::busy(reason),
        }
    }

    pub fn into_status(self) -> tonic::Status {
        match self {
            Self::Refused(message) => tonic::Status::permission_denied(message),
            Self::Busy(reason) => tonic::Status::unavailable(reason),
        }
    }
}

/// Returns an error while a new store cannot know whether a client is allowed.
pub fn require_policy(gate: &Gate, principal: &Principal) -> Result<(), Denial> {
    if principal.is_node() || gate.has_policy() {
        Ok(())
    } else {
        Err(Denial::Busy(
            "the store does not have the access policy yet",
        ))
    }
}

impl Access {
    pub fn new(gate: Gate, blocked: mpsc::Sender<Blocked>, metrics: AccessMetrics) -> Self {
        gate.count_refusals(metrics.refusals.clone());
        Self {
            gate,
            quotas: Quotas::default(),
            trickles: Trickles::default(),
            blocked,
            blocked_shares: PerTenant::default(),
            session_key: RandomState::new(),
            metrics,
        }
    }

    pub fn client<'a>(&'a self, principal: &'a Principal) -> Client<'a> {
        let session = self.gate.session(principal);
        let restriction = session.tenant().map(|tenant| {
            let places = || Semaphore::new(TENANT_BLOCKED_MAX);
            Arc::new(Restriction {
                tenant,
                blocked: self.blocked.clone(),
                blocked_share: self.blocked_shares.of(&session, places),
            })
        });
        Client {
            session,
            restriction,
        }
    }

    /// Decides whether and how a request may run.
    pub fn screen(
        &self,
        client: &Client<'_>,
        request: &mut StoreRequest,
        now: Moment,
    ) -> Result<Terms, Denial> {
        let session = &client.session;
        let mut terms = Terms::default();
        if session.is_checked() {
            let checked = store::authorize(&session.rights, request);
            if checked.is_err() {
                require_policy(&self.gate, &session.principal)?;
            }
            session
                .decide(request.name(), checked)
                .map_err(Denial::Refused)?;
        }
        if session.table.limits_tenants() && (session.is_restricted() || !is_maintenance(request)) {
            self.limit_tenant(session, request, now, &mut terms)?;
        }
        if let Some(restriction) = &client.restriction {
            terms.restriction = Some(restriction.clone());
            terms.repeat = store::may_encounter_foreign_lock(&session.rights, request)
                .then(|| request.clone().into());
        }
        Ok(terms)
    }

    fn limit_tenant(
        &self,
        session: &Session<'_>,
        request: &mut StoreRequest,
        now: Moment,
        terms: &mut Terms,
    ) -> Result<(), Denial> {
        let effect = store::effect(request);
        if matches!(effect, Effect::Other(_)) {
            return Ok(());
        }
        let Some(keyspaces) = store::keyspaces(request) else {
            return Ok(());
        };
        let allowance = self.quotas.of(keyspaces.clone());
        let trickle = |reason| Growth::Trickle {
            trickle: self.trickles.of(*keyspaces.start()),
            reason,
        };
        if let Some(reason) = session.table.closed_reason(keyspaces.clone()) {
            if effect != Effect::Finish {
                return Err(Denial::refused(reason));
            }
            terms.growth = Some(trickle(reason).into());
            return Ok(());
        }
        // Jobs check the mark themselves, because a restore of the whole keyspace may write there.
        if let Some(id) = session.table.keyspace_of_fronts(keyspaces.clone())
            && !has_source(request, ETCD_FRONT)
            && !is_maintenance(request)
            && store::endangers_etcd_log(request)
        {
            let keyspace = session.table.space_name(Some(id));
            return Err(Denial::refused(format!("{keyspace} {RESERVED_FOR_ETCD}")));
        }
        // A watch has its own limits, and ends if it falls behind.
        let is_poll = matches!(request, StoreRequest::PollFeed(_));
        let Some(allowance) = allowance.filter(|_| !is_poll) else {
            return Ok(());
        };
        if effect != Effect::Read && allowance.is_full() {
            let keyspace = session.table.space_name(Some(allowance.keyspace));
            let reason = format!(
                "{keyspace} {OVER_STORAGE_QUOTA}: delete keys, or have an admin raise it with `yadkv ctl keyspace quota`"
            );
            match (effect, may_use_reserve(request)) {
                (Effect::Put, false) => {
                    self.metrics.over_storage.inc();
                    return Err(Denial::refused(reason));
                }
                // Any client can ask for the reserve, so its rate keeps the quota meaningful.
                (Effect::Put, true) => {
                    let bytes = request.encoded_len();
                    let is_small = bytes <= SMALL_PUT_BYTES_MAX;
                    if !allowance.reserve.lock().admit(bytes, is_small, now) {
                        // A large one would wait for long, and hold up the heartbeats behind it.
                        return Err(if is_small {
                            Denial::Busy("the reserve of the full keyspace is used up")
                        } else {
                            Denial::refused(reason)
                        });
                    }
                }
                (_, true) => {
                    let trickle = allowance.reserve.clone();
                    terms.growth = Some(Growth::Trickle { trickle, reason }.into());
                }
                (_, false) => terms.growth = Some(trickle(reason).into()),
            }
        }
        if effect == Effect::Finish {
            terms
                .growth
                .get_or_insert_with(|| Growth::Rate(allowance).into());
            return Ok(());
        }
        let delay = allowance.admit(1.0 + quota::units_of(request.encoded_len()), now);
        if delay != Some(Duration::ZERO) {
            self.metrics.over_rate.inc();
        }
        terms.delay = delay.ok_or(Denial::Busy(OVER_RATE))?;
        terms.allowance = Some(allowance);
        Ok(())
    }

    /// Returns the id under which the feed knows a client's session. A poll therefore reaches only a session
    /// of its own principal, with the range for which it has been authorized.
    pub fn session_id(&self, principal: &Principal, poll: &PollRequest) -> u64 {
        let kind = poll.options.map(|options| options.kind);
        self.session_key
            .hash_one((&principal.name, poll.session, kind, &poll.start, &poll.end))
    }

    /// Returns whether changes of the policy and of the quotas' shares must reach this store quickly.
    pub fn is_in_use(&self) -> bool {
        let table = self.gate.table();
        table.mode() != Mode::Off
            || !table.quotas().is_empty()
            || table.has_tokens()
            || table.has_revocations()
    }

    /// Returns the demand since the last call, for PD.
    pub fn take_demand(&self, now: Moment) -> Vec<Demand> {
        self.quotas.take_demand(now)
    }

    /// Applies the current policy's quotas, and PD's measurements of them.
    pub fn update_quotas(&self, usage: &[Usage], now: Moment) {
        self.quotas.update(self.gate.table().quotas(), usage, now);
    }
}

fn is_maintenance(request: &StoreRequest) -> bool {
    match request {
        StoreRequest::PollFeed(poll) => poll.maintenance,
        StoreRequest::Fence(_) => true,
        request => has_source(request, MAINTENANCE),
    }
}

fn has_source(request: &StoreRequest, source: &str) -> bool {
    describe(request).is_some_and(|(_, context)| context.request_source == source)
}
