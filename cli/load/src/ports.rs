//! Reserves ports for servers that need their addresses before they start.
//!
//! The kernel may give a port that was merely closed to another process before the server binds it.
//! A port with a connection in `TIME_WAIT` is available only to a process that asks for it
//! explicitly. On Linux that state lasts a minute. The server must set `SO_REUSEADDR`, as tokio, Go
//! and Redis do. See socket(7) and tcp(7).

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

/// Returns a free loopback address that the kernel will not assign automatically for a minute.
pub fn reserve() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let mut caller = TcpStream::connect(address)?;
    // The side that closes first enters `TIME_WAIT`.
    drop(listener.accept()?);
    drop(listener);
    // An error also means that the other side has closed.
    let _ = caller.read(&mut [0]);
    Ok(address)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn reserved_port_can_only_be_bound_explicitly() -> io::Result<()> {
        // Without the reservation, dozens of these ports would be reassigned.
        let reserved: BTreeSet<_> = (0..200).map(|_| reserve()).collect::<Result<_, _>>()?;
        assert_eq!(reserved.len(), 200);
        for _ in 0..2000 {
            let given = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
            assert!(!reserved.contains(&given), "{given} was given again");
        }
        for address in reserved {
            TcpListener::bind(address)?;
        }
        Ok(())
    }
}
