//! How a node is reached by its group and id. Node 2 of group `a` has the folder `a/2`.
// FILE OF STEP 2

use crate::api::{Error, Reply, Request};
use crate::client;
use crate::message::NodeId;
use crate::net::{Address, Connection};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The nodes of a group of real processes are numbered from 1 to this.
pub const GROUP_SIZE: u64 = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// A client's network and clock, which the tests replace.
pub trait Transport {
    /// Sends a request once.
    fn send(
        &mut self,
        group: &str,
        node: NodeId,
        request: Request,
    ) -> impl Future<Output = Result<Reply, Error>>;

    /// Waits a moment before a retry.
    fn pause(&mut self) -> impl Future<Output = ()>;
}

struct Link {
    address: Address,
    connection: Connection,
}

pub struct Grpc {
    root: PathBuf,
    links: BTreeMap<PathBuf, Link>,
}

impl Grpc {
    /// Reaches the groups in the folders below `root`. The group `""` is `root` itself.
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            links: BTreeMap::new(),
        }
    }

    pub fn connection(&mut self, group: &str, node: NodeId) -> Result<Connection, Error> {
        let folder = self.root.join(group).join(node.to_string());
        // A node has a new address after each restart.
        let address = Address::look_up(&folder)?;
        if let Some(link) = self.links.get(&folder)
            && link.address == address
        {
            return Ok(link.connection.clone());
        }
        let connection = address.connect()?;
        let link = Link {
            address,
            connection: connection.clone(),
        };
        self.links.insert(folder, link);
        Ok(connection)
    }
}

impl Transport for Grpc {
    async fn send(&mut self, group: &str, node: NodeId, request: Request) -> Result<Reply, Error> {
        let result = client::send(&mut self.connection(group, node)?, request).await;
        if result == Err(Error::WrongGroup) && !group.is_empty() {
            eprintln!("(group {group} does not own the key)");
        }
        result
    }

    async fn pause(&mut self) {
        tokio::time::sleep(PAUSE).await;
    }
}
