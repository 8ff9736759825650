//! The work and the memory that one transaction may take.

use crate::error::{Error, Result};
use crate::index::Index;
use crate::limits::{RESPONSE_BYTES_MAX, TXN_VISITS_MAX};

pub(super) struct Allowance {
    visits: usize,
    bytes: usize,
}

impl Allowance {
    pub(super) fn new(index: &Index) -> Self {
        Self {
            visits: TXN_VISITS_MAX.max(2 * index.keys().len()),
            bytes: RESPONSE_BYTES_MAX,
        }
    }

    pub(super) fn visit(&mut self, keys: usize) -> Result<()> {
        self.visits = self.visits.checked_sub(keys).ok_or(Error::TooManyVisits)?;
        Ok(())
    }

    pub(super) fn hold(&mut self, bytes: usize) -> Result<()> {
        let left = self.bytes.checked_sub(bytes);
        self.bytes = left.ok_or(Error::ResponseTooLarge)?;
        Ok(())
    }
}
