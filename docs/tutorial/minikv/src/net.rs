//! Sockets. A server listens on a free loopback port, and writes its address into its folder,
//! where clients and other servers look it up.

use crate::api::{Error, decode, encode};
use crate::proto::{kv_client::KvClient, kv_server::KvServer};
use crate::service::{Backend, Service};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tonic::Status;
use tonic::service::{Interceptor, interceptor::InterceptedService};
use tonic::transport::{Channel, Endpoint, Server, server::TcpIncoming};

/// A call that takes longer fails as unavailable.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A larger message is refused as invalid.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The generated client, which has one method for each `rpc` of the protocol.
pub type Connection = KvClient<InterceptedService<Channel, Address>>;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Address {
    pub socket: SocketAddr,
    /// A random number that every call repeats. Without it, a server that is given a dead server's
    /// port would act on messages that are meant for another group.
    server: u64,
}

impl Address {
    pub fn look_up(folder: &Path) -> Result<Self, Error> {
        let path = folder.join("address");
        match fs::read_to_string(&path) {
            Ok(text) => decode(&text),
            Err(error) => Err(Error::Unavailable(format!(
                "no server has started in {}: {error}",
                folder.display()
            ))),
        }
    }

    /// Returns a connection that opens on its first call, and again after it breaks.
    pub fn connect(self) -> Result<Connection, Error> {
        let channel = Endpoint::from_shared(format!("http://{}", self.socket))
            .map_err(|error| Error::Invalid(error.to_string()))?
            .connect_timeout(CALL_TIMEOUT)
            .timeout(CALL_TIMEOUT)
            .connect_lazy();
        Ok(KvClient::with_interceptor(channel, self).max_decoding_message_size(MAX_MESSAGE_BYTES))
    }
}

impl Interceptor for Address {
    fn call(&mut self, mut call: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        call.metadata_mut().insert("recipient", self.server.into());
        Ok(call)
    }
}

pub struct Listener {
    pub address: Address,
    incoming: TcpIncoming,
    /// Keeps a second server out of the folder.
    _lock: File,
}

impl Listener {
    pub fn open(folder: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let lock = File::create(folder.join("lock"))?;
        if lock.try_lock().is_err() {
            let folder = folder.display();
            return Err(io::Error::other(format!(
                "another server is using {folder}"
            )));
        }
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
        let address = Address {
            socket: incoming.local_addr()?,
            server: fastrand::u64(..),
        };
        // The rename keeps readers from seeing half an address.
        fs::write(folder.join("address.new"), encode(&address))?;
        fs::rename(folder.join("address.new"), folder.join("address"))?;
        Ok(Self {
            address,
            incoming,
            _lock: lock,
        })
    }

    pub async fn serve(self, backend: Box<dyn Backend>) -> io::Result<()> {
        println!("listening on {}", self.address.socket);
        let server = self.address.server.to_string();
        let check = move |call: tonic::Request<()>| match call.metadata().get("recipient") {
            Some(recipient) if *recipient != server => Err(Status::unavailable("stale address")),
            _ => Ok(call),
        };
        let service =
            KvServer::new(Service { backend }).max_decoding_message_size(MAX_MESSAGE_BYTES);
        Server::builder()
            .serve_with_incoming(InterceptedService::new(service, check), self.incoming)
            .await
            .map_err(io::Error::other)
    }
}
