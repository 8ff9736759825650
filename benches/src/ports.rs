//! Ports for servers that are told their addresses before they start.
//!
//! *Place*: for the servers of [`crate::targets`], and for a playground on ports that the system chooses.
//!
//! *Why*: a port that is only closed may be given to another program before the server listens on it. One whose last
//! connection lingers (`TIME_WAIT`) goes to nobody who does not name it.
//!
//! *Limits*: on Linux that lasts for a minute. The server has to set `SO_REUSEADDR`, as tokio, Go and Redis do.
//!
//! *Source*: socket(7); tcp(7).

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

/// An address on the loopback interface at which nobody listens, and that the system gives to nobody else for now.
pub fn reserve() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let mut caller = TcpStream::connect(address)?;
    // The end that closes first is the one that lingers.
    drop(listener.accept()?);
    drop(listener);
    // An error says as well that the other end is closed.
    let _ = caller.read(&mut [0]);
    Ok(address)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_reserved_port_goes_to_who_names_it_and_to_nobody_else() -> io::Result<()> {
        // Of ports that are only closed, some dozens would be given again.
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
