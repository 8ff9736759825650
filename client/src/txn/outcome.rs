//! The token of a commit whose outcome is unknown, and the outcomes that it can have.
//!
//! The text of a token is `1-CLUSTER-KEYSPACE-START_TS-PRIMARY-CHECKSUM`. The keyspace is `v1` for API V1, and all else
//! is hexadecimal. The checksum covers the text before it: a damaged token would name a transaction that never existed,
//! which counts as aborted.

use crate::error::Error;
use crate::tso::Timestamp;
use bytes::Bytes;
use std::fmt;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: &str = "1";
const API_V1: &str = "v1";

/// Identifies a commit that has ended as [`Undetermined`](super::TransactionError::Undetermined). Any process can pass it
/// to [`TransactionClient::outcome`](super::TransactionClient::outcome). Its text contains one of the written keys.
///
/// ```no_run
/// # fn example(token: yadkv_client::CommitToken) -> Result<(), yadkv_client::Error> {
/// let saved = token.to_string();
/// assert_eq!(saved.parse::<yadkv_client::CommitToken>()?, token);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitToken {
    pub(super) cluster_id: u64,
    /// `None` for API V1.
    pub(super) keyspace: Option<u32>,
    pub(super) start: u64,
    /// The user key.
    pub(super) primary: Bytes,
}

/// The decided outcome of a commit. A commit never changes from one of the first two to the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// All writes have taken effect, at this timestamp.
    Committed(Timestamp),
    /// No write has taken effect, and none can any longer. The work may be repeated.
    Aborted,
    /// GC or a restore may have removed the record of a commit. The transaction can no longer commit, so the keys that
    /// it would have written now show whether it has.
    TooOldToKnow,
}

fn checksum(text: &str) -> String {
    format!("{:08x}", xxh3_64(text.as_bytes()) as u32)
}

impl fmt::Display for CommitToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keyspace = self
            .keyspace
            .map_or(API_V1.to_owned(), |id| format!("{id:x}"));
        let primary = hex::encode(&self.primary);
        let text = format!(
            "{FORMAT}-{:x}-{keyspace}-{:x}-{primary}",
            self.cluster_id, self.start
        );
        write!(formatter, "{text}-{}", checksum(&text))
    }
}

impl FromStr for CommitToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse(text.trim()).ok_or_else(|| Error::Refused {
            call: "commit token",
            reason:
                "the token is damaged or incomplete: copy all of it from the error of the commit"
                    .into(),
        })
    }
}

fn parse(text: &str) -> Option<CommitToken> {
    let (text, _) = text
        .rsplit_once('-')
        .filter(|(text, sum)| *sum == checksum(text))?;
    let [FORMAT, cluster_id, keyspace, start, primary] = text.split('-').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let keyspace = match keyspace {
        API_V1 => None,
        id => Some(
            u32::from_str_radix(id, 16)
                .ok()
                .filter(|id| *id < 1 << 24)?,
        ),
    };
    Some(CommitToken {
        cluster_id: u64::from_str_radix(cluster_id, 16).ok()?,
        keyspace,
        start: u64::from_str_radix(start, 16).ok()?,
        primary: hex::decode(primary).ok()?.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_text_is_pinned() {
        let token = CommitToken {
            cluster_id: 42,
            keyspace: Some(7),
            start: 1 << 40,
            primary: "ada".into(),
        };
        assert_eq!(token.to_string(), "1-2a-7-10000000000-616461-7bb69d63");
    }

    proptest! {
        #[test]
        fn a_token_survives_its_text_and_a_damaged_one_is_refused(
            cluster_id: u64,
            keyspace in prop::option::of(0..1u32 << 24),
            start: u64,
            primary: Vec<u8>,
            place: prop::sample::Index,
            other in "[0-9a-fv-]",
        ) {
            let token = CommitToken { cluster_id, keyspace, start, primary: primary.into() };
            let text = token.to_string();
            prop_assert_eq!(format!(" {text}\r\n").parse(), Ok(token));
            let place = place.index(text.len());
            prop_assert_eq!(parse(&text[..place]), None);
            let mut changed = text.clone();
            changed.replace_range(place..=place, &other);
            prop_assert!(changed == text || parse(&changed).is_none());
        }

        #[test]
        fn any_text_with_a_right_checksum_is_parsed_without_a_panic(text in "[0-9a-gv\\-é+]{0,30}") {
            if let Some(token) = parse(&format!("{text}-{}", checksum(&text))) {
                prop_assert_eq!(parse(&token.to_string()), Some(token));
            }
        }
    }
}
