//! Tests that simulated corruption stays undetected until a read, and persists until the file is
//! deleted.

use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::memory::Memory;
use yadkv_engine::{
    ColumnFamily, CorruptFile, Direction, Durability, Engine, Error, LogEngine, WriteBatch,
};

const DATA: ColumnFamily = ColumnFamily(0);

fn file(first: &'static str, last: &'static str) -> CorruptFile {
    CorruptFile {
        name: "000007.sst".into(),
        family: DATA,
        first: Bytes::from_static(first.as_bytes()),
        last: Bytes::from_static(last.as_bytes()),
    }
}

fn put(disk: &Memory, key: &'static str) {
    let mut batch = WriteBatch::new();
    batch.put(DATA, key.as_bytes(), key.as_bytes());
    disk.write(batch, Durability::Buffered).unwrap();
}

/// Returns the keys that a scan visits, and whether it failed with a corruption error.
fn scan(disk: &Memory, start: &str, end: &str, direction: Direction) -> (String, bool) {
    let mut seen = String::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        seen.push_str(std::str::from_utf8(key).unwrap());
        ControlFlow::Continue(())
    };
    let (start, end) = (start.as_bytes(), end.as_bytes());
    let scanned = disk
        .snapshot()
        .scan(DATA, start, end, direction, &mut visit);
    (seen, matches!(scanned, Err(Error::Corrupt { .. })))
}

#[test]
fn read_detects_and_reports_corruption() {
    let disk = Memory::new(1);
    ["a", "c", "f"].into_iter().for_each(|key| put(&disk, key));
    disk.corrupt(file("c", "d"));
    assert_eq!(disk.corrupt_files().unwrap(), []);
    assert!(disk.get(DATA, b"a").unwrap().is_some());
    assert!(disk.get(DATA, b"f").unwrap().is_some());
    assert_eq!(
        disk.corrupt_files().unwrap(),
        [],
        "no read has touched the file"
    );
    assert!(matches!(disk.get(DATA, b"d"), Err(Error::Corrupt { .. })));
    assert_eq!(disk.corrupt_files().unwrap(), [file("c", "d")]);
}

#[test]
fn scan_fails_on_a_corrupt_range_without_keys() {
    let disk = Memory::new(1);
    ["a", "f"].into_iter().for_each(|key| put(&disk, key));
    disk.corrupt(file("c", "d"));
    use Direction::{Backward, Forward};
    assert_eq!(scan(&disk, "", "", Forward), ("a".into(), true));
    assert_eq!(scan(&disk, "", "", Backward), ("f".into(), true));
    assert_eq!(scan(&disk, "", "c", Forward), ("a".into(), false));
    assert_eq!(scan(&disk, "", "cc", Forward), ("a".into(), true));
    assert_eq!(scan(&disk, "dd", "", Backward), ("f".into(), false));
    assert_eq!(scan(&disk, "d", "", Backward), ("f".into(), true));
}

#[test]
fn corruption_persists_until_the_file_is_discarded() {
    let disk = Memory::new(1);
    put(&disk, "c");
    disk.corrupt(file("c", "d"));
    put(&disk, "c");
    disk.power_loss(1);
    disk.restart();
    assert!(
        disk.get(DATA, b"c").is_err(),
        "newer writes do not hide the file"
    );
    assert!(disk.discard_corrupt_file(&file("b", "e")).unwrap());
    assert_eq!(disk.all_corrupt_files(), []);
    assert_eq!(disk.get(DATA, b"c").unwrap(), None);
}
