//! Obtains and renews the store's [clearance](yadkv_storage_core::region::clearance), and saves its
//! [log sequences](yadkv_storage_core::region::log_sequence).
//!
//! After a start or a pause, the store asks PD and the other stores in rounds.
//!
//! | a round shows that | the store |
//! |---|---|
//! | it was removed or declared lost | exits |
//! | another process runs as this store | exits |
//! | its directory is an old copy | restarts frozen |
//! | a recovery runs without it | asks again |
//! | PD or a serving store has no objection | serves |
//! | neither responds | asks again, and serves after [`WAIT_MAX`] |

use crate::LocalStore;
use crate::client::SILENCE;
use crate::register::RegisterError;
use crate::witness;
use futures::future::{join, join_all};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_consensus::LogStore;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::metapb::{Store, StoreState};
use yadkv_proto::recoverypb::MetadataCopy;
use yadkv_proto::time::Moment;
use yadkv_storage_core::planted::{self, Planted};
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::region::store_liveness::PdContact;

/// The time after which a store serves although nobody responds, so that an outage of PD does not stop raw traffic.
pub const WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of other stores that a round asks. Those that share regions with this one come first.
const WITNESSES_MAX: usize = 32;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time between two writes of the log sequences, each of which costs an fsync.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The time without a response from PD after which the store hands its leaders over. It exceeds a failover of PD.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The contact that a store needs before it takes leaders over. After an outage, all stores regain PD within this time.
const STEADY_AFTER: Duration = Duration::from_secs(3);

/// The task that keeps the clearance valid.
pub struct Renewal<'a> {
    pub store: &'a LocalStore,
    /// The address that this process advertises.
    pub address: &'a str,
    /// Returns the store's copy of PD's metadata, which has the addresses of the other stores.
    pub metadata: &'a (dyn Fn() -> Arc<MetadataCopy> + Sync),
    /// True if this process has allocated the store's id, so that nobody can know an earlier state.
    pub is_new: bool,
}

/// The result of a round that has found no reason to stop.
#[derive(PartialEq, Eq)]
enum Round {
    Cleared,
    Unanswered,
    /// A recovery is running, or PD has named a store that the round has not asked.
    Undecided,
}

/// Waits until the store may serve.
pub async fn granted(store: &LocalStore) {
    while !store.is_cleared() {
        store.pd.sleep(POLL_INTERVAL).await;
    }
}

/// Saves the log sequences as they change. It returns only an error.
pub async fn save_sequences(store: &LocalStore, log: &LogStore) -> StoreError {
    loop {
        let store_state = store.dispatcher.store_state.clone();
        if !store_state.sequences.has_changed() || !store.is_cleared() {
            store.pd.sleep(RENEWAL_INTERVAL).await;
            continue;
        }
        let log = log.clone();
        if let Some(Err(error)) = store
            .run_blocking(move || store_state.sequences.save(&log))
            .await
        {
            return error.into();
        }
        store.pd.sleep(SAVE_INTERVAL).await;
    }
}

impl Renewal<'_> {
    /// Runs until the store must stop.
    pub async fn run(self) -> RegisterError {
        let pd = &self.store.pd;
        let clearance = &self.store.dispatcher.store_state.clearance;
        if self.is_new {
            clearance.grant(pd.now());
        }
        let mut serving_since = pd.now();
        loop {
            // The same reading decides and renews, or a pause between two readings would go unnoticed.
            let now = pd.now();
            if clearance.is_valid(now) {
                clearance.grant(now);
                self.publish_contact(serving_since, now);
                pd.sleep(RENEWAL_INTERVAL).await;
                continue;
            }
            match self.obtain().await {
                Ok(as_of) => clearance.grant(as_of),
                Err(refusal) => return refusal,
            }
            if planted::is(Planted::PauseUnnoticed) {
                clearance.grant(pd.now().after(Duration::from_secs(3600)));
                return self.wait_until_outdated().await;
            }
            serving_since = pd.now();
            // A PD that has just started waits for the stores.
            pd.request_sync();
        }
    }

    /// The rest of an injected bug.
    async fn wait_until_outdated(&self) -> RegisterError {
        while self.store.is_cleared() {
            self.store.pd.sleep(RENEWAL_INTERVAL).await;
        }
        RegisterError::Outdated
    }

    fn publish_contact(&self, serving_since: Moment, now: Moment) {
        let contact = self.store.pd.contact();
        let last = contact.map_or(serving_since, |contact| contact.last.max(serving_since));
        let is_steady = contact.is_some_and(|contact| {
            now.since(contact.last) < SILENCE && contact.last.since(contact.first) >= STEADY_AFTER
        });
        let state = if is_steady {
            PdContact::Steady
        } else if now.since(last) >= LOST_AFTER {
            PdContact::Lost
        } else {
            PdContact::Unsteady
        };
        self.store
            .dispatcher
            .store_state
            .liveness
            .set_pd_contact(state);
    }

    /// Asks until the store may serve, and returns the time at which the last round began.
    async fn obtain(&self) -> Result<Moment, RegisterError> {
        let pd = &self.store.pd;
        let copy = (self.metadata)();
        let mut stores = copy
            .metadata
            .as_ref()
            .map(|copy| copy.stores.clone())
            .unwrap_or_default();
        let began = pd.now();
        let mut backoff = Backoff::BRIEF;
        loop {
            let asked = pd.now();
            match self.round(&mut stores).await? {
                Round::Cleared => return Ok(asked),
                Round::Unanswered if pd.now().since(began) >= WAIT_MAX => {
                    tracing::warn!(
                        "neither PD nor a serving store responds, so this store serves unchecked"
                    );
                    return Ok(asked);
                }
                Round::Unanswered | Round::Undecided => pd.back_off(&mut backoff).await,
            }
        }
    }

    /// Asks PD and the given stores at once, and replaces that list with PD's.
    async fn round(&self, stores: &mut Vec<Store>) -> Result<Round, RegisterError> {
        let dispatcher = &self.store.dispatcher;
        let own = dispatcher.store.0;
        let store_state = &dispatcher.store_state;
        let witnesses = self.choose_witnesses(stores);
        let ask = |one| witness::ask(self.store, one, Vec::new());
        let (listed, testimonies) = join(
            witness::stores(self.store),
            join_all(witnesses.iter().map(ask)),
        )
        .await;
        let origin = store_state.clearance.origin().cloned().unwrap_or_default();
        let may_be_lost = !planted::is(Planted::LostStoreAccepted);
        let mut is_vouched_for = false;
        let mut is_undecided = false;
        for (witness, testimony) in witnesses.iter().zip(testimonies) {
            let Some(response) = testimony else {
                continue;
            };
            if response.store_id == own && response.boot_id != origin.boot_id {
                let address = witness.address.clone();
                return Err(RegisterError::Duplicate { id: own, address });
            }
            if response.declared_lost && may_be_lost {
                return Err(StoreError::DeclaredLost.into());
            }
            store_state.check_own_sequence(response.yours);
            is_vouched_for |= response.serves;
            // This store has not been frozen with the others, so the recovery may be about to declare it lost.
            is_undecided |= response.frozen_for > origin.ballot;
        }
        match listed {
            Ok(listed) => {
                let is_removed =
                    |one: &Store| one.id == own && one.state() == StoreState::Tombstone;
                if listed.iter().any(is_removed) && may_be_lost {
                    return Err(RegisterError::Removed(own));
                }
                let was_asked =
                    |one: &Store| witnesses.iter().any(|asked| asked.address == one.address);
                let is_complete = self.choose_witnesses(&listed).iter().all(was_asked);
                *stores = listed;
                if !is_complete {
                    // The original of a copy may be among those that were not asked.
                    return Ok(Round::Undecided);
                }
                is_vouched_for = true;
            }
            // The registration reports the refusal, and stops the store.
            Err(CallError::Refused(_)) => is_vouched_for = true,
            Err(_) => {}
        }
        if store_state.clearance.is_outdated() {
            return Err(RegisterError::Outdated);
        }
        Ok(if is_undecided {
            Round::Undecided
        } else if is_vouched_for {
            Round::Cleared
        } else {
            Round::Unanswered
        })
    }

    /// Returns the stores to ask. This store's own entry is the first if it has another address.
    fn choose_witnesses(&self, stores: &[Store]) -> Vec<Store> {
        let own = self.store.dispatcher.store.0;
        let views = self.store.dispatcher.store_state.regions.all();
        let peers = views.iter().flat_map(|view| &view.region().peers);
        let neighbours = BTreeSet::from_iter(peers.map(|peer| peer.store_id));
        let mut witnesses = stores.to_vec();
        witnesses.retain(|one| one.state() != StoreState::Tombstone && one.address != self.address);
        witnesses.sort_by_key(|one| (one.id != own, !neighbours.contains(&one.id), one.id));
        witnesses.truncate(WITNESSES_MAX);
        witnesses
    }
}
