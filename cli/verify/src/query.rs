//! The ways to read keys, and what a read has found.
//!
//! A scan says as much about the keys that it leaves out as about those that it returns. An [`Observation`] therefore
//! has the range that the scan has covered, which ends at its last key if a limit has stopped it.

use crate::bank::Failure;
use crate::digest::Digest;
use bytes::Bytes;
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fmt;
use yadkv_client::{
    Page, PageRequest, Pair, RawClient, ScanOptions, Snapshot, Transaction, TransactionResult,
};
use yadkv_proto::key::KeyRange;

/// A limit above the number of keys of a workload. A range may also have keys of others, so every scan has a limit.
const ALL_KEYS: usize = 10_000;
const BATCH_KEYS_MAX: usize = 64;
/// The number of pages that a query follows.
const PAGES_MAX: usize = 3;

/// The part of the SDK through which a query reads.
pub(crate) enum Source {
    Raw(RawClient),
    Snapshot(Snapshot),
    Transaction(Transaction),
}

impl Source {
    async fn get(&self, key: &Bytes) -> TransactionResult<Option<Bytes>> {
        match self {
            Self::Raw(raw) => Ok(raw.get(key).await?),
            Self::Snapshot(snapshot) => snapshot.get(key).await,
            Self::Transaction(transaction) => transaction.get(key).await,
        }
    }

    async fn batch_get(&self, keys: &[Bytes]) -> TransactionResult<Vec<Option<Bytes>>> {
        match self {
            Self::Raw(raw) => Ok(raw.batch_get(keys).await?),
            Self::Snapshot(snapshot) => snapshot.batch_get(keys).await,
            Self::Transaction(transaction) => transaction.batch_get(keys).await,
        }
    }

    async fn scan(&self, range: &KeyRange, options: ScanOptions) -> TransactionResult<Vec<Pair>> {
        let KeyRange { start, end } = range;
        let pairs = match self {
            Self::Raw(raw) => return Ok(raw.scan_all(start, end, options).await?),
            Self::Snapshot(snapshot) => snapshot.scan(start, end, options),
            Self::Transaction(transaction) => transaction.scan(start, end, options),
        };
        pairs.try_collect().await
    }

    async fn page(&self, request: PageRequest) -> TransactionResult<Page> {
        match self {
            Self::Raw(raw) => Ok(raw.page(request).await?),
            Self::Snapshot(snapshot) => snapshot.page(request).await,
            Self::Transaction(transaction) => transaction.page(request).await,
        }
    }
}

/// One read.
#[derive(Clone, Debug)]
pub(crate) enum Query {
    Get(Bytes),
    BatchGet(Vec<Bytes>),
    Scan(Scan),
}

/// A read of a range, which has an end.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub(crate) range: KeyRange,
    pub(crate) is_reverse: bool,
    /// The most pairs of the scan, or of each of its pages.
    pub(crate) limit: usize,
    pub(crate) form: Form,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Pairs,
    KeysOnly,
    /// Up to [`PAGES_MAX`] pages, each of which continues at the token of the one before.
    Pages,
}

impl Query {
    /// Chooses a read of some of the keys, which are in order. Most are scans from the first key to the last.
    pub(crate) fn random(random: &mut StdRng, keys: &[Bytes]) -> Self {
        let any_key = |random: &mut StdRng| keys[random.random_range(0..keys.len())].clone();
        let scanned = match random.random_range(0..10) {
            0 => return Self::Get(any_key(random)),
            1 => {
                let count = random.random_range(2..=BATCH_KEYS_MAX);
                return Self::BatchGet((0..count).map(|_| any_key(random)).collect());
            }
            2 => {
                let first = random.random_range(0..keys.len());
                &keys[first..=random.random_range(first..keys.len())]
            }
            _ => keys,
        };
        let (form, limit) = match random.random_range(0..10) {
            0 => (Form::Pages, random.random_range(1..=50)),
            1 => (Form::Pairs, random.random_range(1..=200)),
            2 => (Form::KeysOnly, ALL_KEYS),
            _ => (Form::Pairs, ALL_KEYS),
        };
        Self::Scan(Scan {
            is_reverse: random.random_ratio(1, 3),
            limit,
            form,
            ..Scan::between(scanned)
        })
    }

    /// Makes the read. A scan whose keys are out of order or outside its range is a violation already here.
    pub(crate) async fn run(self, source: &Source) -> Result<Observation, Failure> {
        let values = match &self {
            Self::Get(key) => vec![source.get(key).await?],
            Self::BatchGet(keys) => source.batch_get(keys).await?,
            Self::Scan(scan) => {
                let (pairs, is_complete) = scan.read(source).await?;
                return scan
                    .observe(&pairs, is_complete)
                    .map_err(Failure::Violation);
            }
        };
        Ok(self.observe_values(&values))
    }

    /// Returns what a get or a batch get has found.
    pub(crate) fn observe_values(&self, values: &[Option<Bytes>]) -> Observation {
        let keys = match self {
            Self::Get(key) => std::slice::from_ref(key),
            Self::BatchGet(keys) => keys,
            Self::Scan(_) => &[],
        };
        let found = values.iter().map(|value| Found::of(value.as_ref()));
        Observation {
            description: self.to_string(),
            found: keys.iter().cloned().zip(found).collect(),
            covered: None,
            is_reverse: false,
        }
    }
}

impl Scan {
    /// Returns a forward scan of all keys of a workload in a range.
    pub(crate) fn all(range: KeyRange) -> Self {
        Self {
            range,
            is_reverse: false,
            limit: ALL_KEYS,
            form: Form::Pairs,
        }
    }

    /// Returns such a scan from the first to the last of some keys, which are in order.
    pub(crate) fn between(keys: &[Bytes]) -> Self {
        Self::all(KeyRange::new(
            keys[0].clone(),
            successor(&keys[keys.len() - 1]),
        ))
    }

    /// Returns the pairs, and whether the read has reached the end of the range.
    async fn read(&self, source: &Source) -> TransactionResult<(Vec<Pair>, bool)> {
        if self.form != Form::Pages {
            let options = ScanOptions {
                limit: Some(self.limit),
                reverse: self.is_reverse,
                keys_only: self.form == Form::KeysOnly,
            };
            let pairs = source.scan(&self.range, options).await?;
            let is_complete = pairs.len() < self.limit;
            return Ok((pairs, is_complete));
        }
        let mut request = PageRequest::range(&self.range.start, &self.range.end).limit(self.limit);
        if self.is_reverse {
            request = request.reverse();
        }
        let mut pairs = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = source.page(request.clone()).await?;
            pairs.extend(page.pairs);
            if page.next.is_none() {
                return Ok((pairs, true));
            }
            request = request.after(page.next);
        }
        Ok((pairs, false))
    }

    pub(crate) fn observe(&self, pairs: &[Pair], is_complete: bool) -> Result<Observation, String> {
        let mut rest = self.range.clone();
        let mut found = Vec::with_capacity(pairs.len());
        for pair in pairs {
            // The bytes of a pair would keep its whole response in memory.
            let key = Bytes::copy_from_slice(&pair.key);
            if !rest.contains(&key) {
                return Err(format!(
                    "{self} has returned key {} twice, out of order, or outside its range",
                    quote(&key)
                ));
            }
            if self.is_reverse {
                rest.end = key.clone();
            } else {
                rest.start = successor(&key);
            }
            if self.form == Form::KeysOnly {
                found.push((key, Found::Exists));
            } else {
                found.push((key, Found::of(Some(&pair.value))));
            }
        }
        let mut covered = self.range.clone();
        if !is_complete && self.is_reverse {
            covered.start = rest.end;
        } else if !is_complete {
            covered.end = rest.start;
        }
        Ok(Observation {
            description: self.to_string(),
            found,
            covered: Some(covered),
            is_reverse: self.is_reverse,
        })
    }
}

impl fmt::Display for Query {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get(_) => write!(formatter, "a get"),
            Self::BatchGet(keys) => write!(formatter, "a batch get of {} keys", keys.len()),
            Self::Scan(scan) => scan.fmt(formatter),
        }
    }
}

impl fmt::Display for Scan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.is_reverse {
            "reverse"
        } else {
            "forward"
        };
        let form = match self.form {
            Form::Pairs => "scan",
            Form::KeysOnly => "keys-only scan",
            Form::Pages => "read by pages",
        };
        write!(
            formatter,
            "a {direction} {form} of {}..{} with limit {}",
            quote(&self.range.start),
            quote(&self.range.end),
            self.limit
        )
    }
}

/// What a read has found at one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Nothing,
    /// A keys-only scan has returned the key.
    Exists,
    Value(Digest),
}

impl Found {
    pub(crate) fn of(value: Option<&Bytes>) -> Self {
        value.map_or(Self::Nothing, |value| Self::Value(Digest::of(value)))
    }

    /// Returns whether a read may find this at a key that has the given value.
    pub(crate) fn fits(self, value: Option<Digest>) -> bool {
        match self {
            Self::Nothing => value.is_none(),
            Self::Exists => value.is_some(),
            Self::Value(found) => value == Some(found),
        }
    }
}

impl fmt::Display for Found {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => write!(formatter, "nothing"),
            Self::Exists => write!(formatter, "a value"),
            Self::Value(digest) => digest.fmt(formatter),
        }
    }
}

/// The result of a read.
#[derive(Debug)]
pub(crate) struct Observation {
    /// Names the read in the report of a violation.
    pub(crate) description: String,
    pub(crate) found: Vec<(Bytes, Found)>,
    /// The range in which the read has found nothing else, if it is a read of a range.
    pub(crate) covered: Option<KeyRange>,
    pub(crate) is_reverse: bool,
}

impl Observation {
    /// Returns what the read says about each key, given all keys that were ever written. Those of a range are in the
    /// order of its scan.
    pub(crate) fn by_key<T>(&self, written: &BTreeMap<Bytes, T>) -> Vec<(Bytes, Found)> {
        let Some(covered) = &self.covered else {
            return self.found.clone();
        };
        let passed = written.range(covered.start.clone()..covered.end.clone());
        let mut all = Vec::from_iter(passed.map(|(key, _)| (key.clone(), Found::Nothing)));
        // The sort merges two ordered runs, and leaves what was found before the entry that it replaces.
        all.splice(..0, self.found.iter().cloned());
        all.sort_by(|(one, _), (other, _)| one.cmp(other));
        all.dedup_by(|(one, _), (other, _)| one == other);
        if self.is_reverse {
            all.reverse();
        }
        all
    }
}

/// Returns the lowest key above this one.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

pub(crate) fn quote(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn scan(is_reverse: bool) -> Scan {
        Scan {
            is_reverse,
            ..Scan::all(KeyRange::new("a", "z"))
        }
    }

    fn pairs(pairs: &[(&'static str, &'static str)]) -> Vec<Pair> {
        let pair = |&(key, value): &(&'static str, &'static str)| Pair {
            key: key.into(),
            value: value.into(),
        };
        pairs.iter().map(pair).collect()
    }

    /// Returns the result of a scan from `a` to `z` that has reached its end.
    pub(crate) fn scanned(is_reverse: bool, found: &[(&'static str, &'static str)]) -> Observation {
        let observed = scan(is_reverse).observe(&pairs(found), true);
        observed.expect("the keys are in order")
    }

    pub(crate) fn got(key: &'static str, value: Option<&'static str>) -> Observation {
        Query::Get(key.into()).observe_values(&[value.map(Bytes::from)])
    }

    #[test]
    fn a_scan_must_return_each_key_of_its_range_once_and_in_order() {
        for (is_reverse, keys, is_right) in [
            (false, ["b", "c"], true),
            (true, ["c", "b"], true),
            (false, ["c", "b"], false),
            (true, ["b", "c"], false),
            (false, ["b", "b"], false),
            (true, ["b", "b"], false),
            (false, ["b", "z"], false),
            (true, ["b", "A"], false),
        ] {
            let observed = scan(is_reverse).observe(&pairs(&keys.map(|key| (key, "1"))), true);
            assert_eq!(observed.is_ok(), is_right, "{is_reverse} {keys:?}");
        }
    }

    #[test]
    fn a_scan_that_a_limit_has_ended_says_nothing_about_the_keys_after_its_last() {
        let written = BTreeMap::from(["b", "c", "d"].map(|key| (Bytes::from(key), ())));
        for (is_reverse, is_complete, expected) in [
            (false, false, &["b", "c"][..]),
            (true, false, &["d", "c"]),
            (false, true, &["b", "c", "d"]),
        ] {
            let observed = scan(is_reverse).observe(&pairs(&[("c", "1")]), is_complete);
            let by_key = observed.expect("the key is in range").by_key(&written);
            let keys = Vec::from_iter(by_key.into_iter().map(|(key, _)| key));
            assert_eq!(keys, expected);
        }
    }
}
