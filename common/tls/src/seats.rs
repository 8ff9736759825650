//! Bounds the inbound connections of a process, which must keep descriptors for its files and its own connections.
//!
//! They may have half of the limit of open files. At that bound, a new connection takes the seat of one from the host
//! that has the most:
//!
//! - If the new one comes from a host with fewer, any connection of that host may go.
//! - Otherwise only an idle one may, and without one the new connection is refused.
//!
//! Among those, the one that has sent the least goes, because it is the least likely to have a watch. A connection of
//! another store never goes.

use crate::held_back::Origin;
use parking_lot::Mutex;
use rustix::process::Resource::Nofile;
use rustix::process::{Rlimit, getrlimit, setrlimit};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use yadkv_fair::{Client, ClientId, Observer, Resource};
use yadkv_util::LogThrottle;

/// The time without traffic from which a connection is idle.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// The number of a host's connections that are compared.
const CANDIDATES_MAX: usize = 256;
const DISPLACED: &str =
    "the server has too many connections: close the unused ones, or raise `ulimit -n`";

pub(crate) static SEATS: LazyLock<Arc<Seats>> = LazyLock::new(|| {
    let half = raise_open_file_limit() / 2;
    Seats::new(usize::try_from(half).unwrap_or(usize::MAX))
});

/// Raises the limit of open files, often 1,024, to its maximum, and returns it.
pub fn raise_open_file_limit() -> u64 {
    let limit = getrlimit(Nofile);
    let current = limit.maximum.or(limit.current);
    if let Err(error) = setrlimit(Nofile, Rlimit { current, ..limit }) {
        tracing::warn!(%error, "the limit of open files cannot be raised: see `ulimit -n`");
    }
    getrlimit(Nofile).current.unwrap_or(u64::MAX)
}

#[derive(Debug)]
pub(crate) struct Seats {
    seats_max: usize,
    /// The origin of the times in milliseconds.
    started: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    hosts: BTreeMap<IpAddr, Host>,
    seated: usize,
    /// Includes the connections that have lost their seats, until they are dropped.
    open: usize,
    last_id: u64,
    warnings: LogThrottle,
}

#[derive(Debug, Default)]
struct Host {
    occupants: BTreeMap<ClientId, Arc<Occupant>>,
    /// The connection with which the last comparison has ended.
    compared: ClientId,
}

#[derive(Debug)]
struct Occupant {
    client: Client,
    received_bytes: AtomicU64,
    active_ms: AtomicU64,
    is_of_peer: AtomicBool,
}

/// The right of a connection to stay open, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    address: SocketAddr,
    occupant: Arc<Occupant>,
}

impl Seats {
    fn new(seats_max: usize) -> Arc<Self> {
        Arc::new(Self {
            seats_max,
            started: Instant::now(),
            state: Mutex::default(),
        })
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Seats a new connection, or returns the reason for its refusal.
    pub(crate) fn take(self: &Arc<Self>, address: SocketAddr) -> Result<Seat, &'static str> {
        let now_ms = self.now_ms();
        let mut state = self.state.lock();
        // A displaced connection keeps its descriptor until its task has run.
        let is_crowded = state.open.saturating_sub(self.seats_max) > self.seats_max / 8;
        if is_crowded
            || (state.seated >= self.seats_max && !state.displace_for(address.ip(), now_ms))
        {
            let name = Arc::default();
            Origin { address, name }.on_held_back(Resource::Connections);
            return Err(DISPLACED);
        }
        state.last_id += 1;
        let id = ClientId(state.last_id);
        let occupant = Arc::new(Occupant {
            client: Client::new(id),
            received_bytes: AtomicU64::new(0),
            active_ms: AtomicU64::new(now_ms),
            is_of_peer: AtomicBool::new(false),
        });
        let host = state.hosts.entry(address.ip()).or_default();
        host.occupants.insert(id, occupant.clone());
        state.seated += 1;
        state.open += 1;
        Ok(Seat {
            seats: self.clone(),
            address,
            occupant,
        })
    }
}

impl State {
    /// Closes a connection in favour of a new one, and returns whether there was any that may go.
    fn displace_for(&mut self, newcomer: IpAddr, now_ms: u64) -> bool {
        let own = self
            .hosts
            .get(&newcomer)
            .map_or(0, |host| host.occupants.len());
        let hosts = self.hosts.iter_mut();
        let Some((&address, host)) = hosts.max_by_key(|(_, host)| host.occupants.len()) else {
            return false;
        };
        let has_more = host.occupants.len() > own + 1;
        let is_idle = |occupant: &Occupant| {
            Duration::from_millis(now_ms.saturating_sub(occupant.active_ms.load(Relaxed)))
                >= IDLE_MIN
        };
        let later = host.occupants.range(host.compared..);
        let all = later.chain(host.occupants.range(..host.compared));
        let candidates = Vec::from_iter(all.take(CANDIDATES_MAX).map(|(_, occupant)| occupant));
        host.compared = candidates
            .last()
            .map_or(host.compared, |last| last.client.id());
        let victim = candidates
            .into_iter()
            .filter(|one| !one.is_of_peer.load(Relaxed) && (has_more || is_idle(one)))
            .min_by_key(|one| (!is_idle(one), one.received_bytes.load(Relaxed)));
        let Some(client) = victim.map(|victim| victim.client.clone()) else {
            return false;
        };
        client.note_held_back(Resource::Connections);
        client.close(DISPLACED);
        self.unseat(address, client.id());
        true
    }

    fn unseat(&mut self, address: IpAddr, id: ClientId) {
        let Some(host) = self.hosts.get_mut(&address) else {
            return;
        };
        self.seated -= usize::from(host.occupants.remove(&id).is_some());
        if host.occupants.is_empty() {
            self.hosts.remove(&address);
        }
    }
}

impl Seat {
    pub(crate) fn client(&self) -> &Client {
        &self.occupant.client
    }

    /// Has the client reported under the name in its certificate.
    pub(crate) fn observe_as(&self, name: Arc<str>) {
        let address = self.address;
        self.client().observe(Origin { address, name });
    }

    pub(crate) fn note_received(&self, bytes: usize) {
        self.occupant
            .received_bytes
            .fetch_add(bytes as u64, Relaxed);
        self.occupant.active_ms.store(self.seats.now_ms(), Relaxed);
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.client().note_sent(bytes);
        self.occupant.active_ms.store(self.seats.now_ms(), Relaxed);
    }

    /// Keeps the seat for another store.
    pub(crate) fn reserve_for_peer(&self) {
        self.occupant.is_of_peer.store(true, Relaxed);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.seats.state.lock();
        state.unseat(self.address.ip(), self.client().id());
        state.open -= 1;
        if let Some(reason) = self.client().close_reason()
            && let Some(more) = state.warnings.warn()
        {
            drop(state);
            tracing::warn!(client = %self.address, reason, more, "closed a connection");
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn host(number: u8) -> SocketAddr {
        ([192, 0, 2, number], 1).into()
    }

    fn closed(seats: &[Seat]) -> Vec<bool> {
        Vec::from_iter(
            seats
                .iter()
                .map(|seat| seat.client().close_reason().is_some()),
        )
    }

    #[test]
    fn the_least_used_connection_of_the_largest_host_gives_way() {
        let seats = Seats::new(4);
        let taken = [1, 1, 1, 2].map(|number| seats.take(host(number)).unwrap());
        taken[0].reserve_for_peer();
        taken[1].note_received(1000);
        taken[2].note_received(10);
        let may_join = |number, now_ms| seats.state.lock().displace_for(host(number).ip(), now_ms);
        assert!(!may_join(1, 0), "no connection is idle");
        assert!(may_join(3, 0));
        assert_eq!(closed(&taken), [false, false, true, false]);
        assert!(may_join(1, u64::MAX));
        assert_eq!(closed(&taken), [false, true, true, false]);
        drop(taken);
        let state = seats.state.lock();
        assert_eq!((state.open, state.seated, state.hosts.len()), (0, 0, 0));
    }
}
