//! Loopback addresses that no other test uses, in this process or in another.
//!
//! A free port on 127.0.0.1 may at any time become the source port of another connection. Loopback
//! connections always originate from 127.0.0.1, so each call uses a different loopback host.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::net::TcpSocket;

/// The number of hosts between the first ones of two consecutive process ids. A process that needs
/// more continues with those of the next id.
const HOSTS_PER_PROCESS: u64 = 4096;

/// Returns addresses that stay free until a server starts, and while it is down.
pub fn free_addresses(count: usize) -> Vec<String> {
    let any_port = SocketAddr::from((next_host(), 0));
    // A process that another thread is starting has copies of these sockets until it calls exec.
    // They never listen and allow reuse, so such a copy cannot make the server's bind fail.
    let bind = |_| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("a socket");
        socket.bind(any_port).expect("a free port");
        socket
    };
    let sockets: Vec<_> = (0..count).map(bind).collect();
    let address = |socket: &TcpSocket| socket.local_addr().expect("bound").to_string();
    sockets.iter().map(address).collect()
}

/// Binds listeners on a host of their own.
pub(crate) fn listeners(count: usize) -> Vec<TcpListener> {
    let host = next_host();
    let bind = |_| TcpListener::bind((host, 0)).expect("a free port");
    (0..count).map(bind).collect()
}

fn next_host() -> Ipv4Addr {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    let number = u64::from(std::process::id()) * HOSTS_PER_PROCESS + call;
    // No byte is 0 or 255, which leaves out 127.0.0.1 and the broadcast address.
    let byte = |position: u32| (number / 254_u64.pow(position) % 254) as u8 + 1;
    Ipv4Addr::new(127, byte(2), byte(1), byte(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_long_run_never_repeats_a_host() {
        let hosts: BTreeSet<_> = (0..1000).map(|_| next_host()).collect();
        assert_eq!(hosts.len(), 1000);
    }

    #[test]
    fn free_addresses_differ_and_can_be_bound() {
        let addresses = free_addresses(500);
        let listeners: Result<Vec<_>, _> = addresses.iter().map(TcpListener::bind).collect();
        assert_eq!(listeners.expect("every address is free").len(), 500);
    }
}
