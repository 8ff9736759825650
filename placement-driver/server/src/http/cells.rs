//! Groups adjacent regions into equally large cells, so that the cost of a heat map does not depend
//! on the size of the cluster.

use super::key_text::KeyText;
use bytes::Bytes;
use serde_json::{Value, json};
use yadkv_placement_core::cluster::region_load::Flow;
use yadkv_placement_core::service::query::overview::RegionOverview;

const CELLS_MAX: usize = 1024;

/// A run of adjacent regions.
pub(super) struct Cell<'a> {
    pub(super) regions: &'a [RegionOverview],
}

impl Cell<'_> {
    pub(super) fn start(&self) -> &Bytes {
        &self.regions[0].region.start_key
    }

    /// Returns the end key, which is empty for infinity.
    pub(super) fn end(&self) -> &Bytes {
        &self.regions[self.regions.len() - 1].region.end_key
    }

    fn sum(&self, of: fn(&RegionOverview) -> Option<u64>) -> u64 {
        self.regions.iter().filter_map(of).sum()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.sum(|region| region.size_bytes)
    }

    /// Returns the estimated number of rows, which includes old versions and overwritten values.
    pub(super) fn rows(&self) -> u64 {
        self.sum(|region| region.keys)
    }

    /// Returns the lookups and scans per second.
    pub(super) fn reads(&self) -> u64 {
        self.rate(|flow| flow.read_keys)
    }

    /// Returns the write commands per second.
    pub(super) fn writes(&self) -> u64 {
        self.rate(|flow| flow.writes)
    }

    fn rate(&self, of: fn(Flow) -> f32) -> u64 {
        let rates = self.regions.iter().map(|region| f64::from(of(region.flow)));
        rates.sum::<f64>().round() as u64
    }

    /// Returns the keyspace in which the cell starts, and whether that part has the transactional keys.
    pub(super) fn space(&self) -> Option<(u32, bool)> {
        match self.start()[..] {
            [mode @ (b'r' | b'x'), 0, high, low, ..] => {
                Some((u16::from_be_bytes([high, low]).into(), mode == b'x'))
            }
            _ => None,
        }
    }

    pub(super) fn show(&self, text: &KeyText) -> Value {
        let only = match self.regions {
            [region] => Some(region),
            _ => None,
        };
        let newest = self.regions.iter().map(|region| region.region.id).max();
        json!({
            "start_key": text.format.show(self.start()),
            "end_key": text.format.show(self.end()),
            "range": text.range(self.start(), self.end()),
            "region_count": self.regions.len(),
            "region_id": only.map(|region| region.region.id),
            "store_id": only.and_then(|region| region.leader).map(|peer| peer.store_id),
            "unavailable": self.regions.iter().filter(|region| region.leader.is_none()).count(),
            "bytes": self.bytes(),
            "keys": self.rows(),
            "reads": self.reads(),
            "writes": self.writes(),
            "newest_id": newest,
        })
    }
}

/// Returns the regions that overlap a range.
pub(super) fn within<'a>(
    regions: &'a [RegionOverview],
    from: &[u8],
    to: &[u8],
) -> &'a [RegionOverview] {
    let ends = |entry: &RegionOverview| {
        let end = &entry.region.end_key;
        !end.is_empty() && end <= from
    };
    let first = regions.partition_point(ends);
    let begins = |entry: &RegionOverview| to.is_empty() || entry.region.start_key < to;
    &regions[first..regions.partition_point(begins).max(first)]
}

/// Divides the regions of a range into at most `count` cells.
pub(super) fn cells<'a>(
    regions: &'a [RegionOverview],
    (from, to): (&[u8], &[u8]),
    count: usize,
) -> Vec<Cell<'a>> {
    let inside = within(regions, from, to);
    let count = count.clamp(1, CELLS_MAX).min(inside.len());
    let at = |number: usize| number * inside.len() / count.max(1);
    let cell = |number| Cell {
        regions: &inside[at(number)..at(number + 1)],
    };
    (0..count).map(cell).collect()
}

/// Parses hexadecimal digits.
pub(super) fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    hex::decode(digits).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::sync::Arc;
    use yadkv_proto::metapb::Region;

    /// Builds regions that are split at the given keys.
    pub(in crate::http) fn regions(boundaries: &[&'static str]) -> Vec<RegionOverview> {
        let starts = std::iter::once("").chain(boundaries.iter().copied());
        let ends = boundaries.iter().copied().chain([""]);
        let region = |((start, end), id): ((&'static str, &'static str), u64)| RegionOverview {
            region: Arc::new(Region {
                id,
                start_key: start.into(),
                end_key: end.into(),
                ..Region::default()
            }),
            leader: None,
            reported: None,
            size_bytes: Some(10 * id),
            keys: Some(id),
            load: Some(100 * id),
            reads: Some(60 * id),
            flow: Flow {
                writes: 40.0 * id as f32,
                ..Flow::default()
            },
            pending: Vec::new(),
            down: Vec::new(),
            weight: 0.0,
            rule: None,
            replicas: None,
        };
        starts.zip(ends).zip(1..).map(region).collect()
    }

    #[test]
    fn a_range_is_shown_in_cells_of_equally_many_regions() {
        let regions = regions(&["b", "d", "f", "h"]);
        let entry = |from: &str, to: &str, count| -> Vec<(usize, u64)> {
            let cells = cells(&regions, (from.as_bytes(), to.as_bytes()), count);
            let cell = |cell: &Cell<'_>| (cell.regions.len(), cell.writes());
            cells.iter().map(cell).collect()
        };
        assert_eq!(
            entry("", "", 9),
            [(1, 40), (1, 80), (1, 120), (1, 160), (1, 200)]
        );
        assert_eq!(entry("", "", 2), [(2, 120), (3, 480)]);
        // The result includes the region with the start key, and excludes those from the end key
        // on.
        assert_eq!(entry("c", "f", 9), [(1, 80), (1, 120)]);
        assert_eq!(entry("x", "y", 9), [(1, 200)]);
        assert_eq!(entry("d", "d", 9).len(), 0);
    }

    #[test]
    fn hex_keys_are_parsed() {
        assert_eq!(parse_hex("00fF"), Some(vec![0, 255]));
        for wrong in ["0", "0g", "é"] {
            assert_eq!(parse_hex(wrong), None, "{wrong}");
        }
    }
}
