//! Ownership of the V1 key space, which serves either raw or transactional clients, never both.
//!
//! Raw keys are stored as they are and transactional keys are encoded. The two kinds of client
//! decode region boundaries differently, so no split key suits both.
//!
//! The first write of a V1 key asks PD, which assigns the key space permanently. The other stores learn the owner
//! with their next copy of PD's metadata. Each store persists it, so that it can serve after a restart without PD. See
//! `proto/README.md` for the key encodings.

use crate::region::layout::{self, FORMAT, LoadError, META};
use crate::request::responder::Kind;
use bytes::Bytes;
use prost::Message;
use std::sync::atomic::{AtomicI32, Ordering};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::recoverypb::Metadata;
use yadkv_proto::storagepb::{V1Owner, V1Record};
use yadkv_proto::yadkvpb::DataKind;

/// The owner as known to this store.
#[derive(Debug)]
pub struct V1Ownership(AtomicI32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Granted,
    /// The other kind of client owns the key space.
    Denied(&'static str),
    /// The owner is unknown, and the request would write as this owner.
    Unknown(V1Owner),
}

/// Returns the owner without PD: from a copy of its metadata, the store's record, or the keys. A store
/// that has only been a follower has the keys but no record.
pub fn infer(kv: &dyn Engine, copy: Option<&Metadata>) -> V1Owner {
    let copied = copy.and_then(|copy| Some(copy.cluster.as_ref()?.v1_owner()));
    let record = layout::load::<V1Record>(kv, layout::V1_KEY).ok().flatten();
    // Unreadable keys exist too.
    let has_keys = |family, start: &[u8], end: &[u8]| {
        kv.snapshot().has_keys(family, start, end).unwrap_or(true)
    };
    let v2 = codec::keyspaces(b'x');
    let has_txn_keys = |family| has_keys(family, b"", &v2.start) || has_keys(family, &v2.end, b"");
    match record.map(|record| record.owner()).or(copied) {
        Some(owner) if owner != V1Owner::Nobody => owner,
        _ if has_keys(layout::RAW, b"", b"") => V1Owner::Raw,
        _ if has_txn_keys(layout::WRITE) || has_txn_keys(layout::LOCK) => V1Owner::Transactions,
        _ => V1Owner::Nobody,
    }
}

impl V1Ownership {
    /// Pass [`V1Owner::Nobody`] if the owner is unknown.
    pub fn new(owner: V1Owner) -> Self {
        Self(AtomicI32::new(owner as i32))
    }

    /// Loads the persisted owner.
    pub fn load(kv: &dyn Engine) -> Result<Self, LoadError> {
        let record: Option<V1Record> = layout::load(kv, layout::V1_KEY)?;
        if let Some(record) = record {
            return Ok(Self::new(record.owner()));
        }
        // The directory may predate the owner record. Existing raw keys then imply the owner.
        Ok(Self::new(
            if kv.snapshot().has_keys(layout::RAW, b"", b"")? {
                V1Owner::Raw
            } else {
                V1Owner::Nobody
            },
        ))
    }

    pub fn is_known(&self) -> bool {
        self.0.load(Ordering::Relaxed) != V1Owner::Nobody as i32
    }

    /// Persists the owner and then publishes it.
    pub fn persist(&self, kv: &dyn Engine, owner: V1Owner) -> Result<(), yadkv_engine::Error> {
        let record = V1Record {
            format: FORMAT,
            owner: owner as i32,
        };
        let mut batch = WriteBatch::new();
        let key = Bytes::from_static(layout::V1_KEY);
        batch.put(META, key, record.encode_to_vec());
        kv.write(batch, Durability::Synced)?;
        self.0.store(owner as i32, Ordering::Relaxed);
        Ok(())
    }

    /// Checks a request against the owner.
    pub fn access(&self, kind: Kind, request: &StoreRequest, context: &Context) -> Access {
        claim(kind, request, context).map_or(Access::Granted, |(wanted, writes)| {
            self.access_as(wanted, writes)
        })
    }

    /// Returns the reason why the cluster can have no data of this kind, if any.
    pub fn denies_reading(&self, kind: DataKind) -> Option<&'static str> {
        let wanted = match kind {
            DataKind::RawV1Data => V1Owner::Raw,
            DataKind::TxnV1Data => V1Owner::Transactions,
            DataKind::RawV2Data | DataKind::TxnV2Data => return None,
        };
        match self.access_as(wanted, false) {
            Access::Denied(reason) => Some(reason),
            _ => None,
        }
    }

    fn access_as(&self, wanted: V1Owner, writes: bool) -> Access {
        let owner = V1Owner::try_from(self.0.load(Ordering::Relaxed));
        match owner.unwrap_or(V1Owner::Nobody) {
            V1Owner::Nobody if writes => Access::Unknown(wanted),
            V1Owner::Nobody => Access::Granted,
            owner if owner == wanted => Access::Granted,
            V1Owner::Raw => Access::Denied(
                "the V1 key space belongs to raw calls: use API V2 for transactions, or another cluster",
            ),
            V1Owner::Transactions => Access::Denied(
                "the V1 key space belongs to transactions: use API V2 for raw calls, or another cluster",
            ),
        }
    }
}

/// Returns the owner that a request implies and whether it writes, or `None` if any owner is
/// acceptable.
fn claim(kind: Kind, request: &StoreRequest, context: &Context) -> Option<(V1Owner, bool)> {
    if !matches!(context.api_version(), ApiVersion::V1 | ApiVersion::V1ttl) {
        return None;
    }
    match (kind, request) {
        // Memcomparable split keys suit both kinds of client.
        (_, StoreRequest::SplitRegion(split)) => {
            let is_raw = |key: &Bytes| !codec::is_encoded(key);
            let has_raw_key = split.is_raw_kv && split.split_keys.iter().any(is_raw);
            has_raw_key.then_some((V1Owner::Raw, true))
        }
        (_, StoreRequest::Ingest(ingest)) if ingest.txn => Some((V1Owner::Transactions, true)),
        (_, StoreRequest::Export(export)) if export.txn => Some((V1Owner::Transactions, false)),
        (Kind::CheckRegion | Kind::Sweep | Kind::Fence, _) => None,
        // Lock cleanup and debug reads cover all key spaces.
        (
            Kind::KvScanLock | Kind::KvResolveLock | Kind::MvccGetByKey | Kind::MvccGetByStartTs,
            _,
        ) => None,
        (Kind::KvGet | Kind::KvBatchGet | Kind::KvScan, _) => Some((V1Owner::Transactions, false)),
        (kind, _) if kind.is_txn_command() => Some((V1Owner::Transactions, true)),
        (kind, _) => Some((V1Owner::Raw, kind.is_write())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::describe;
    use yadkv_engine::memory::Memory;
    use yadkv_proto::kvrpcpb::{GetRequest, PrewriteRequest, RawGetRequest, RawPutRequest};

    fn access(v1: &V1Ownership, version: ApiVersion, request: impl Into<StoreRequest>) -> Access {
        let request = request.into();
        let (kind, _) = describe(&request).expect("it goes to a region");
        let mut context = Context::default();
        context.set_api_version(version);
        v1.access(kind, &request, &context)
    }

    #[test]
    fn raw_keys_of_an_older_release_imply_the_owner() {
        let kv = Memory::new(layout::FAMILIES.len());
        let mut batch = WriteBatch::new();
        batch.put(layout::RAW, Bytes::from("k"), Bytes::from("v"));
        let engine: &dyn Engine = &kv;
        let written = engine.write(batch, Durability::Synced);
        written.expect("it writes");
        let v1 = V1Ownership::load(&kv).expect("it reads");
        assert_eq!(
            access(&v1, ApiVersion::V1, RawPutRequest::default()),
            Access::Granted
        );
    }

    #[test]
    fn the_first_write_decides() {
        let kv = Memory::new(layout::FAMILIES.len());
        let v1 = V1Ownership::load(&kv).expect("it reads");
        let put = RawPutRequest::default;
        let prewrite = PrewriteRequest::default;
        let wants = |owner| Access::Unknown(owner);
        assert_eq!(access(&v1, ApiVersion::V1, put()), wants(V1Owner::Raw));
        assert_eq!(access(&v1, ApiVersion::V2, put()), Access::Granted);
        assert_eq!(
            access(&v1, ApiVersion::V1, prewrite()),
            wants(V1Owner::Transactions)
        );
        assert_eq!(
            access(&v1, ApiVersion::V1, GetRequest::default()),
            Access::Granted
        );

        v1.persist(&kv, V1Owner::Transactions).expect("it writes");
        let v1 = V1Ownership::load(&kv).expect("it reads");
        assert_eq!(access(&v1, ApiVersion::V1, prewrite()), Access::Granted);
        for denied in [
            access(&v1, ApiVersion::V1ttl, put()),
            access(&v1, ApiVersion::V1, RawGetRequest::default()),
        ] {
            assert!(matches!(denied, Access::Denied(_)), "{denied:?}");
        }
    }
}
