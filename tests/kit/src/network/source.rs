//! Identifies the process that has opened a connection to a proxy.
//!
//! The kernel reports the inode of the peer's socket, which is then looked up among the open files of the
//! processes whose data is in the cluster's directory. Any other process is [`CLIENT`].
//!
//! The lookup must be cheap, because a peer that waits too long for it opens further connections. It therefore
//! asks `sock_diag(7)` for the one socket, where `/proc/net/tcp` would list all sockets of the machine.

use super::CLIENT;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};
use std::fs;
use std::net::{SocketAddr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The offset of `nlmsg_type` in a response.
const TYPE_AT: usize = 4;
/// The offset of `idiag_inode` in a response, which consists of `nlmsghdr` and `inet_diag_msg`.
const INODE_AT: usize = 84;

/// Returns the name of an accepted connection's peer, or `None` if the peer has closed its socket.
pub(super) fn name(accepted: &TcpStream, folder: &Path) -> Option<String> {
    let server = owner(peer_inode(accepted)?, folder);
    // A server that closes the socket during the search must not pass for a client.
    server.or_else(|| peer_inode(accepted).map(|_| CLIENT.to_owned()))
}

/// Returns the inode of the socket at the other end of a loopback connection, if a process has it open.
fn peer_inode(stream: &TcpStream) -> Option<u32> {
    let (Ok(SocketAddr::V4(peer)), Ok(SocketAddr::V4(own))) =
        (stream.peer_addr(), stream.local_addr())
    else {
        return None;
    };
    let mut response = [0; 512];
    let kernel = socket(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        Some(netlink::SOCK_DIAG),
    );
    let exchanged = kernel.and_then(|kernel| {
        send(&kernel, &request(peer, own), SendFlags::empty())?;
        recv(&kernel, &mut response, RecvFlags::empty())
    });
    exchanged.expect("the kernel supports sock_diag");
    let is_found = response[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    let inode = u32::from_ne_bytes(*response[INODE_AT..].first_chunk()?);
    (is_found && inode != 0).then_some(inode)
}

/// Encodes the request for one TCP socket. Both addresses are needed, because connections to different proxies
/// can share a local port.
fn request(local: SocketAddrV4, remote: SocketAddrV4) -> Vec<u8> {
    let (sequence_and_sender, ipv6_padding) = ([0; 8], [0; 12]);
    let (any_state, any_interface, any_cookie) = ([0xff; 4], [0; 4], [0xff; 8]);
    let fields: &[&[u8]] = &[
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &any_state,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &ipv6_padding,
        &remote.ip().octets(),
        &ipv6_padding,
        &any_interface,
        &any_cookie,
    ];
    fields.concat()
}

/// Returns the server that has the socket open.
fn owner(inode: u32, folder: &Path) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::listeners;
    use crate::eventually;
    use rustix::net::{bind, connect, sockopt};
    use std::net::{Ipv4Addr, TcpListener};
    use std::time::Duration;

    /// Returns the connecting and the accepted end of a connection from `local`.
    fn connect_from(local: SocketAddr, listener: &TcpListener) -> (TcpStream, TcpStream) {
        let client = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
        sockopt::set_socket_reuseaddr(&client, true).expect("an open socket");
        bind(&client, &local).expect("a local port");
        connect(&client, &listener.local_addr().expect("bound")).expect("a listener");
        (client.into(), listener.accept().expect("a connection").0)
    }

    #[test]
    fn connections_that_share_a_port_have_their_own_inodes() {
        let listeners = listeners(2);
        let first = connect_from((Ipv4Addr::LOCALHOST, 0).into(), &listeners[0]);
        let second = connect_from(first.0.local_addr().expect("bound"), &listeners[1]);
        for (client, accepted) in [first, second] {
            let inode = rustix::fs::fstat(&client).expect("an open socket").st_ino;
            assert_eq!(peer_inode(&accepted).map(u64::from), Some(inode));
        }
    }

    #[test]
    fn a_closed_connection_has_no_source() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (client, accepted) = connect_from((Ipv4Addr::LOCALHOST, 0).into(), &listeners(1)[0]);
        assert_eq!(name(&accepted, folder.path()).as_deref(), Some(CLIENT));
        drop(client);
        // Another test's child process holds a copy of the socket between fork and exec.
        eventually("the source is gone", Duration::from_secs(60), || {
            name(&accepted, folder.path()).is_none().then_some(())
        });
    }
}
