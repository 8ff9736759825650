//! The output and the work limit of one step of a scan.

use crate::feed::items;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Family, Result, Snapshot};
use yadkv_proto::feedpb::Item;
use yadkv_proto::key::KeyRange;

/// A reader of one kind of data, which remembers its position.
pub(super) trait Source: Send {
    /// Fills a page, and returns whether it was the last.
    fn read(&mut self, snapshot: &dyn Snapshot, page: &mut Page) -> Result<bool>;
}

pub(super) struct Page {
    pub(super) items: Vec<Item>,
    /// The client discards later changes.
    pub(super) until: u64,
    /// The bytes left. Rows that yield no item count too, so that scans take turns.
    budget: usize,
}

impl Page {
    pub(super) fn new(budget: usize, until: u64) -> Self {
        Self {
            items: Vec::new(),
            until,
            budget,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.budget == 0
    }

    pub(super) fn push(&mut self, item: Item) {
        self.budget = self.budget.saturating_sub(items::bytes(&item));
        self.items.push(item);
    }

    /// Converts rows until the page is full, and removes them from `rest`. Returns whether that was all.
    pub(super) fn scan(
        &mut self,
        snapshot: &dyn Snapshot,
        family: Family,
        rest: &mut KeyRange,
        mut convert: impl FnMut(&[u8], &[u8]) -> Result<Option<Item>>,
    ) -> Result<bool> {
        let mut next = Ok(None);
        snapshot.scan(
            family,
            &rest.start,
            &rest.end,
            Direction::Forward,
            &mut |key, value| {
                if self.is_full() {
                    next = Ok(Some(key.to_vec()));
                    return ControlFlow::Break(());
                }
                match convert(key, value) {
                    Ok(Some(item)) => self.push(item),
                    Ok(None) => self.budget = self.budget.saturating_sub(key.len() + value.len()),
                    Err(error) => {
                        next = Err(error);
                        return ControlFlow::Break(());
                    }
                }
                ControlFlow::Continue(())
            },
        )?;
        Ok(next?.map(|next| rest.start = next.into()).is_none())
    }
}
