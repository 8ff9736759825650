//! Reads a key range page by page, with absolute expiry times.

use super::{SpaceClient, no_error};
use crate::error::Result;
use crate::routing::Target;
use crate::routing::cache::Route;
use crate::routing::expect;
use crate::routing::retry::Effect;
use bytes::Bytes;
use futures::future::BoxFuture;
use yadkv_proto::backuppb::Row;
use yadkv_proto::checksum::RowChecksum;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::{ExportRequest, ExportResponse};

const CALL: &str = "export";

/// The options of an [`Export`]. See `ExportRequest` in the protocol.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExportOptions {
    /// The approximate size of a page.
    pub page_bytes: u32,
    /// Reads all pages of a region from one engine snapshot.
    pub exact_per_region: bool,
    /// The token of the fence to read through, or 0.
    pub token: u64,
    /// Leaves out the rows that expire at or before this time.
    pub cutoff_ms: u64,
    /// Returns checksums instead of rows.
    pub checksum_only: bool,
}

/// The rows of one response.
#[derive(Debug, Default)]
pub struct Page {
    /// The rows in key order.
    pub rows: Vec<Row>,
    /// The checksum, with [`ExportOptions::checksum_only`].
    pub checksum: RowChecksum,
    /// True if the store has lost its snapshot. The caller must discard the pages since the last one
    /// that ended a region, because the export continues from there.
    pub restarts_region: bool,
    /// If this is a region's last page, the key at which the region or the range ends.
    pub region_end: Option<Bytes>,
    /// The stamp of the snapshot's last command, with [`ExportOptions::exact_per_region`].
    pub stamp: Option<u64>,
}

/// An export in progress.
pub struct Export {
    space: SpaceClient,
    options: ExportOptions,
    /// The keys from the start of the current region, or `None` after the last page.
    rest: Option<KeyRange>,
    /// `None` at the start of a region.
    position: Option<NextPage>,
}

/// The place at which an export continues within a region.
struct NextPage {
    wire_key: Bytes,
    snapshot_id: u64,
}

impl SpaceClient {
    /// Starts an export.
    pub fn export(&self, range: KeyRange, options: ExportOptions) -> Export {
        Export {
            space: self.clone(),
            options,
            rest: (!range.is_empty()).then_some(range),
            position: None,
        }
    }
}

impl Export {
    /// Returns the next page, or `None` at the end of the range.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Page>>> {
        Box::pin(async move {
            let Some(rest) = self.rest.clone() else {
                return Ok(None);
            };
            let router = &self.space.router;
            let mut wire = router.keyspace.wire_range(&rest);
            if let Some(next) = &self.position {
                wire.start = next.wire_key.clone();
            }
            let target = Target::At(router.keyspace.routing_key(&wire.start));
            let mut budget = router.budget(CALL, Effect::Read).with_growing_timeout();
            let request = |context, _: &Route| {
                ExportRequest {
                    context: Some(context),
                    ..self.request(wire.clone())
                }
                .into()
            };
            let (route, response) = router.send(&mut budget, &target, request).await?;
            let response: ExportResponse = expect(&budget, response)?;
            no_error(CALL, response.error)?;
            let mut page = Page {
                rows: response.rows,
                checksum: RowChecksum {
                    rows: response.checksum_rows,
                    sum: response.checksum,
                },
                restarts_region: response.snapshot_lost,
                region_end: None,
                stamp: response.stamp,
            };
            for row in &mut page.rows {
                let key = router.keyspace.user_key(std::mem::take(&mut row.key));
                row.key =
                    key.ok_or_else(|| budget.refused("the store sent a key of another keyspace"))?;
            }
            self.position = response.next.map(|wire_key| NextPage {
                wire_key,
                snapshot_id: response.snapshot_id,
            });
            if self.position.is_none() && !page.restarts_region {
                let next = self.space.user_boundary(&route.region.end_key);
                let next = next.filter(|next| rest.contains(next));
                page.region_end = Some(next.clone().unwrap_or(rest.end.clone()));
                self.rest = next.map(|next| KeyRange::new(next, rest.end));
            }
            Ok(Some(page))
        })
    }

    fn request(&self, wire: KeyRange) -> ExportRequest {
        let options = self.options;
        let snapshot_id = match &self.position {
            Some(next) => next.snapshot_id,
            // Each attempt has its own id, so that no later page reads an earlier leader's snapshot.
            None if options.exact_per_region => self.space.router.runtime.random().max(1),
            None => 0,
        };
        ExportRequest {
            context: None,
            txn: self.space.space.txn,
            start_key: wire.start,
            end_key: wire.end,
            page_bytes: options.page_bytes,
            token: options.token,
            snapshot_id,
            resume: options.exact_per_region && self.position.is_some(),
            cutoff_ms: options.cutoff_ms,
            checksum_only: options.checksum_only,
        }
    }
}
