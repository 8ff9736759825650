//! The low-level calls of backups and restores, which only the feature `internal` offers.
//!
//! A [`SpaceClient`] reads and loads the raw or transactional keys of one keyspace, which it addresses
//! by id, so that a disabled keyspace can be backed up too. All keys are user keys.

mod export;
mod fence;
mod ingest;

pub use export::{Export, ExportOptions, Page};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;
use crate::routing::Router;
use crate::runtime::Runtime;
use crate::txn::TransactionClient;
use crate::watch::WatchBuilder;
use bytes::Bytes;
use std::sync::Arc;
use yadkv_proto::access::MAINTENANCE;
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;

/// The number of regions per lookup.
const REGIONS_PAGE: u32 = 256;

/// A client for one [`Space`]. It is cheap to clone.
#[derive(Clone)]
pub struct SpaceClient {
    client: Client,
    space: Space,
    router: Arc<Router>,
}

/// The part of a key range that lies in one region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionPart {
    /// The user keys.
    pub range: KeyRange,
    /// The store of the region's leader, or 0 if it is unknown.
    pub leader_store: u64,
}

impl Client {
    /// Returns a client for a space, with its own region cache.
    pub fn space(&self, space: Space) -> SpaceClient {
        SpaceClient {
            client: self.clone(),
            space,
            router: Arc::new(self.router(space)),
        }
    }

    /// Returns the raw or transactional space of [`crate::Options::api`].
    pub fn own_space(&self, txn: bool) -> Space {
        Space {
            txn,
            ..self.keyspace.space()
        }
    }

    /// Returns the client's source of time, randomness and tasks.
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.admin.router.runtime
    }

    fn router(&self, space: Space) -> Router {
        let raw = space.keyspace.map_or(Keyspace::V1, Keyspace::v2);
        let keyspace = if space.txn { raw.transactional() } else { raw };
        let shared = &self.admin.router;
        let runtime = shared.runtime.clone();
        let pd = shared.pd.clone();
        let mut router = Router::new(runtime, pd, keyspace, shared.options.clone());
        router.source = MAINTENANCE;
        router
    }
}

impl SpaceClient {
    /// Returns a transactional client for the space's keyspace.
    pub fn transactions(&self) -> TransactionClient {
        let router = self.client.router(Space {
            txn: true,
            ..self.space
        });
        TransactionClient::new(router, self.client.tso.clone())
    }

    /// Returns the options of a watch of the space.
    pub fn watch(&self, range: KeyRange) -> WatchBuilder {
        WatchBuilder::new(self.router.clone(), self.client.tso.clone(), range)
    }

    /// Converts a range to routing keys.
    pub fn routing_range(&self, range: &KeyRange) -> KeyRange {
        self.router.keyspace.routing_range(range)
    }

    /// Divides a range at the region boundaries that PD knows now.
    pub async fn regions(&self, range: &KeyRange) -> Result<Vec<RegionPart>> {
        let mut parts = Vec::new();
        let mut rest = range.clone();
        loop {
            let start = self.routing_range(&rest).start;
            let known = parts.len();
            for found in self.client.admin.regions(start, REGIONS_PAGE).await? {
                let boundary = found.region.unwrap_or_default().end_key;
                let end = self
                    .user_boundary(&boundary)
                    .filter(|end| rest.contains(end));
                if end.as_ref() == Some(&rest.start) {
                    // The region lies between two keys of this space.
                    continue;
                }
                parts.push(RegionPart {
                    range: KeyRange::new(rest.start, end.clone().unwrap_or(rest.end.clone())),
                    leader_store: found.leader.map_or(0, |leader| leader.store_id),
                });
                match end {
                    Some(end) => rest.start = end,
                    None => return Ok(parts),
                }
            }
            if parts.len() == known {
                // The parts only distribute the work, and requests find the regions themselves.
                parts.push(RegionPart {
                    range: rest,
                    leader_store: 0,
                });
                return Ok(parts);
            }
        }
    }

    /// Returns the first user key at or after a region's end, or `None` if the space ends before it.
    fn user_boundary(&self, boundary: &Bytes) -> Option<Bytes> {
        let keyspace = &self.router.keyspace;
        let boundary = match keyspace {
            Keyspace::V1 => boundary.clone(),
            _ => codec::ceil(boundary),
        };
        let wire_key = (!boundary.is_empty()).then(|| keyspace.decode_boundary(&boundary))?;
        keyspace.user_key(wire_key)
    }
}

fn no_error(call: &'static str, reason: String) -> Result<()> {
    if reason.is_empty() {
        Ok(())
    } else {
        Err(Error::Refused { call, reason })
    }
}
