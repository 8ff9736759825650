//! Reads a range one page at a time, with a token that any process can continue from.
//!
//! A token holds the direction and the last key of its page. It comes from outside, so it can only narrow the range of
//! the request that it is used with. Its text is the hexadecimal form of these bytes:
//!
//! ```text
//! direction (1: forward, 2: reverse) | key | the low 4 bytes of the XXH3 of both, big-endian
//! ```

use crate::error::{Error, Result};
use crate::key::{Prefix, owned};
use crate::raw::{Pair, RawClient, ScanOptions, range};
use crate::txn::{Snapshot, Transaction, TransactionResult};
use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use std::fmt;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;
use yadkv_proto::key::{KEY_BYTES_MAX, KeyRange};

const CALL: &str = "page";
const DEFAULT_LIMIT: usize = 100;
const FORWARD: u8 = 1;
const REVERSE: u8 = 2;
const CHECKSUM_BYTES: usize = 4;

/// Selects a page of a range. By default it has the first 100 pairs.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient, from_url: Option<&str>) -> Result<(), yadkv_client::Error> {
/// use yadkv_client::PageRequest;
///
/// let token = from_url.map(str::parse).transpose()?;
/// let page = raw.page(PageRequest::prefix("log/").reverse().after(token).limit(50)).await?;
/// if let Some(next) = page.next {
///     println!("{} entries, and more at /log?page={next}", page.pairs.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct PageRequest {
    range: KeyRange,
    reverse: bool,
    after: Option<PageToken>,
    limit: usize,
}

/// The result of a [`PageRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The pairs, in the order of the request.
    pub pairs: Vec<Pair>,
    /// The position of the next page, or `None` if this is the last.
    pub next: Option<PageToken>,
}

/// The position after a [`Page`]. Its text is safe in a URL, never expires, and contains the page's last key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageToken {
    last: Bytes,
    reverse: bool,
}

impl PageRequest {
    /// Selects the keys with a prefix, or those of a [`Subspace`](crate::Subspace).
    pub fn prefix(prefix: impl Prefix) -> Self {
        let KeyRange { start, end } = prefix.range();
        Self::range(start, end)
    }

    /// Selects the keys with `start <= key < end`. An empty `end` is unbounded.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self {
            range: KeyRange::new(owned(start), owned(end)),
            reverse: false,
            after: None,
            limit: DEFAULT_LIMIT,
        }
    }

    /// Returns the keys in descending order.
    pub fn reverse(self) -> Self {
        Self {
            reverse: true,
            ..self
        }
    }

    /// Continues after an earlier page. The call refuses a token of another direction, or from outside the range.
    pub fn after(self, token: Option<PageToken>) -> Self {
        Self {
            after: token,
            ..self
        }
    }

    /// Sets the largest number of pairs, which must be at least 1.
    pub fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Returns the part of the range that follows the token, or `None` if nothing can follow it.
    fn remaining(&self) -> Result<Option<KeyRange>> {
        let refused = |reason: &str| Error::Refused {
            call: CALL,
            reason: reason.into(),
        };
        if self.limit == 0 {
            return Err(refused("the limit is 0: ask for at least one pair"));
        }
        let mut left = range(CALL, &self.range.start, &self.range.end)?;
        let Some(token) = &self.after else {
            return Ok(Some(left));
        };
        if token.reverse != self.reverse || !left.contains(&token.last) {
            return Err(refused(
                "the token belongs to another range or direction: start again without it",
            ));
        }
        if self.reverse {
            left.end = token.last.clone();
            // No key precedes the empty key, and as an end it would mean infinity.
            return Ok(Some(left).filter(|left| !left.end.is_empty()));
        }
        left.start = [&token.last[..], &[0]].concat().into();
        Ok(Some(left))
    }

    async fn read<E: From<Error>>(
        self,
        scan: impl FnOnce(Bytes, Bytes, ScanOptions) -> BoxStream<'static, std::result::Result<Pair, E>>,
    ) -> std::result::Result<Page, E> {
        let mut page = Page {
            pairs: Vec::new(),
            next: None,
        };
        let Some(KeyRange { start, end }) = self.remaining()? else {
            return Ok(page);
        };
        let options = ScanOptions {
            // One more pair shows whether there is another page.
            limit: Some(self.limit.saturating_add(1)),
            reverse: self.reverse,
            keys_only: false,
        };
        page.pairs = scan(start, end, options).try_collect().await?;
        if page.pairs.len() > self.limit {
            page.pairs.truncate(self.limit);
            page.next = page.pairs.last().map(|pair| PageToken {
                last: pair.key.clone(),
                reverse: self.reverse,
            });
        }
        Ok(page)
    }
}

impl RawClient {
    /// Reads one page of a range. See [`PageRequest`].
    pub async fn page(&self, request: PageRequest) -> Result<Page> {
        request
            .read(|start, end, options| self.scan(start, end, options))
            .await
    }
}

impl Snapshot {
    /// Reads one page of a range. See [`PageRequest`].
    pub async fn page(&self, request: PageRequest) -> TransactionResult<Page> {
        request
            .read(|start, end, options| self.scan(start, end, options))
            .await
    }
}

impl Transaction {
    /// Reads one page of a range, with this transaction's own writes. It also reads the first key of the next page. See
    /// [`PageRequest`].
    pub async fn page(&self, request: PageRequest) -> TransactionResult<Page> {
        request
            .read(|start, end, options| self.scan(start, end, options))
            .await
    }
}

/// Detects a token that was cut short, which would otherwise name another key.
fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    (xxh3_64(bytes) as u32).to_be_bytes()
}

impl fmt::Display for PageToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![if self.reverse { REVERSE } else { FORWARD }];
        bytes.extend(&self.last);
        bytes.extend(checksum(&bytes));
        formatter.write_str(&hex::encode(bytes))
    }
}

impl FromStr for PageToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        parse(text.trim()).ok_or_else(|| Error::Refused {
            call: "page token",
            reason: "the token is damaged or incomplete: start again without it".into(),
        })
    }
}

fn parse(text: &str) -> Option<PageToken> {
    if text.len() > 2 * (1 + KEY_BYTES_MAX + CHECKSUM_BYTES) {
        return None;
    }
    let bytes = hex::decode(text).ok()?;
    let (content, sum) = bytes.split_last_chunk()?;
    let (direction, last) = content.split_first()?;
    if *sum != checksum(content) || ![FORWARD, REVERSE].contains(direction) {
        return None;
    }
    Some(PageToken {
        last: owned(last),
        reverse: *direction == REVERSE,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn the_text_of_a_token_is_stable() {
        let token = PageToken {
            last: "ab".into(),
            reverse: true,
        };
        assert_eq!(token.to_string(), "026162e64c8015");
    }

    proptest! {
        #[test]
        fn only_a_whole_token_parses(last in vec(any::<u8>(), 0..12), reverse: bool) {
            let token = PageToken { last: last.into(), reverse };
            let text = token.to_string();
            prop_assert_eq!(text.parse::<PageToken>()?, token);
            for length in 0..text.len() {
                prop_assert!(text[..length].parse::<PageToken>().is_err());
            }
        }

        #[test]
        fn no_token_reaches_beyond_its_request(
            [start, end, last, key] in [vec(0..3_u8, 0..3), vec(0..3_u8, 0..3), vec(0..3_u8, 0..3), vec(0..3_u8, 0..3)],
            reverse: bool,
        ) {
            let token = PageToken { last: last.clone().into(), reverse };
            let request = PageRequest { reverse, ..PageRequest::range(start, end).after(Some(token)) };
            if let Ok(left) = request.remaining() {
                let follows = if reverse { key < last } else { key > last };
                prop_assert_eq!(left.is_some_and(|left| left.contains(&key)), follows && request.range.contains(&key));
            } else {
                prop_assert!(!request.range.contains(&last));
            }
        }
    }
}
