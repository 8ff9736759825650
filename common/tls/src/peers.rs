//! The certificates of a process's open connections. A connection outlives its handshake by days, so it must
//! end when the CA that has vouched for it is removed.

use crate::Identity;
use crate::files::{LoadedConfig, Side};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

/// The other party of one connection.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) identity: Identity,
    chain: Vec<CertificateDer<'static>>,
    side: Side,
    /// The chain is always verified as of this time, so that its expiry alone ends no connection.
    verified: UnixTime,
    is_distrusted: AtomicBool,
    reader: AtomicWaker,
}

impl Peer {
    /// Returns `None` for an empty chain.
    pub(crate) fn new(chain: &[CertificateDer<'static>], side: Side) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            identity: Identity::of(chain.first()?),
            chain: chain.to_vec(),
            side,
            verified: UnixTime::now(),
            is_distrusted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        }))
    }

    /// Fails once the peer's CA has been removed.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.is_distrusted.load(Ordering::Acquire) {
            let reason = "the CA of the other side's certificate has been removed from tls.ca";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }

    /// The same before a read, which is woken if that happens while it waits.
    pub(crate) fn check_and_register(&self, reader: &Waker) -> io::Result<()> {
        self.reader.register(reader);
        self.check()
    }

    /// Ends the connection unless these CAs vouch for the peer.
    pub(crate) fn verify(&self, config: &LoadedConfig) {
        if config.trusts(&self.chain, self.side, self.verified)
            || self.is_distrusted.swap(true, Ordering::AcqRel)
        {
            return;
        }
        tracing::info!(principal = ?self.identity.name, "ending a connection whose CA has been removed");
        self.reader.wake();
    }
}

#[derive(Default)]
pub(crate) struct Peers {
    open: Mutex<Vec<Weak<Peer>>>,
}

impl Peers {
    pub(crate) fn add(&self, peer: &Arc<Peer>) {
        let mut peers = self.open.lock();
        // The list grows only if it is full of open connections, so this takes constant time on average.
        if peers.len() == peers.capacity() {
            peers.retain(|peer| peer.strong_count() > 0);
            let open = peers.len();
            peers.reserve(open);
        }
        peers.push(Arc::downgrade(peer));
    }

    /// Returns the peers of the open connections.
    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.open.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
