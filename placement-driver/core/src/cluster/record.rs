//! The on-disk format of PD's replicated state.
//!
//! | column family | key | value |
//! |---|---|---|
//! | `meta` | `cluster` | `placementpb.ClusterRecord`: id, bounds, safe point, applied index |
//! | `meta` | `rule/` and the rule's name | `placementpb.RuleRecord` |
//! | `meta` | `job/` and the job's id, 8 bytes big-endian | `placementpb.JobRecord` |
//! | `meta` | `schedule/` and the schedule's name | `placementpb.ScheduleRecord` |
//! | `meta` | `access` | `placementpb.AccessRecord`: the access policy and its last changes |
//! | `meta` | `tuning` | `placementpb.TuningRecord`: adjustments of scheduling |
//! | `meta` | `arrived` | `placementpb.ArrivedRecord`: marks a snapshot whose log reset may be pending |
//! | `store` | store id, 8 bytes big-endian | `placementpb.StoreRecord` |
//! | `region` | region id, 8 bytes big-endian | `placementpb.RegionRecord` |
//! | `leader` | region id, 8 bytes big-endian | `placementpb.LeaderRecord` |
//! | `keyspace` | keyspace id, 4 bytes big-endian | `placementpb.KeyspaceRecord` |
//!
//! A member loads all records at startup, and writes each change atomically with the applied index.
//! Field 1 of every value is [`FORMAT`]. A record that is corrupt or has another format prevents
//! startup, with an error that names its column family and key.

use bytes::Bytes;
use prost::Message;
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Engine};
use yadkv_proto::placementpb::{
    AccessRecord, ArrivedRecord, ClusterRecord, Entry, JobRecord, KeyspaceRecord, LeaderRecord,
    RegionRecord, RuleRecord, ScheduleRecord, StoreRecord, TuningRecord,
};

/// The column families of the state engine, in order.
pub const FAMILIES: &[&str] = &["meta", "store", "region", "leader", "keyspace"];
/// The cluster record.
pub(crate) const META: ColumnFamily = ColumnFamily(0);
/// Stores by id.
pub(crate) const STORE: ColumnFamily = ColumnFamily(1);
/// Region descriptors by id.
pub(crate) const REGION: ColumnFamily = ColumnFamily(2);
/// Last known leaders by region id.
pub(crate) const LEADER: ColumnFamily = ColumnFamily(3);
/// Keyspaces by id.
pub(crate) const KEYSPACE: ColumnFamily = ColumnFamily(4);

pub(crate) const ALL: [ColumnFamily; 5] = [META, STORE, REGION, LEADER, KEYSPACE];

pub(crate) const CLUSTER_KEY: &[u8] = b"cluster";
pub(crate) const ACCESS_KEY: &[u8] = b"access";
pub(crate) const TUNING_KEY: &[u8] = b"tuning";
const RULE_PREFIX: &str = "rule/";
const JOB_PREFIX: &[u8] = b"job/";
const SCHEDULE_PREFIX: &str = "schedule/";
/// The key of the marker that exists while a snapshot is being installed.
pub(crate) const SNAPSHOT_MARKER_KEY: &[u8] = b"arrived";
/// Marks a directory that is known to be an old copy. It is not replicated, and its value is `member` or `all members`.
pub(crate) const ROLLBACK_KEY: &[u8] = b"rolled-back";
/// The format version of all records and log entries.
pub const FORMAT: u32 = 1;

/// A failure to load the state, which needs an operator's attention. Keys are in hexadecimal.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read the placement driver's state: {0}")]
    Engine(#[from] yadkv_engine::Error),
    #[error("corrupt record {key} in column family {family}: {reason}")]
    Corrupt {
        family: &'static str,
        key: String,
        reason: String,
    },
    #[error(
        "record {key} in column family {family} has format {format}: start the release that \
         wrote it"
    )]
    TooNew {
        family: &'static str,
        key: String,
        format: u32,
    },
}

impl LoadError {
    pub(crate) fn corrupt(family: ColumnFamily, key: &[u8], reason: impl ToString) -> Self {
        Self::Corrupt {
            family: FAMILIES[usize::from(family.0)],
            key: hex(key),
            reason: reason.to_string(),
        }
    }
}

/// A message whose first field is its format version.
pub(crate) trait Versioned: Message + Default {
    fn format(&self) -> u32;
}

macro_rules! versioned {
    ($($name:ident),*) => {$(
        impl Versioned for $name {
            fn format(&self) -> u32 { self.format }
        }
    )*};
}
versioned!(
    AccessRecord,
    ArrivedRecord,
    ClusterRecord,
    StoreRecord,
    RegionRecord,
    LeaderRecord,
    KeyspaceRecord,
    RuleRecord,
    JobRecord,
    ScheduleRecord,
    TuningRecord,
    Entry
);

pub(crate) fn decode<R: Versioned>(
    family: ColumnFamily,
    key: &[u8],
    value: &[u8],
) -> Result<R, LoadError> {
    let record = R::decode(value).map_err(|error| LoadError::corrupt(family, key, error))?;
    match record.format() {
        FORMAT => Ok(record),
        0 => Err(LoadError::corrupt(family, key, "no format")),
        format => Err(LoadError::TooNew {
            family: FAMILIES[usize::from(family.0)],
            key: hex(key),
            format,
        }),
    }
}

pub(crate) fn encode(record: &impl Message) -> Bytes {
    record.encode_to_vec().into()
}

/// Returns the key of a store, region or leader record.
pub(crate) fn id_key(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

pub(crate) fn rule_key(name: &str) -> Bytes {
    format!("{RULE_PREFIX}{name}").into()
}

pub(crate) fn job_key(id: u64) -> Bytes {
    [JOB_PREFIX, &id.to_be_bytes()].concat().into()
}

pub(crate) fn schedule_key(name: &str) -> Bytes {
    format!("{SCHEDULE_PREFIX}{name}").into()
}

/// The replicated state as decoded records.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) cluster: Option<ClusterRecord>,
    pub(crate) access: AccessRecord,
    pub(crate) tuning: TuningRecord,
    pub(crate) stores: Vec<StoreRecord>,
    pub(crate) regions: Vec<RegionRecord>,
    pub(crate) leaders: Vec<LeaderRecord>,
    pub(crate) keyspaces: Vec<KeyspaceRecord>,
    pub(crate) rules: Vec<RuleRecord>,
    pub(crate) jobs: Vec<JobRecord>,
    pub(crate) schedules: Vec<ScheduleRecord>,
}

impl Records {
    pub(crate) fn load(engine: &dyn Engine) -> Result<Self, LoadError> {
        let mut records = Self::default();
        let view = engine.snapshot();
        for family in ALL {
            let mut added = Ok(true);
            let mut visit = |key: &[u8], value: &[u8]| {
                added = records.add(family, key, value);
                match added {
                    Ok(_) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            };
            view.scan(family, b"", b"", Direction::Forward, &mut visit)?;
            added?;
        }
        Ok(records)
    }

    /// Decodes and adds a record. Returns false if the key is not part of the replicated state.
    pub(crate) fn add(
        &mut self,
        family: ColumnFamily,
        key: &[u8],
        value: &[u8],
    ) -> Result<bool, LoadError> {
        match family {
            META if key == CLUSTER_KEY => self.cluster = Some(decode(family, key, value)?),
            META if key == ACCESS_KEY => self.access = decode(family, key, value)?,
            META if key == TUNING_KEY => self.tuning = decode(family, key, value)?,
            META if key.starts_with(RULE_PREFIX.as_bytes()) => {
                self.rules.push(decode(family, key, value)?);
            }
            META if key.starts_with(JOB_PREFIX) => self.jobs.push(decode(family, key, value)?),
            META if key.starts_with(SCHEDULE_PREFIX.as_bytes()) => {
                self.schedules.push(decode(family, key, value)?);
            }
            STORE => self.stores.push(decode(family, key, value)?),
            REGION => self.regions.push(decode(family, key, value)?),
            LEADER => self.leaders.push(decode(family, key, value)?),
            KEYSPACE => self.keyspaces.push(decode(family, key, value)?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_proto::metapb::{Peer, Region, RegionEpoch};

    /// These bytes must never change for format 1, so that existing data stays readable.
    #[test]
    fn region_record_bytes_are_golden() {
        let record = RegionRecord {
            format: FORMAT,
            region: Some(Region {
                id: 7,
                start_key: Bytes::from_static(b"a"),
                end_key: Bytes::from_static(b"b"),
                region_epoch: Some(RegionEpoch {
                    conf_ver: 1,
                    version: 2,
                }),
                peers: vec![Peer {
                    id: 8,
                    store_id: 9,
                    ..Peer::default()
                }],
                ..Region::default()
            }),
            kept_until_ms: 0,
        };
        assert_eq!(
            hex(&encode(&record)),
            "0801121408071201611a01622204080110022a0408081009"
        );
        assert_eq!(
            decode::<RegionRecord>(REGION, b"k", &encode(&record)).unwrap(),
            record
        );
    }

    #[test]
    fn unknown_formats_are_rejected() {
        let newer = encode(&StoreRecord {
            format: 2,
            ..StoreRecord::default()
        });
        let error = decode::<StoreRecord>(STORE, &id_key(1), &newer).unwrap_err();
        assert_eq!(
            error.to_string(),
            "record 0000000000000001 in column family store has format 2: start the release \
             that wrote it"
        );
        assert!(decode::<StoreRecord>(STORE, b"k", b"\xff\xff").is_err());
        assert!(decode::<StoreRecord>(STORE, b"k", b"").is_err());
    }
}
