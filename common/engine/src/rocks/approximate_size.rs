//! Estimates the size of a key range from SST file metadata.
//!
//! RocksDB uses the index blocks to compute the file bytes between the ends of the range. This
//! module converts them to a key count and an uncompressed size, using the averages of the column
//! family.
//!
//! The estimate ignores memtables, and includes overwritten and deleted data until it is compacted.
//! It is too low for data that compresses better than average. A range smaller than a block may
//! appear empty. Blob files are apportioned like the SST files that refer to them.

use super::{AFTER_EVERY_KEY, BLOB_BYTES, BLOB_GARBAGE_BYTES, Rocks};
use crate::{ApproximateSize, ColumnFamily, Error, Result};
use parking_lot::Mutex;
use rocksdb::{Range, properties};

/// The size of the sequence number and value type that RocksDB appends to each key.
const KEY_TRAILER_BYTES: u64 = 8;

/// The cached totals of each column family, valid for one super version. Computing them visits
/// every SST file, and callers estimate thousands of regions.
pub(super) struct SstTotalsCache(Vec<Mutex<Option<(u64, SstTotals)>>>);

impl SstTotalsCache {
    pub(super) fn new(families: usize) -> Self {
        Self((0..families).map(|_| Mutex::default()).collect())
    }
}

/// The totals over all SST files of a column family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SstTotals {
    file_bytes: u64,
    logical: ApproximateSize,
}

impl SstTotals {
    /// Parses the aggregated table properties, which are `name=number` pairs separated by `; `. The
    /// file size is passed separately, because the properties omit a kilobyte or two per file.
    fn parse(text: &str, file_bytes: u64) -> Option<Self> {
        let number = |wanted: &str| -> Option<u64> {
            let mut pairs = text.split(';').filter_map(|pair| pair.split_once('='));
            let (_, value) = pairs.find(|(name, _)| name.trim() == wanted)?;
            value.trim().parse().ok()
        };
        let entries = number("# entries")?;
        let keys = number("raw key size")?.saturating_sub(entries * KEY_TRAILER_BYTES);
        Some(Self {
            file_bytes,
            logical: ApproximateSize {
                bytes: keys + number("raw value size")?,
                keys: entries.saturating_sub(number("# deletions")?),
            },
        })
    }

    /// Scales the totals to `file_bytes` of SST data.
    fn scale(&self, file_bytes: u64) -> ApproximateSize {
        let part = |all: u64| {
            let part = u128::from(all) * u128::from(file_bytes);
            let part = part.checked_div(u128::from(self.file_bytes));
            u64::try_from(part.unwrap_or(0)).unwrap_or(u64::MAX)
        };
        ApproximateSize {
            bytes: part(self.logical.bytes),
            keys: part(self.logical.keys),
        }
    }
}

impl Rocks {
    pub(super) fn approximate_sst_size(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
    ) -> Result<ApproximateSize> {
        let end = match end {
            [] => &AFTER_EVERY_KEY[..],
            end => end,
        };
        if start >= end {
            return Ok(ApproximateSize::default());
        }
        let handle = self.family(family);
        let sizes = self
            .db
            .get_approximate_sizes_cf(handle, &[Range::new(start, end)]);
        match sizes.first() {
            None | Some(0) => Ok(ApproximateSize::default()),
            Some(bytes) => Ok(self.sst_totals(family)?.scale(*bytes)),
        }
    }

    fn sst_totals(&self, family: ColumnFamily) -> Result<SstTotals> {
        let handle = self.family(family);
        let number = |name| {
            let value = self.db.property_int_value_cf(handle, name);
            value.map_err(|error| self.read_error(&error))
        };
        let version = number(properties::CURRENT_SUPER_VERSION_NUMBER)?;
        let mut known = self.sst_totals_cache.0[usize::from(family.0)].lock();
        match *known {
            Some((at, tables)) if Some(at) == version => return Ok(tables),
            _ => {}
        }
        let name = properties::AGGREGATED_TABLE_PROPERTIES;
        let text = self.db.property_value_cf(handle, name);
        let text = text.map_err(|error| self.read_error(&error))?;
        let file_bytes = number(properties::LIVE_SST_FILES_SIZE)?.unwrap_or(0);
        let tables = text
            .as_deref()
            .and_then(|text| SstTotals::parse(text, file_bytes));
        let mut tables = tables.ok_or_else(|| {
            Error::Read(format!("cannot parse RocksDB's table properties: {text:?}"))
        })?;
        let blobs = |name| self.property_of(&self.families[usize::from(family.0)], name);
        tables.logical.bytes += blobs(BLOB_BYTES).saturating_sub(blobs(BLOB_GARBAGE_BYTES));
        *known = version.map(|version| (version, tables));
        Ok(tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_proportional_to_file_bytes() {
        let text = "# data blocks=2; # entries=110; # deletions=10; raw key size=1980; raw average \
             key size=18.0; raw value size=8900; data block size=4000; filter policy name=none";
        let tables = SstTotals::parse(text, 5000).expect("all properties are present");
        let (bytes, keys) = (10_000, 100);
        assert_eq!(tables.scale(5000), ApproximateSize { bytes, keys });
        let half = ApproximateSize {
            bytes: bytes / 2,
            keys: keys / 2,
        };
        assert_eq!(tables.scale(2500), half);
        assert_eq!(SstTotals::default().scale(1), ApproximateSize::default());
        assert_eq!(SstTotals::parse("# entries=110", 1), None);
    }
}
