//! The clients that this process has lately held back, because they had their full share of something.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_fair::{Observer, Resource};

/// A client is forgotten this long after it was last held back.
const MEMORY: Duration = Duration::from_secs(60);
/// The number of clients that are remembered. The one that was held back least often makes room.
const CLIENTS_MAX: usize = 16;

static RECENT: Mutex<Vec<HeldBack>> = Mutex::new(Vec::new());

/// All connections from one host with one certificate.
#[derive(Clone, Debug)]
pub struct HeldBack {
    /// The last connection.
    pub address: SocketAddr,
    /// The certificate's name, or empty.
    pub name: Arc<str>,
    /// What it has last had its share of.
    pub resource: Resource,
    pub count: u64,
    last: Instant,
}

impl HeldBack {
    /// Returns the host, and the certificate's name if there is one.
    pub fn client(&self) -> String {
        if self.name.is_empty() {
            self.address.ip().to_string()
        } else {
            format!("{} ({})", self.address.ip(), self.name)
        }
    }

    /// Returns a sentence that names the client and its fault.
    pub fn describe(&self) -> String {
        let fault = match self.resource {
            Resource::Connections => "opens too many connections",
            Resource::Requests => "sends too many requests at once",
            Resource::Responses => "asks for more than it reads",
        };
        let (client, port) = (self.client(), self.address.port());
        format!("the client {client} {fault}, last from port {port}")
    }
}

/// Returns the clients of the last minute, with the most frequent one first.
pub fn held_back() -> Vec<HeldBack> {
    let mut recent = RECENT.lock().clone();
    recent.retain(|one| one.last.elapsed() < MEMORY);
    recent.sort_by_key(|one| std::cmp::Reverse(one.count));
    recent
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) address: SocketAddr,
    pub(crate) name: Arc<str>,
}

impl Observer for Origin {
    fn describe(&self) -> String {
        if self.name.is_empty() {
            self.address.to_string()
        } else {
            format!("{} ({})", self.address, self.name)
        }
    }

    fn on_held_back(&self, resource: Resource) {
        let now = Instant::now();
        let mut recent = RECENT.lock();
        recent.retain(|one| now.duration_since(one.last) < MEMORY);
        let is_same =
            |one: &HeldBack| one.address.ip() == self.address.ip() && one.name == self.name;
        let earlier = recent
            .iter()
            .position(is_same)
            .map(|place| recent.swap_remove(place));
        if recent.len() >= CLIENTS_MAX {
            recent.sort_by_key(|one| std::cmp::Reverse(one.count));
            recent.pop();
        }
        recent.push(HeldBack {
            address: self.address,
            name: self.name.clone(),
            resource,
            count: earlier.map_or(0, |earlier| earlier.count) + 1,
            last: now,
        });
    }
}
