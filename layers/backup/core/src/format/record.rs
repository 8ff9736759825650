//! A record: one protobuf message with a checksum. Manifests, indexes and cluster metadata are records.
//!
//! Its bytes are a [frame](yadkv_util::frame) with the repository's [`FORMAT`].

use super::FormatError::{self, Malformed};
use super::{FORMAT, check_format};
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use yadkv_proto::backuppb::{ClusterMetadata, Index, Manifest, ObjectList};

/// The largest record.
pub const RECORD_BYTES_MAX: u64 = 16 << 20;
/// The limit on the messages and strings in a record's lists. Two bytes can encode one that takes a
/// hundred times as much memory, so the size limit alone would not be enough.
const ENTRIES_MAX: usize = 200_000;

/// The fields of a message that contain lists, by their numbers.
pub struct Nested(&'static [(u32, Nested)]);

const FLAT: Nested = Nested(&[]);
/// A backup's selection, those of its windows, and its omitted key spaces.
const BACKUP: Nested = Nested(&[(6, FLAT), (16, Nested(&[(1, FLAT)])), (20, FLAT)]);

/// A message that is stored as a record.
pub trait Record: Message + Default {
    const NESTED: Nested;
}

impl Record for Manifest {
    /// The removed and the listed backups.
    const NESTED: Nested = Nested(&[(4, Nested(&[(3, BACKUP)])), (5, BACKUP)]);
}

impl Record for Index {
    const NESTED: Nested = FLAT;
}

impl Record for ObjectList {
    const NESTED: Nested = FLAT;
}

impl Record for ClusterMetadata {
    /// The rules, and their three lists of label constraints.
    const NESTED: Nested = Nested(&[(3, Nested(&[(5, FLAT), (6, FLAT), (8, FLAT)]))]);
}

/// Encodes a record. It fails if [`decode`] would refuse the result.
pub fn encode<R: Record>(record: &R) -> Result<Bytes, FormatError> {
    let message = record.encode_to_vec();
    check_limits::<R>(&message)?;
    Ok(frame(&message))
}

pub fn decode<R: Record>(bytes: Bytes) -> Result<R, FormatError> {
    let message = unframe(bytes)?;
    check_limits::<R>(&message)?;
    R::decode(message).map_err(|_| Malformed("its message cannot be decoded"))
}

/// Adds the magic number, the checksum and the format.
pub fn frame(body: &[u8]) -> Bytes {
    yadkv_util::frame::encode(FORMAT, body).into()
}

/// Checks and removes what [`frame`] has added.
pub fn unframe(bytes: Bytes) -> Result<Bytes, FormatError> {
    let (format, body) = yadkv_util::frame::decode(&bytes).map_err(Malformed)?;
    check_format(format)?;
    Ok(bytes.slice_ref(body))
}

fn check_limits<R: Record>(message: &[u8]) -> Result<(), FormatError> {
    let entries = count_entries(message, &R::NESTED);
    let entries = entries.ok_or(Malformed("its message cannot be decoded"))?;
    let framed_bytes = yadkv_util::frame::HEADER_BYTES + message.len();
    if entries <= ENTRIES_MAX && framed_bytes as u64 <= RECORD_BYTES_MAX {
        Ok(())
    } else {
        Err(Malformed("it exceeds 16 MiB or 200,000 entries"))
    }
}

/// Counts the length-delimited fields without allocating. Returns `None` for invalid protobuf.
fn count_entries(mut message: &[u8], nested: &Nested) -> Option<usize> {
    let mut entries = 0;
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut message).ok().map(|_| 0)?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::LengthDelimited => decode_varint(&mut message).ok()?,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let field = message.split_off(..usize::try_from(length).ok()?)?;
        if wire_type == WireType::LengthDelimited {
            let inner = nested.0.iter().find(|(nested, _)| *nested == number);
            entries += 1 + inner.map_or(Some(0), |(_, inner)| count_entries(field, inner))?;
        }
    }
    Some(entries)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use yadkv_proto::backuppb::{Backup, Object, Selection, Window};
    use yadkv_proto::storagepb::{Place, Rule};

    fn manifest(backup: Backup) -> Manifest {
        Manifest {
            backups: vec![backup],
            ..Manifest::default()
        }
    }

    proptest! {
        #[test]
        fn a_record_round_trips_and_detects_any_change(id: u64, schedule: String, mask in 1..=255_u8) {
            let manifest = manifest(Backup { id, schedule, ..Backup::default() });
            let bytes = encode(&manifest).unwrap();
            prop_assert_eq!(decode(bytes.clone()), Ok(manifest));
            for position in 0..bytes.len() {
                let mut changed = bytes.to_vec();
                changed[position] ^= mask;
                let is_malformed = |bytes| matches!(decode::<Manifest>(bytes), Err(Malformed(_)));
                prop_assert!(is_malformed(changed.into()) && is_malformed(bytes.slice(..position)));
            }
        }

        #[test]
        fn a_decoded_message_has_no_more_backups_than_were_counted(message in vec(0..48_u8, 0..32)) {
            if let Ok(manifest) = decode::<Manifest>(frame(&message)) {
                let indexes: usize = manifest.backups.iter().map(|one| 1 + one.indexes.len()).sum();
                prop_assert!(Some(indexes) <= count_entries(&message, &Manifest::NESTED));
            }
        }
    }

    #[test]
    fn every_list_counts_towards_the_limit() {
        fn is_refused<R: Record>(record: R) -> bool {
            decode::<R>(frame(&record.encode_to_vec())).is_err() && encode(&record).is_err()
        }
        let names = vec![String::new(); ENTRIES_MAX];
        assert!(is_refused(manifest(Backup {
            indexes: vec![Object::default(); ENTRIES_MAX],
            ..Backup::default()
        })));
        assert!(is_refused(manifest(Backup {
            selection: Some(Selection {
                keyspaces: names.clone(),
                v1: false
            }),
            ..Backup::default()
        })));
        assert!(is_refused(manifest(Backup {
            windows: vec![Window {
                selection: Some(Selection {
                    keyspaces: names.clone(),
                    v1: false
                }),
                ..Window::default()
            }],
            ..Backup::default()
        })));
        let lists: [fn(&mut Rule) -> &mut Vec<Place>; 3] = [
            |rule| &mut rule.stores,
            |rule| &mut rule.leaders,
            |rule| &mut rule.learner_stores,
        ];
        for list in lists {
            let mut rule = Rule::default();
            list(&mut rule).push(Place {
                level: String::new(),
                values: names.clone(),
            });
            assert!(is_refused(ClusterMetadata {
                rules: vec![rule],
                ..Default::default()
            }));
        }
    }

    #[test]
    fn a_newer_format_is_told_apart_from_corruption() {
        let body = 3_u32.to_le_bytes();
        let bytes = [b"YADKVREC", &crc32c::crc32c(&body).to_le_bytes()[..], &body].concat();
        assert_eq!(decode::<Index>(bytes.into()), Err(FormatError::TooNew(3)));
    }
}
