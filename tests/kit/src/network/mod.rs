//! TCP proxies that let a test partition the network, in one direction or both, or slow a machine's link. Linux only.
//!
//! [`crate::Cluster::start_with_proxies`] puts a proxy in front of each server. A proxy forwards
//! each connection with one thread per direction, and closes both sides when either ends.
//!
//! A partition silently holds back the bytes of one direction, whichever side opened the
//! connection. They are delivered after healing, as TCP would retransmit them. The proxy buffers at
//! most 64 KiB per direction in addition to the socket buffers.

mod source;

use crate::addresses::listeners;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The name of every process that is not a server of the cluster.
pub const CLIENT: &str = "client";

/// 10 Mbit/s.
const SLOW_BYTES_PER_SECOND: f64 = 1_250_000.0;

type BlockedLinks = BTreeSet<(String, String)>;

/// One direction of a machine's slow link, which all its connections share.
#[derive(Debug, Default)]
struct Wire {
    busy_until: Option<Instant>,
    bytes: usize,
}

impl Wire {
    /// Returns the time until the bytes have passed.
    fn carry(&mut self, bytes: usize) -> Duration {
        let now = Instant::now();
        let start = self.busy_until.unwrap_or(now).max(now);
        let end = start + Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_SECOND);
        self.busy_until = Some(end);
        self.bytes += bytes;
        end - now
    }
}

#[derive(Debug, Default)]
struct SlowLink {
    outgoing: Wire,
    incoming: Wire,
}

/// The blocked directions and the slow links, shared by all proxies.
#[derive(Clone, Debug, Default)]
pub struct Network {
    blocked: Arc<(Mutex<BlockedLinks>, Condvar)>,
    slow: Arc<Mutex<BTreeMap<String, SlowLink>>>,
}

impl Network {
    /// Limits all that a machine sends, and all that it receives, to 10 Mbit/s.
    pub fn slow_down(&self, name: &str) {
        let mut slow = self.slow.lock().unwrap_or_else(PoisonError::into_inner);
        slow.insert(name.to_owned(), SlowLink::default());
    }

    /// Returns the bytes that a slow link has carried in both directions.
    pub fn carried(&self, name: &str) -> usize {
        let slow = self.slow.lock().unwrap_or_else(PoisonError::into_inner);
        slow[name].outgoing.bytes + slow[name].incoming.bytes
    }

    fn wait_for_slow_links(&self, (from, to): &(String, String), bytes: usize) {
        let mut slow = self.slow.lock().unwrap_or_else(PoisonError::into_inner);
        let sent = slow.get_mut(from).map(|link| link.outgoing.carry(bytes));
        let received = slow.get_mut(to).map(|link| link.incoming.carry(bytes));
        drop(slow);
        if let Some(time) = sent.max(received) {
            thread::sleep(time);
        }
    }

    /// Blocks traffic in one direction.
    pub fn block(&self, from: &str, to: &str) {
        let mut blocked = self
            .blocked
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        blocked.insert((from.to_owned(), to.to_owned()));
    }

    /// Blocks traffic in both directions.
    pub fn partition(&self, one: &str, other: &str) {
        self.block(one, other);
        self.block(other, one);
    }

    /// Unblocks all traffic.
    pub fn heal(&self) {
        let mut blocked = self
            .blocked
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        blocked.clear();
        self.blocked.1.notify_all();
    }

    /// Waits until a direction is not blocked.
    fn wait_until_open(&self, direction: &(String, String)) {
        let blocked = self
            .blocked
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .blocked
            .1
            .wait_while(blocked, |blocked| blocked.contains(direction));
        drop(waited);
    }

    /// Starts a proxy for the server `name` and returns its address. `folder` is the cluster's
    /// directory.
    pub(crate) fn start_proxy(&self, name: &str, listens: &str, folder: &Path) -> String {
        let listener = listeners(1).remove(0);
        let address = listener.local_addr().expect("bound").to_string();
        let (network, server) = (self.clone(), (name.to_owned(), listens.to_owned()));
        let folder = folder.to_owned();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (network, server, folder) = (network.clone(), server.clone(), folder.clone());
                thread::spawn(move || network.connect(stream, server, &folder));
            }
        });
        address
    }

    fn connect(&self, near: TcpStream, (name, listens): (String, String), folder: &Path) {
        let Some(from) = source::name(&near, folder) else {
            // The peer has closed the connection already.
            return;
        };
        let (there, back) = ((from.clone(), name.clone()), (name, from));
        self.wait_until_open(&there);
        self.wait_until_open(&back);
        // If the server is down, closing the connection stands in for refusing it.
        let Ok(far) = TcpStream::connect(listens) else {
            return;
        };
        let ends = (near.try_clone(), far.try_clone());
        let (Ok(near_out), Ok(far_out)) = ends else {
            return;
        };
        // Disable Nagle's algorithm, which would delay small messages.
        let _ = (near.set_nodelay(true), far.set_nodelay(true));
        let network = self.clone();
        thread::spawn(move || network.forward(far, near_out, &back));
        self.forward(near, far_out, &there);
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream, direction: &(String, String)) {
        let mut bytes = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            self.wait_until_open(direction);
            self.wait_for_slow_links(direction, count);
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        self.wait_until_open(direction);
        // Either end may be gone already.
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}
