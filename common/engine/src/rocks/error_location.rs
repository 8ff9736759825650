//! Extracts the file and offset from RocksDB's error messages, which are plain text. If a message
//! names no file, the location is the database directory.

use crate::Error;
use rocksdb::ErrorKind;
use std::path::Path;

/// Converts an error from opening the database.
pub(super) fn open_error(directory: &Path, error: &rocksdb::Error) -> Error {
    let text = error.to_string();
    if error.kind() == ErrorKind::Corruption {
        return corruption_error(directory, error);
    }
    let locked = text.contains("LOCK") && text.contains("lock");
    Error::Open {
        directory: directory.display().to_string(),
        reason: if locked {
            format!(
                "it is in use by a process that is still running; stop that process first \
                 ({text})"
            )
        } else {
            text
        },
    }
}

/// Builds a corruption error with the file and offset.
pub(super) fn corruption_error(directory: &Path, error: &rocksdb::Error) -> Error {
    let text = error.to_string();
    Error::Corrupt {
        place: location_in(&directory.display().to_string(), &text),
        reason: text,
    }
}

/// Returns the name of the SST file that a message mentions, without its directory.
pub(super) fn sst_name_in(text: &str) -> Option<String> {
    let words = text.split_whitespace();
    let mut words = words.map(|word| word.trim_matches(|mark: char| ":;,()\"'".contains(mark)));
    let path = words.find(|word| word.ends_with(".sst"))?;
    path.rsplit('/').next().map(str::to_owned)
}

/// Returns whether an error reports corruption in a blob file.
pub(super) fn is_blob_corruption(error: &rocksdb::Error) -> bool {
    let text = error.as_ref();
    error.kind() == ErrorKind::Corruption
        && sst_name_in(text).is_none()
        && text.to_lowercase().contains("blob")
}

/// Finds `DIRECTORY/FILE [... offset N]` in a message.
fn location_in(directory: &str, text: &str) -> String {
    let file = text
        .split_whitespace()
        .map(|word| word.trim_matches(|mark: char| ":;,()\"'".contains(mark)))
        .find(|word| {
            word.ends_with(".sst")
                || word.ends_with(".blob")
                || word.contains("MANIFEST-")
                || word.ends_with("CURRENT")
        });
    let offset = text.split_once("offset ").map(|(_, rest)| {
        rest.chars()
            .take_while(char::is_ascii_digit)
            .collect::<String>()
    });
    let file = match file {
        None => return directory.to_owned(),
        Some(file) if file.starts_with('/') && !file.starts_with(directory) => {
            // Some messages give a path that is relative to the directory but starts with a slash.
            format!("{directory}{file}")
        }
        Some(file) if file.starts_with(directory) => file.to_owned(),
        Some(file) => format!("{directory}/{file}"),
    };
    match offset {
        Some(offset) if !offset.is_empty() => format!("{file} offset {offset}"),
        _ => file,
    }
}

#[cfg(test)]
mod tests {
    use super::{location_in, sst_name_in};

    #[test]
    fn location_is_parsed_from_rocksdb_errors() {
        let cases = [
            (
                "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in /d/kv/000012.sst offset 77 size 4001",
                "/d/kv/000012.sst offset 77",
            ),
            (
                "Corruption: Can't access /000009.sst: IO error",
                "/d/kv/000009.sst",
            ),
            ("Corruption: checksum mismatch", "/d/kv"),
        ];
        for (text, place) in cases {
            assert_eq!(location_in("/d/kv", text), place);
        }
        assert_eq!(sst_name_in(cases[0].0), Some("000012.sst".into()));
        assert_eq!(sst_name_in(cases[2].0), None);
    }
}
