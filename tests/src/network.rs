//! TCP proxies that let a test partition the network, in one direction or both. Linux only.
//!
//! [`crate::Cluster::start_with_proxies`] puts a proxy in front of each server. A proxy forwards
//! each connection with one thread per direction, and closes both sides when either ends.
//!
//! To identify a connection's source, the proxy finds the socket's inode in `/proc/net/tcp` and
//! searches the open files of the processes whose data is in the cluster's directory. Any other
//! source is [`CLIENT`].
//!
//! A partition silently holds back the bytes of one direction, whichever side opened the
//! connection. They are delivered after healing, as TCP would retransmit them. The proxy buffers at
//! most 64 KiB per direction in addition to the socket buffers.

use crate::listeners;
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// The name of every process that is not a server of the cluster.
pub const CLIENT: &str = "client";
/// A connection belongs to a client after this many lookups have found no server that owns it.
const LOOKUPS_MIN: usize = 3;
/// A connection whose source is still unknown after this many lookups is dropped.
const LOOKUPS_MAX: usize = 30;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(5);

type BlockedLinks = BTreeSet<(String, String)>;

/// The set of blocked directions, shared by all proxies.
#[derive(Clone, Debug, Default)]
pub struct Network {
    blocked: Arc<(Mutex<BlockedLinks>, Condvar)>,
}

impl Network {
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
        let Some(from) = near.peer_addr().ok().and_then(|peer| source(peer, folder)) else {
            // The peer will reconnect.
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
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        self.wait_until_open(direction);
        // Either end may be gone already.
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}

/// Returns the name of the socket's owner, or `None` if it cannot be determined.
///
/// The lookup is repeated because the kernel's table can skip a row while it changes, and can list
/// a socket before it appears among the process's open files.
fn source(socket: SocketAddr, folder: &Path) -> Option<String> {
    let mut misses = 0;
    for _ in 0..LOOKUPS_MAX {
        if let Some(inode) = inode(socket).filter(|inode| *inode != 0) {
            if let Some(server) = owner(inode, folder) {
                return Some(server);
            }
            misses += 1;
            if misses == LOOKUPS_MIN {
                return Some(CLIENT.to_owned());
            }
        }
        thread::sleep(LOOKUP_INTERVAL);
    }
    None
}

/// Returns the server that has the socket open.
fn owner(inode: u64, folder: &Path) -> Option<String> {
    let file = format!("socket:[{inode}]");
    let has = |process: &PathBuf| {
        let files = fs::read_dir(process.join("fd")).ok()?;
        let links = files
            .flatten()
            .filter_map(|file| fs::read_link(file.path()).ok());
        links
            .into_iter()
            .any(|link| link.as_os_str() == file.as_str())
            .then_some(())
    };
    let processes = fs::read_dir("/proc")
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    let mut servers = processes.filter_map(|process| Some((server(&process, folder)?, process)));
    let found = servers.find(|(_, process)| has(process).is_some());
    found.map(|(name, _)| name)
}

/// Returns the server name of a process whose data directory is in `folder`.
fn server(process: &Path, folder: &Path) -> Option<String> {
    let line = fs::read(process.join("cmdline")).ok()?;
    let words = line.split(|byte| *byte == 0);
    let words: Vec<_> = words.map(String::from_utf8_lossy).collect();
    let data = words.iter().position(|word| word == "--data-dir")?;
    let data = Path::new(words.get(data + 1)?.as_ref());
    let own = data.parent() == Some(folder);
    own.then(|| {
        data.file_name()
            .map(|name| name.to_string_lossy().into_owned())
    })?
}

/// Returns the inode of the socket with this local address.
fn inode(socket: SocketAddr) -> Option<u64> {
    let SocketAddr::V4(v4) = socket else {
        return None;
    };
    let address = u32::from_ne_bytes(v4.ip().octets());
    let wanted = format!("{address:08X}:{:04X}", v4.port());
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    // NUMBER: LOCAL REMOTE STATE QUEUES TIMER RETRIES UID TIMEOUT INODE …
    let mut rows = table.lines().map(|line| line.split_whitespace());
    rows.find_map(|mut row| {
        (row.nth(1)? == wanted).then_some(())?;
        row.nth(7)?.parse().ok()
    })
}
