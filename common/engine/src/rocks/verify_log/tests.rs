//! Tests that WAL and manifest verification accepts torn tails and detects corruption.

#![allow(clippy::unwrap_used)]

use super::*;
use proptest::prelude::*;

/// Encodes log files in RocksDB's format.
#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
    /// The start offset of each fragment.
    fragments: Vec<usize>,
    /// The end offset of each batch.
    ends: Vec<usize>,
}

impl Writer {
    fn batch(&mut self, sequence: u64, count: u32, payload: &[u8]) {
        let mut batch = sequence.to_le_bytes().to_vec();
        batch.extend(count.to_le_bytes());
        batch.extend(payload);
        let mut rest = &batch[..];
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

fn log(first: u64, payloads: &[usize]) -> (Writer, u64) {
    let mut writer = Writer::default();
    let mut sequence = first;
    for (index, length) in payloads.iter().enumerate() {
        let count = index as u32 % 3 + 1;
        writer.batch(sequence, count, &vec![index as u8 | 1; *length]);
        sequence += u64::from(count);
    }
    (writer, sequence)
}

/// Verifies these WAL files and returns the location of any corruption.
fn check(files: &[&[u8]]) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    for (index, bytes) in files.iter().enumerate() {
        std::fs::write(
            directory.path().join(format!("{:06}.log", index + 4)),
            bytes,
        )
        .unwrap();
    }
    match verify(directory.path()) {
        Ok(()) => None,
        Err(Error::Corrupt { place, .. }) => {
            Some(place.rsplit('/').next().unwrap_or_default().to_owned())
        }
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn complete_logs_pass() {
    let (first, next) = log(1, &[10, 40_000, 0, 100_000, 32_768 - 7 - 12, 5]);
    let (second, _) = log(next, &[100; 500]);
    assert_eq!(check(&[]), None);
    assert_eq!(check(&[b""]), None);
    assert_eq!(check(&[&first.bytes, &second.bytes]), None);
}

/// Verifies a manifest and returns the error message, if any.
fn check_manifest(bytes: &[u8]) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
    std::fs::write(directory.path().join("MANIFEST-000005"), bytes).unwrap();
    verify(directory.path())
        .err()
        .map(|error| error.to_string())
}

#[test]
fn manifest_is_verified_like_a_log() {
    // A manifest has no sequence numbers, so repeating one is valid.
    let mut writer = Writer::default();
    for length in [40, 900, 30_000, 10] {
        writer.batch(7, 1, &vec![3; length]);
    }
    assert_eq!(check_manifest(&writer.bytes), None);
    assert_eq!(check_manifest(b""), None);
    for cut in writer.ends[2]..writer.bytes.len() {
        assert_eq!(check_manifest(&writer.bytes[..cut]), None, "cut at {cut}");
    }
    for fragment in &writer.fragments {
        // Cover the checksum, length, type and first payload byte.
        for at in (0..8).map(|byte| fragment + byte) {
            for bit in 0..8 {
                let mut bytes = writer.bytes.clone();
                bytes[at] ^= 1 << bit;
                let found = check_manifest(&bytes);
                assert!(found.is_some(), "byte {at} bit {bit}");
            }
        }
    }
}

/// A manifest lists keys and a log holds values, so a client chooses some of the bytes of a torn record.
#[test]
fn records_inside_a_torn_record_are_not_taken_for_corruption() {
    let (forged, _) = log(1, &[13]);
    for padding in 0..forged.bytes.len() {
        let mut writer = Writer::default();
        writer.batch(1, 1, b"first");
        writer.batch(2, 1, &[vec![9; padding], forged.bytes.repeat(300)].concat());
        for cut in [SECTOR, 4096, 8192] {
            let torn = &writer.bytes[..cut];
            assert_eq!(check_manifest(torn), None, "padding {padding}, cut {cut}");
            assert_eq!(check(&[torn]), None, "padding {padding}, cut {cut}");
        }
    }
}

#[test]
fn a_corrupt_header_that_points_past_the_end_is_not_taken_for_a_torn_record() {
    // The second file ends at a sector boundary, as a torn one would.
    for last in [100, SECTOR - 3 * (HEADER + BATCH_HEADER) - 200] {
        let (writer, _) = log(1, &[100, 100, last]);
        let overwritten = |at: usize, with: &[u8]| {
            let mut bytes = writer.bytes.clone();
            bytes[writer.fragments[1] + at..][..with.len()].copy_from_slice(with);
            check_manifest(&bytes)
        };
        assert!(overwritten(4, &[0x20; 2]).is_some(), "the length");
        assert!(overwritten(0, &[0x20; HEADER]).is_some(), "the header");
        if last == 100 {
            assert!(overwritten(0, &[0x20; 6]).is_some(), "checksum and length");
        }
    }
}

#[test]
fn torn_last_batch_passes() {
    let (writer, _) = log(1, &[100, 200, 300]);
    for cut in writer.ends[1]..writer.bytes.len() {
        assert_eq!(check(&[&writer.bytes[..cut]]), None, "cut at {cut}");
    }
    let mut zeros = writer.bytes.clone();
    zeros.extend(vec![0; 100_000]);
    assert_eq!(check(&[&zeros]), None);
}

#[test]
fn truncation_before_a_later_log_is_corruption() {
    let (first, next) = log(1, &[100, 200]);
    let (second, _) = log(next, &[100]);
    let cut = &first.bytes[..first.bytes.len() - 1];
    let place = format!("000004.log offset {}", first.fragments[1]);
    assert_eq!(check(&[cut, &second.bytes]), Some(place.clone()));
    assert_eq!(check(&[cut, b"", &second.bytes]), Some(place));
    // After a recovery has dropped the torn batch, the next file reuses its sequence number.
    let (second, _) = log(next - 2, &[100]);
    assert_eq!(check(&[cut, &second.bytes]), None);
}

#[test]
fn a_missing_batch_is_corruption() {
    let (writer, _) = log(1, &[100, 200, 300]);
    let mut bytes = writer.bytes[..writer.ends[0]].to_vec();
    bytes.extend(&writer.bytes[writer.ends[1]..]);
    let place = format!("000004.log offset {}", writer.ends[0]);
    assert_eq!(check(&[&bytes]), Some(place));
}

#[test]
fn a_zeroed_sector_is_corruption() {
    let (writer, _) = log(1, &[100; 20]);
    let mut bytes = writer.bytes.clone();
    bytes[writer.fragments[4]..][..512].fill(0);
    let place = format!("000004.log offset {}", writer.fragments[4]);
    assert_eq!(check(&[&bytes]), Some(place));
}

proptest! {
    /// Any flipped bit in a complete record is reported at the start of that record.
    #[test]
    fn a_flipped_bit_is_corruption(
        lengths in proptest::collection::vec(0..40_000usize, 1..6),
        at in any::<prop::sample::Index>(),
        bit in 0..8u8,
    ) {
        let (writer, _) = log(7, &lengths);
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
        let place = format!("000004.log offset {}", writer.fragments[last]);
        prop_assert_eq!(check(&[&bytes]), Some(place));
    }
}
