//! About what lies in a range of keys, by what RocksDB knows of its tables without reading their data.
//!
//! *Place*: [`crate::Engine::extent`].
//!
//! *Life of an answer*: RocksDB finds both ends of the range in the tables' indexes and says how many bytes of files lie
//! between them → what a byte of the family's files holds on average, in pairs and in bytes of keys and values, makes an
//! [`Extent`] of it.
//!
//! *Limits*: memtables are left out. What compresses better than the rest of its family seems smaller than it is. What was
//! overwritten or deleted counts until its tables are merged. Blocks count whole or not at all: a range that is smaller may
//! seem empty.
//!
//! *Next stop*: [`super::Rocks`].

use super::{AFTER_EVERY_KEY, Rocks};
use crate::{Error, Extent, Family, Result};
use parking_lot::Mutex;
use rocksdb::{Range, properties};

/// What RocksDB adds to each key: a sequence number and what was done.
const KEY_TRAILER_BYTES: u64 = 8;

/// What the tables of each family hold. To find out means to look at every table, and regions are asked for by the
/// thousand: it is kept as long as the tables are the same, by the number that RocksDB counts their changes with.
pub(super) struct Contents(Vec<Mutex<Option<(u64, Tables)>>>);

impl Contents {
    pub(super) fn new(families: usize) -> Self {
        Self((0..families).map(|_| Mutex::default()).collect())
    }
}

/// All tables of a family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tables {
    /// Bytes of files.
    file_bytes: u64,
    holds: Extent,
}

impl Tables {
    /// Reads what RocksDB says of their contents: `name=number`, separated by `; `. What it says there of their size leaves
    /// out a kilobyte or two of each.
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
            holds: Extent {
                bytes: keys + number("raw value size")?,
                keys: entries.saturating_sub(number("# deletions")?),
            },
        })
    }

    /// What so many bytes of the files hold.
    fn part(&self, file_bytes: u64) -> Extent {
        let part = |all: u64| {
            let part = u128::from(all) * u128::from(file_bytes);
            let part = part.checked_div(u128::from(self.file_bytes));
            u64::try_from(part.unwrap_or(0)).unwrap_or(u64::MAX)
        };
        Extent {
            bytes: part(self.holds.bytes),
            keys: part(self.holds.keys),
        }
    }
}

impl Rocks {
    pub(super) fn extent_in_tables(
        &self,
        family: Family,
        start: &[u8],
        end: &[u8],
    ) -> Result<Extent> {
        let end = match end {
            [] => &AFTER_EVERY_KEY[..],
            end => end,
        };
        if start >= end {
            return Ok(Extent::default());
        }
        let handle = self.family(family);
        let sizes = self
            .db
            .get_approximate_sizes_cf(handle, &[Range::new(start, end)]);
        match sizes.first() {
            None | Some(0) => Ok(Extent::default()),
            Some(bytes) => Ok(self.tables(family)?.part(*bytes)),
        }
    }

    fn tables(&self, family: Family) -> Result<Tables> {
        let handle = self.family(family);
        let number = |name| {
            let value = self.db.property_int_value_cf(handle, name);
            value.map_err(|error| self.read_error(&error))
        };
        let version = number(properties::CURRENT_SUPER_VERSION_NUMBER)?;
        let mut known = self.contents.0[usize::from(family.0)].lock();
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
            .and_then(|text| Tables::parse(text, file_bytes));
        let tables =
            tables.ok_or_else(|| Error::Read(format!("RocksDB says of its tables: {text:?}")))?;
        *known = version.map(|version| (version, tables));
        Ok(tables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_the_files_holds_that_part_of_the_pairs() {
        let text = "# data blocks=2; # entries=110; # deletions=10; raw key size=1980; raw average key size=18.0; \
                    raw value size=8900; data block size=4000; filter policy name=none";
        let tables = Tables::parse(text, 5000).expect("it is all there");
        let (bytes, keys) = (10_000, 100);
        assert_eq!(tables.part(5000), Extent { bytes, keys });
        let half = Extent {
            bytes: bytes / 2,
            keys: keys / 2,
        };
        assert_eq!(tables.part(2500), half);
        assert_eq!(Tables::default().part(1), Extent::default());
        assert_eq!(Tables::parse("# entries=110", 1), None);
    }
}
