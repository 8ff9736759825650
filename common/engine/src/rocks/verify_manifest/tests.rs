//! Tests that manifest verification accepts torn tails and detects corruption.

#![allow(clippy::unwrap_used)]

use super::*;
use proptest::prelude::*;

/// Encodes a manifest in RocksDB's format.
#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
    /// The start offset of each fragment.
    fragments: Vec<usize>,
    /// The end offset of each edit.
    ends: Vec<usize>,
}

impl Writer {
    fn edit(&mut self, mut rest: &[u8]) {
        let mut first = true;
        loop {
            let left = BLOCK - self.bytes.len() % BLOCK;
            if left < HEADER {
                self.bytes.extend(vec![0; left]);
                continue;
            }
            let (fragment, after) = rest.split_at(rest.len().min(left - HEADER));
            let kind = match (first, after.is_empty()) {
                (true, true) => FULL,
                (true, false) => FIRST,
                (false, true) => LAST,
                (false, false) => MIDDLE,
            };
            self.fragments.push(self.bytes.len());
            self.bytes.extend(checksum(kind, fragment).to_le_bytes());
            self.bytes.extend((fragment.len() as u16).to_le_bytes());
            self.bytes.push(kind);
            self.bytes.extend(fragment);
            first = false;
            rest = after;
            if rest.is_empty() {
                self.ends.push(self.bytes.len());
                return;
            }
        }
    }
}

fn edits(lengths: &[usize]) -> Writer {
    let mut writer = Writer::default();
    for (index, length) in lengths.iter().enumerate() {
        writer.edit(&vec![index as u8 | 1; *length]);
    }
    writer
}

/// Verifies a manifest and returns the location of any corruption.
fn check(bytes: &[u8]) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
    std::fs::write(directory.path().join("MANIFEST-000005"), bytes).unwrap();
    match verify(directory.path()) {
        Ok(()) => None,
        Err(Error::Corrupt { place, .. }) => {
            Some(place.rsplit('/').next().unwrap_or_default().to_owned())
        }
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn complete_manifest_passes() {
    assert_eq!(
        check(&edits(&[10, 40_000, 1, 100_000, BLOCK - HEADER, 5]).bytes),
        None
    );
}

#[test]
fn every_header_bit_is_checked() {
    let writer = edits(&[40, 900, 30_000, 10]);
    assert_eq!(check(&writer.bytes), None);
    assert_eq!(check(b""), None);
    for cut in writer.ends[2]..writer.bytes.len() {
        assert_eq!(check(&writer.bytes[..cut]), None, "cut at {cut}");
    }
    for fragment in &writer.fragments {
        // Cover the checksum, length, type and first payload byte.
        for at in (0..8).map(|byte| fragment + byte) {
            for bit in 0..8 {
                let mut bytes = writer.bytes.clone();
                bytes[at] ^= 1 << bit;
                let found = check(&bytes);
                assert!(found.is_some(), "byte {at} bit {bit}");
            }
        }
    }
}

/// A manifest lists keys, so a client chooses some of the bytes of a torn record.
#[test]
fn records_inside_a_torn_record_are_not_taken_for_corruption() {
    let forged = edits(&[25]);
    for padding in 0..forged.bytes.len() {
        let mut writer = Writer::default();
        writer.edit(b"first");
        writer.edit(&[vec![9; padding], forged.bytes.repeat(300)].concat());
        for cut in [SECTOR, 4096, 8192] {
            let torn = &writer.bytes[..cut];
            assert_eq!(check(torn), None, "padding {padding}, cut {cut}");
        }
    }
}

#[test]
fn a_corrupt_header_that_points_past_the_end_is_not_taken_for_a_torn_record() {
    // The second file ends at a sector boundary, as a torn one would.
    for last in [100, SECTOR - 3 * HEADER - 200] {
        let writer = edits(&[100, 100, last]);
        let overwritten = |at: usize, with: &[u8]| {
            let mut bytes = writer.bytes.clone();
            bytes[writer.fragments[1] + at..][..with.len()].copy_from_slice(with);
            check(&bytes)
        };
        assert!(overwritten(4, &[0x20; 2]).is_some(), "the length");
        assert!(overwritten(0, &[0x20; HEADER]).is_some(), "the header");
        if last == 100 {
            assert!(overwritten(0, &[0x20; 6]).is_some(), "checksum and length");
        }
    }
}

#[test]
fn torn_last_edit_passes() {
    let writer = edits(&[100, 200, 300]);
    for cut in writer.ends[1]..writer.bytes.len() {
        assert_eq!(check(&writer.bytes[..cut]), None, "cut at {cut}");
    }
    let mut zeros = writer.bytes.clone();
    zeros.extend(vec![0; 100_000]);
    assert_eq!(check(&zeros), None);
}

#[test]
fn a_zeroed_sector_is_corruption() {
    let writer = edits(&[100; 20]);
    let mut bytes = writer.bytes.clone();
    bytes[writer.fragments[4]..][..512].fill(0);
    let place = format!("MANIFEST-000005 offset {}", writer.fragments[4]);
    assert_eq!(check(&bytes), Some(place));
}

proptest! {
    /// Any flipped bit in a complete record is reported at the start of that record.
    #[test]
    fn a_flipped_bit_is_corruption(
        lengths in proptest::collection::vec(1..40_000usize, 1..6),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
    ) {
        let writer = edits(&lengths);
        let at = at.index(writer.bytes.len());
        let mut bytes = writer.bytes.clone();
        bytes[at] ^= 1 << bit;
        let last = writer.fragments.iter().rposition(|start| *start <= at).unwrap();
        let length = usize::from(u16::from_le_bytes([
            writer.bytes[writer.fragments[last] + 4],
            writer.bytes[writer.fragments[last] + 5],
        ]));
        // The padding at the end of a block is not checked.
        prop_assume!(at < writer.fragments[last] + HEADER + length);
        let place = format!("MANIFEST-000005 offset {}", writer.fragments[last]);
        prop_assert_eq!(check(&bytes), Some(place));
    }
}
