//! Workload definitions and the request generator.
//!
//! A [`Workload`] names a [`Mix`] of operations, from which [`RequestGenerator`] draws each [`Request`].
//! Every target gets the same key distribution, and reads ask only for records that were written
//! before.
//!
//! Workloads A to F follow Cooper et al., "Benchmarking Cloud Serving Systems with YCSB" (2010),
//! table 2. Scan lengths follow YCSB's core workload files.

use crate::keys::{InsertTracker, KeyChooser, Keys};
use crate::values::Values;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The amount of data that an operation has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub records: u64,
    /// The total size of the values.
    pub bytes: u64,
}

impl Found {
    /// The result of a write.
    pub const NOTHING: Self = Self {
        records: 0,
        bytes: 0,
    };

    /// Counts the given values and their bytes.
    pub fn values<V: AsRef<[u8]>>(values: impl IntoIterator<Item = V>) -> Self {
        let mut found = Self::NOTHING;
        for value in values {
            found.records += 1;
            found.bytes += value.as_ref().len() as u64;
        }
        found
    }
}

/// Workload E draws scan lengths uniformly from 1 to this value.
const SCAN_MAX: u32 = 100;

/// One operation for a target.
#[derive(Clone, Debug)]
pub enum Request {
    /// Writes a record.
    Put(Bytes, Bytes),
    /// Reads a record.
    Get(Bytes),
    /// Writes several records in one request.
    BatchPut(Vec<(Bytes, Bytes)>),
    /// Reads several records in one request.
    BatchGet(Vec<Bytes>),
    /// Reads records in key order. The range contains at least one.
    Scan {
        /// The inclusive start key.
        start: Bytes,
        /// The exclusive end key. The range holds about 1.5 × `count` records, because some targets
        /// count all records in it.
        end: Bytes,
        /// The maximum number of records to return.
        count: u32,
    },
    /// Reads a record, then writes it.
    Modify(Bytes, Bytes),
    /// Reads some records and then writes some, in one transaction.
    Atomic {
        reads: Vec<Bytes>,
        writes: Vec<(Bytes, Bytes)>,
    },
}

/// The values of `--workload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Workload {
    /// Each operation writes one record.
    Put,
    /// Each operation reads one preloaded record.
    Get,
    /// Each operation writes [`Shape::batch`] records, or all if there are fewer.
    BatchPut,
    /// Each operation reads [`Shape::batch`] records.
    BatchGet,
    /// Each operation scans [`Shape::batch`] records.
    Scan,
    /// YCSB, update heavy: half reads, half writes.
    A,
    /// YCSB, read mostly: 95 % reads, 5 % writes.
    B,
    /// YCSB, read only.
    C,
    /// YCSB, read latest: 95 % reads, mostly of recent inserts, and 5 % inserts.
    D,
    /// YCSB, short ranges: 95 % scans, 5 % inserts.
    E,
    /// YCSB, read-modify-write: half reads, half a read and then a write.
    F,
    /// Each operation reads and writes two records atomically.
    Transfer,
    /// Each operation reads five records and writes another one atomically.
    Derive,
}

/// The percentage of each kind of operation.
#[derive(Clone, Copy, Debug, Default)]
struct Mix {
    gets: u32,
    puts: u32,
    inserts: u32,
    scans: u32,
    modifies: u32,
}

/// The data set and request sizes of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The initial number of distinct keys, at least 1.
    pub records: u64,
    pub value_bytes: usize,
    /// The number of records per batch or scan, at least 1.
    pub batch: u32,
    /// The key distribution. YCSB workloads use their own.
    pub keys: Keys,
}

impl Workload {
    pub const ALL: [Self; 13] = [
        Self::Put,
        Self::Get,
        Self::BatchPut,
        Self::BatchGet,
        Self::Scan,
        Self::A,
        Self::B,
        Self::C,
        Self::D,
        Self::E,
        Self::F,
        Self::Transfer,
        Self::Derive,
    ];

    /// Returns whether the operations are transactions.
    pub fn is_atomic(self) -> bool {
        matches!(self, Self::Transfer | Self::Derive)
    }

    /// Returns the value for `--workload`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::BatchPut => "batch-put",
            Self::BatchGet => "batch-get",
            Self::Scan => "scan",
            Self::A => "a",
            Self::B => "b",
            Self::C => "c",
            Self::D => "d",
            Self::E => "e",
            Self::F => "f",
            Self::Transfer => "transfer",
            Self::Derive => "derive",
        }
    }

    /// Returns whether the workload reads, and therefore needs preloaded records.
    pub fn reads(self) -> bool {
        !matches!(self, Self::Put | Self::BatchPut)
    }

    /// Returns whether the workload scans ranges.
    pub fn scans(self) -> bool {
        matches!(self, Self::Scan | Self::E)
    }

    fn mix(self) -> Mix {
        let mut mix = Mix::default();
        match self {
            Self::Put | Self::BatchPut => mix.puts = 100,
            Self::Get | Self::BatchGet | Self::C => mix.gets = 100,
            Self::Scan => mix.scans = 100,
            Self::A => (mix.gets, mix.puts) = (50, 50),
            Self::B => (mix.gets, mix.puts) = (95, 5),
            Self::D => (mix.gets, mix.inserts) = (95, 5),
            Self::E => (mix.scans, mix.inserts) = (95, 5),
            Self::F => (mix.gets, mix.modifies) = (50, 50),
            Self::Transfer | Self::Derive => mix.modifies = 100,
        }
        mix
    }

    /// Returns the effective key distribution.
    pub fn keys(self, shape: &Shape) -> Keys {
        match self {
            Self::A | Self::B | Self::C | Self::E | Self::F => Keys::Zipfian,
            Self::D => Keys::Latest,
            _ => shape.keys,
        }
    }
}

/// The request generator that all clients of a run share.
#[derive(Clone, Debug)]
pub struct RequestGenerator {
    workload: Workload,
    shape: Shape,
    mix: Mix,
    chooser: KeyChooser,
    values: Values,
    inserted: Arc<InsertTracker>,
}

/// A generated request and its expected result.
pub struct NextOperation {
    pub request: Request,
    pub expectation: Expectation,
    /// The number of the inserted record, to be passed to [`RequestGenerator::inserted`] when the request
    /// completes.
    pub inserts: Option<u64>,
}

/// The expected result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// The minimum number of records read.
    least: u64,
    /// The total size of the values read, if it is known in advance.
    bytes: Option<u64>,
    /// The number of records written.
    written: u64,
}

impl Expectation {
    /// Validates a response and returns the number of records that the operation read or wrote.
    pub fn verify(&self, found: Found) -> Result<u64, String> {
        if found.records < self.least {
            return Err("a record that was written is missing".into());
        }
        if self.bytes.is_some_and(|bytes| bytes != found.bytes) {
            return Err("a value has another length than was written".into());
        }
        Ok(found.records.max(self.written))
    }
}

impl RequestGenerator {
    pub fn new(workload: Workload, shape: Shape) -> Self {
        let inserted = Arc::new(InsertTracker::new(shape.records));
        Self {
            workload,
            shape,
            mix: workload.mix(),
            chooser: KeyChooser::new(workload.keys(&shape), shape.records),
            values: Values::new(shape.value_bytes),
            inserted,
        }
    }

    /// Draws the next operation.
    pub fn next(&self, random: &mut StdRng) -> NextOperation {
        let mut at = random.random_range(0..100);
        let mut is = |share: u32| {
            let hit = at < share;
            at = at.wrapping_sub(share);
            hit
        };
        if is(self.mix.inserts) {
            let number = self.inserted.begin();
            let request = Request::Put(self.chooser.key(number), self.values.pick(random));
            return self.with_expectation(request, Some(number));
        }
        let request = if is(self.mix.gets) {
            self.get(random)
        } else if is(self.mix.puts) {
            self.put(random)
        } else if is(self.mix.scans) {
            return self.scan(random);
        } else if self.workload == Workload::Transfer {
            let keys = self.picks(2, random);
            let reads = keys.iter().cloned().collect();
            let writes = self.records(keys, random);
            Request::Atomic { reads, writes }
        } else if self.workload == Workload::Derive {
            let reads = self.picks(5, random).into_iter().collect();
            let writes = self.records(self.picks(1, random), random);
            Request::Atomic { reads, writes }
        } else {
            Request::Modify(self.pick(random), self.values.pick(random))
        };
        self.with_expectation(request, None)
    }

    /// Completes an insert. If it failed, a later insert retries the record.
    pub fn inserted(&self, number: u64, written: bool) {
        self.inserted.end(number, written);
    }

    /// Adds the expected result to any request except a scan.
    fn with_expectation(&self, request: Request, inserts: Option<u64>) -> NextOperation {
        let (read, written) = match &request {
            Request::Put(..) => (0, 1),
            Request::BatchPut(records) => (0, records.len()),
            Request::Modify(..) => (1, 1),
            Request::Atomic { reads, writes } => (reads.len(), writes.len()),
            Request::BatchGet(keys) => (keys.len(), 0),
            Request::Get(_) | Request::Scan { .. } => (1, 0),
        };
        let expectation = Expectation {
            least: read as u64,
            bytes: Some((read * self.shape.value_bytes) as u64),
            written: written as u64,
        };
        NextOperation {
            request,
            expectation,
            inserts,
        }
    }

    /// Returns the key and a value of record `number`, for preloading.
    pub fn record(&self, number: u64, random: &mut StdRng) -> (Bytes, Bytes) {
        (self.chooser.key(number), self.values.pick(random))
    }

    fn pick(&self, random: &mut StdRng) -> Bytes {
        self.chooser.key(self.chooser.pick(&self.inserted, random))
    }

    /// Picks distinct keys, because some targets reject a transaction that has a key twice.
    fn picks(&self, count: u32, random: &mut StdRng) -> BTreeSet<Bytes> {
        let count = u64::from(count).min(self.shape.records);
        let mut keys = BTreeSet::new();
        while (keys.len() as u64) < count {
            keys.insert(self.pick(random));
        }
        keys
    }

    /// Pairs each key with a new value.
    fn records(&self, keys: BTreeSet<Bytes>, random: &mut StdRng) -> Vec<(Bytes, Bytes)> {
        let keys = keys.into_iter();
        keys.map(|key| (key, self.values.pick(random))).collect()
    }

    fn get(&self, random: &mut StdRng) -> Request {
        match self.workload {
            Workload::BatchGet => {
                Request::BatchGet(self.picks(self.shape.batch, random).into_iter().collect())
            }
            _ => Request::Get(self.pick(random)),
        }
    }

    fn put(&self, random: &mut StdRng) -> Request {
        match self.workload {
            Workload::BatchPut => {
                Request::BatchPut(self.records(self.picks(self.shape.batch, random), random))
            }
            _ => Request::Put(self.pick(random), self.values.pick(random)),
        }
    }

    fn scan(&self, random: &mut StdRng) -> NextOperation {
        let first = self.chooser.pick(&self.inserted, random);
        let count = match self.workload {
            Workload::E => random.random_range(1..=SCAN_MAX),
            _ => self.shape.batch,
        };
        let end = self.chooser.end(first, count, self.shape.records);
        let expectation = Expectation {
            least: self.chooser.least(first, count, self.shape.records, &end),
            bytes: None,
            written: 0,
        };
        let request = Request::Scan {
            start: self.chooser.key(first),
            end,
            count,
        };
        NextOperation {
            request,
            expectation,
            inserts: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    const SHAPE: Shape = Shape {
        records: 1000,
        value_bytes: 16,
        batch: 7,
        keys: Keys::Uniform,
    };

    fn count(workload: Workload, is: fn(&Request) -> bool) -> usize {
        let requests = RequestGenerator::new(workload, SHAPE);
        let mut random = StdRng::seed_from_u64(1);
        let drawn = (0..10_000).map(|_| requests.next(&mut random).request);
        drawn.filter(is).count()
    }

    #[test]
    fn operation_mix_matches_ycsb() {
        let get = |request: &Request| matches!(request, Request::Get(_));
        let scan = |request: &Request| matches!(request, Request::Scan { .. });
        let modify = |request: &Request| matches!(request, Request::Modify(..));
        for (workload, share) in [
            (Workload::A, 5000),
            (Workload::B, 9500),
            (Workload::D, 9500),
        ] {
            let gets = count(workload, get);
            assert!(gets.abs_diff(share) < 200, "{workload:?}: {gets}");
        }
        assert_eq!(count(Workload::C, get), 10_000);
        assert!(count(Workload::E, scan).abs_diff(9500) < 200);
        assert!(count(Workload::F, modify).abs_diff(5000) < 200);
    }

    #[test]
    fn workloads_generate_their_request_type() {
        let batch = |request: &Request| matches!(request, Request::BatchPut(all) if all.len() == 7);
        assert_eq!(count(Workload::BatchPut, batch), 10_000);
        let batch = |request: &Request| matches!(request, Request::BatchGet(all) if all.len() == 7);
        assert_eq!(count(Workload::BatchGet, batch), 10_000);
        let scan = |request: &Request| matches!(request, Request::Scan { count: 7, .. });
        assert_eq!(count(Workload::Scan, scan), 10_000);
        let transfer = |request: &Request| matches!(request, Request::Atomic { reads, writes } if reads.len() == 2 && writes.len() == 2);
        assert_eq!(count(Workload::Transfer, transfer), 10_000);
    }

    #[test]
    fn incomplete_responses_are_detected() {
        let found = |records, bytes| Found { records, bytes };
        let expectation = |workload| {
            let mut random = StdRng::seed_from_u64(1);
            RequestGenerator::new(workload, SHAPE)
                .next(&mut random)
                .expectation
        };
        let get = expectation(Workload::Get);
        assert_eq!(get.verify(found(1, 16)), Ok(1));
        assert!(get.verify(Found::NOTHING).is_err());
        assert!(get.verify(found(1, 15)).is_err());
        let batch = expectation(Workload::BatchGet);
        assert_eq!(batch.verify(found(7, 7 * 16)), Ok(7));
        assert!(batch.verify(found(6, 6 * 16)).is_err());
        let scan = expectation(Workload::Scan);
        assert_eq!(scan.verify(found(7, 100)), Ok(7));
        assert!(scan.verify(found(6, 6 * 16)).is_err());
        assert_eq!(
            expectation(Workload::BatchPut).verify(Found::NOTHING),
            Ok(7)
        );
        assert_eq!(expectation(Workload::Put).verify(Found::NOTHING), Ok(1));
    }

    #[test]
    fn inserts_use_new_record_numbers() {
        let requests = RequestGenerator::new(Workload::D, SHAPE);
        let mut random = StdRng::seed_from_u64(1);
        let drawn = (0..10_000).filter_map(|_| requests.next(&mut random).inserts);
        let numbers: Vec<u64> = drawn.collect();
        let expected: Vec<u64> = (1000..).take(numbers.len()).collect();
        assert_eq!(numbers, expected);
    }
}
