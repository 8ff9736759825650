//! `Export`: reads one page of a region's rows, with their absolute expiry times.
//!
//! A backup reads all pages of a region from one engine snapshot, so that its raw keys are exact at
//! that snapshot's last stamp. A restore reads through its own fence, to check that the range is empty and to verify what
//! it has written. Transactional data is read only that way, because this scan ignores locks.
//!
//! Unlike a client's scan, a page ends after a number of bytes and names the next key.

use crate::mvcc::format::{Version, split_ts};
use crate::mvcc::key_reader::{KeyReader, client_key, corrupt};
use crate::mvcc::keys;
use crate::planted::{self, Planted};
use crate::raw::keys::KeySpace;
use crate::region::export_snapshots::{ExportSnapshot, SnapshotId};
use crate::region::layout::{self, LoadError, RawValue, WRITE};
use crate::region::view::RegionView;
use crate::request::NO_CONTEXT;
use crate::request::read_result::{Invalid, Packer, ReadError};
use bytes::{Bytes, BytesMut};
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_access::Tenant;
use yadkv_engine::{ColumnFamily, Direction, Engine, Error, Snapshot};
use yadkv_proto::backuppb::Row;
use yadkv_proto::checksum::RowChecksum;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::{AppliedRecord, RegionRecord};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{ExportRequest, ExportResponse};

/// The largest page. A request for more gets this much, and a page may exceed it by one row.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The length of an API V2 key's prefix.
const PREFIX_BYTES: usize = 4;

/// Evaluates the request. The caller has confirmed leadership and checks the fence.
pub fn page(
    engine: &Arc<dyn Engine>,
    region: &RegionView,
    clock_ms: u64,
    request: &ExportRequest,
    tenant: Option<&Tenant>,
) -> Result<ExportResponse, ReadError> {
    let context = request.context.as_deref().unwrap_or(&NO_CONTEXT);
    let raw = KeySpace::of(context, "")?;
    if request.txn && request.token == 0 {
        let reason = "transactional keys can be exported only behind a fence: use KvScan";
        return Err(Invalid(reason.into()).into());
    }
    let id = SnapshotId {
        tenant: tenant.map(|tenant| tenant.name.clone()),
        number: request.snapshot_id,
    };
    let snapshot = if request.resume && !planted::is(Planted::ExportRereadsEngine) {
        region.export_snapshots().take(&id)
    } else {
        Some(ExportSnapshot {
            engine: engine.clone().owned_snapshot(),
            clock_ms,
        })
    };
    let lost = || ExportResponse {
        snapshot_lost: true,
        ..ExportResponse::default()
    };
    let Some(snapshot) = snapshot else {
        return Ok(lost());
    };
    let stamp = match id.number {
        0 => None,
        _ => match last_stamp(&*snapshot.engine, region)? {
            None => return Ok(lost()),
            stamp => stamp,
        },
    };
    let mut page = Page::new(request, keys::is_v1(Some(context)));
    if request.txn {
        page.read_versions(&*snapshot.engine, region.range())?
    } else {
        page.read_raw(&snapshot, raw, region.range())?
    }
    if id.number != 0 && page.next.is_some() {
        region.export_snapshots().keep(id, snapshot);
    }
    Ok(ExportResponse {
        rows: page.rows,
        next: page.next,
        snapshot_id: request.snapshot_id,
        checksum_rows: page.checksum.rows,
        checksum: page.checksum.sum,
        stamp: stamp.map(|stamp| stamp.0),
        ..ExportResponse::default()
    })
}

/// Returns the stamp of the region's last command in a snapshot. It is `None` if the snapshot has a split
/// that the view lacks, because the other regions then have stamps of their own.
fn last_stamp(snapshot: &dyn Snapshot, region: &RegionView) -> Result<Option<Ts>, Error> {
    let unreadable = |error| match error {
        LoadError::Engine(error) => error,
        LoadError::Record(error) => Error::Corrupt {
            place: format!("the records of region {}", region.id().0),
            reason: error.to_string(),
        },
    };
    let record: Option<RegionRecord> =
        layout::load_at(snapshot, &layout::region_key(region.id())).map_err(unreadable)?;
    let applied: Option<AppliedRecord> =
        layout::load_at(snapshot, &layout::applied_key(region.id())).map_err(unreadable)?;
    let has_range = record
        .and_then(|record| record.region)
        .is_some_and(|stored| KeyRange::of(&stored).covers(region.range()));
    Ok(applied
        .filter(|_| has_range)
        .map(|applied| applied.last_stamp)
        .map(Ts))
}

struct Page<'a> {
    request: &'a ExportRequest,
    is_v1: bool,
    /// The bytes that may still be read, including those of rows that are left out.
    budget: usize,
    packer: Packer,
    rows: Vec<Row>,
    checksum: RowChecksum,
    next: Option<Bytes>,
}

impl<'a> Page<'a> {
    fn new(request: &'a ExportRequest, is_v1: bool) -> Self {
        Self {
            request,
            is_v1,
            budget: (request.page_bytes as usize).clamp(1, PAGE_BYTES_MAX),
            packer: Packer::default(),
            rows: Vec::new(),
            checksum: RowChecksum::default(),
            next: None,
        }
    }

    fn read_raw(
        &mut self,
        snapshot: &ExportSnapshot,
        keys: KeySpace,
        region: &KeyRange,
    ) -> Result<(), Error> {
        let range = keys.stored_range(&self.request.start_key, &self.request.end_key);
        let cutoff_ms = snapshot.clock_ms.max(self.request.cutoff_ms);
        let mut scratch = BytesMut::new();
        let range = range.intersect(region);
        scan(&*snapshot.engine, keys.family(), &range, |stored, value| {
            let (value, expires_ms) =
                RawValue::parse(value).map_err(|error| corrupt(stored, &error))?;
            let key = keys.client_key(stored, &mut scratch);
            let key = key.ok_or_else(|| Error::Corrupt {
                place: format!("raw key {stored:02x?}"),
                reason: "no memcomparable encoding".into(),
            })?;
            let is_live = layout::is_live(expires_ms, cutoff_ms);
            Ok(self.add(key, value, is_live, expires_ms.unwrap_or(0)))
        })
    }

    fn read_versions(&mut self, snapshot: &dyn Snapshot, region: &KeyRange) -> Result<(), Error> {
        // The fence's token is a time on PD's clock, by which versions expire.
        let cutoff_ms = self
            .request
            .cutoff_ms
            .max(Ts(self.request.token).physical_ms());
        let range = keys::stored_range(&self.request.start_key, &self.request.end_key);
        for part in keys::accessible_ranges(!self.is_v1, &range.intersect(region)) {
            if self.next.is_some() {
                break;
            }
            scan(snapshot, WRITE, &part, |stored, version| {
                if split_ts(stored).1.is_some() {
                    return Ok(ControlFlow::Continue(()));
                }
                let version = Version::decode(Bytes::copy_from_slice(version))
                    .map_err(|error| corrupt(stored, &error))?;
                let expires_ms = version.expires_ms;
                let value = KeyReader::new(snapshot, stored).value(version)?;
                let is_live = value.is_some() && layout::is_live(expires_ms, cutoff_ms);
                let value = value.as_deref().unwrap_or_default();
                Ok(self.add(
                    &client_key(stored)?,
                    value,
                    is_live,
                    expires_ms.unwrap_or(0),
                ))
            })?;
        }
        Ok(())
    }

    /// Adds a row unless it is expired or deleted, or ends a full page before it.
    fn add(&mut self, key: &[u8], value: &[u8], is_live: bool, expires_ms: u64) -> ControlFlow<()> {
        if self.budget == 0 {
            self.next = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        let bytes = size_of::<Row>() + key.len() + value.len();
        self.budget = self.budget.saturating_sub(bytes);
        if is_live && self.request.checksum_only {
            let prefix = if self.is_v1 { 0 } else { PREFIX_BYTES };
            let user_key = key.get(prefix..).unwrap_or_default();
            self.checksum.add(user_key, value, expires_ms);
        } else if is_live {
            let (key, value) = self.packer.pack(key, value, u32::MAX);
            self.rows.push(Row {
                key,
                value: Some(value),
                expires_ms,
            });
        }
        ControlFlow::Continue(())
    }
}

/// Scans a range with a visitor that can fail.
fn scan(
    snapshot: &dyn Snapshot,
    family: ColumnFamily,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Error>,
) -> Result<(), Error> {
    if range.is_empty() {
        return Ok(());
    }
    let mut result = Ok(());
    let visit = &mut |key: &[u8], value: &[u8]| {
        visit(key, value).unwrap_or_else(|error| {
            result = Err(error);
            ControlFlow::Break(())
        })
    };
    snapshot.scan(family, &range.start, &range.end, Direction::Forward, visit)?;
    result
}
