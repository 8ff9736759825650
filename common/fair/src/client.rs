//! One inbound connection, as all budgets and queues of a server know it.

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// The number of a connection within its process. The default stands for the server itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// What a client can have its full share of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Connections,
    Requests,
    Responses,
}

/// Knows who a client is, and learns that it is held back. It must not use a budget.
pub trait Observer: fmt::Debug + Send + Sync {
    fn on_held_back(&self, resource: Resource);

    /// Returns the client's address, and its certificate's name if there is one.
    fn describe(&self) -> String;
}

/// A handle to a connection. It is cheap to clone, and the default stands for the server itself.
#[derive(Clone, Debug, Default)]
pub struct Client(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    id: ClientId,
    sent_bytes: AtomicU64,
    last_cost: AtomicU64,
    close_reason: OnceLock<&'static str>,
    /// The task that serves the connection.
    waker: AtomicWaker,
    observer: OnceLock<Box<dyn Observer>>,
    /// What it holds of each budget that it has used.
    holdings: Mutex<Vec<Holding>>,
}

#[derive(Debug)]
struct Holding {
    budget: usize,
    bytes: Arc<AtomicUsize>,
}

impl Client {
    pub fn new(id: ClientId) -> Self {
        Self(Arc::new(Inner {
            id,
            ..Inner::default()
        }))
    }

    pub fn id(&self) -> ClientId {
        self.0.id
    }

    /// Returns its counter for the budget at an address.
    pub(crate) fn holding(&self, budget: usize) -> Arc<AtomicUsize> {
        let mut holdings = self.0.holdings.lock();
        if let Some(known) = holdings.iter().find(|one| one.budget == budget) {
            return known.bytes.clone();
        }
        let bytes = Arc::<AtomicUsize>::default();
        holdings.push(Holding {
            budget,
            bytes: bytes.clone(),
        });
        bytes
    }

    /// Sets the only observer.
    pub fn observe(&self, observer: impl Observer + 'static) {
        self.0.observer.get_or_init(|| Box::new(observer));
    }

    /// Says who the client is, or returns `None` for the server itself.
    pub fn describe(&self) -> Option<String> {
        Some(self.0.observer.get()?.describe())
    }

    /// Reports that a request has waited or failed, because this client has its full share.
    pub fn note_held_back(&self, resource: Resource) {
        if let Some(observer) = self.0.observer.get() {
            observer.on_held_back(resource);
        }
    }

    /// Counts bytes that the connection has written.
    pub fn note_sent(&self, bytes: usize) {
        self.0.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.0.sent_bytes.load(Ordering::Relaxed)
    }

    /// Records the cost of a job that could not be known in advance. The client's next one is taken to cost the same.
    pub fn set_last_cost(&self, cost: u64) {
        self.0.last_cost.store(cost, Ordering::Relaxed);
    }

    pub fn last_cost(&self) -> u64 {
        self.0.last_cost.load(Ordering::Relaxed)
    }

    /// Asks the task that serves the connection to drop it.
    pub fn close(&self, reason: &'static str) {
        self.0.close_reason.get_or_init(|| reason);
        self.0.waker.wake();
    }

    pub fn close_reason(&self) -> Option<&'static str> {
        self.0.close_reason.get().copied()
    }

    /// Has [`Self::close`] wake a task, which must check [`Self::close_reason`] afterwards.
    pub fn wake_on_close(&self, waker: &Waker) {
        self.0.waker.register(waker);
    }
}

impl PartialEq for Client {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Client {}
