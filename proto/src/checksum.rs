//! The checksum with which a restore compares the rows that it sent with those that a store holds.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A checksum of a set of rows. It does not depend on their order or on region boundaries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowChecksum {
    /// The number of rows.
    pub rows: u64,
    /// The wrapping sum of the rows' hashes.
    pub sum: u64,
}

impl RowChecksum {
    /// Adds a row. The key has no keyspace prefix, and an expiry of 0 means never.
    pub fn add(&mut self, key: &[u8], value: &[u8], expires_ms: u64) {
        let sum = xxh3_64_with_seed(value, xxh3_64_with_seed(key, expires_ms));
        self.merge(Self { rows: 1, sum });
    }

    /// Adds the rows of another checksum.
    pub fn merge(&mut self, other: Self) {
        self.rows = self.rows.wrapping_add(other.rows);
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(rows: &[(&str, &str, u64)]) -> RowChecksum {
        let mut checksum = RowChecksum::default();
        for (key, value, expires_ms) in rows {
            checksum.add(key.as_bytes(), value.as_bytes(), *expires_ms);
        }
        checksum
    }

    #[test]
    fn every_part_of_a_row_counts_but_the_order_does_not() {
        let both = of(&[("a", "bc", 0), ("d", "", 7)]);
        assert_eq!(both, of(&[("d", "", 7), ("a", "bc", 0)]));
        for other in [("ab", "c", 0), ("a", "bd", 0), ("a", "bc", 1)] {
            assert_ne!(both, of(&[other, ("d", "", 7)]), "{other:?}");
        }
    }
}
