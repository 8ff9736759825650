//! The output and the work limit of one step of a scan.

use crate::feed::queue::Encoded;
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Result, Snapshot};
use yadkv_proto::feedpb::Item;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The bounds of one step.
#[derive(Clone, Copy)]
pub(in crate::feed) struct StepLimits {
    /// The size of the items to send.
    pub(in crate::feed) page_bytes: usize,
    /// The size of the rows that yield no item. They count too, so that scans take turns.
    pub(in crate::feed) work_bytes: usize,
    /// The memory for the index of a catch-up.
    pub(in crate::feed) index_bytes: usize,
    /// The client discards later changes.
    pub(in crate::feed) until: Ts,
    /// False while a catch-up should wait for more spans before it sends changes.
    pub(in crate::feed) may_send: bool,
}

pub(in crate::feed) struct PageItem {
    pub(in crate::feed) span: u64,
    pub(in crate::feed) item: Encoded,
}

pub(super) struct Page {
    pub(super) limits: StepLimits,
    pub(super) items: Vec<PageItem>,
    /// The size of the items.
    pub(super) bytes: usize,
    work_bytes: usize,
}

impl Page {
    pub(super) fn new(limits: StepLimits) -> Self {
        Self {
            limits,
            items: Vec::new(),
            bytes: 0,
            work_bytes: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.limits.page_bytes || self.work_bytes >= self.limits.work_bytes
    }

    pub(super) fn push(&mut self, span: u64, item: &Item) {
        let item = Encoded::new(item);
        self.bytes += item.bytes();
        self.items.push(PageItem { span, item });
    }

    /// Counts work that yields no item.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.work_bytes += bytes;
    }

    /// Visits rows until the page is full, and removes them from `rest`. Returns whether that was all.
    pub(super) fn scan(
        &mut self,
        snapshot: &dyn Snapshot,
        family: ColumnFamily,
        rest: &mut KeyRange,
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<()>,
    ) -> Result<bool> {
        let mut next = Ok(None);
        let mut on_row = |key: &[u8], value: &[u8]| {
            if self.is_full() {
                // This row has not been visited, and the start of a range is inclusive, so the next step begins
                // with it.
                next = Ok(Some(key.to_vec()));
                return ControlFlow::Break(());
            }
            self.spend(key.len() + value.len());
            if let Err(error) = visit(self, key, value) {
                next = Err(error);
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        snapshot.scan(
            family,
            &rest.start,
            &rest.end,
            Direction::Forward,
            &mut on_row,
        )?;
        let Some(next) = next? else {
            return Ok(true);
        };
        rest.start = next.into();
        Ok(false)
    }
}
