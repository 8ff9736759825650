//! Parses `store.labels`, the location labels that the store sends to PD on every start. Names are
//! unique, and case is preserved.

use yadkv_proto::metapb::StoreLabel;
use yadkv_storage_core::config::{ConfigError, check};

pub const LABELS_MAX: usize = 16;

/// Reads `NAME=VALUE,NAME=VALUE`; the error names the first label that is wrong.
pub fn parse(text: &str) -> Result<Vec<StoreLabel>, ConfigError> {
    let mut labels: Vec<StoreLabel> = Vec::new();
    if text.trim().is_empty() {
        return Ok(labels);
    }
    for label in text.split(',') {
        let require =
            |ok, allowed| check(ok, "store.labels", format!("{:?}", label.trim()), allowed);
        require(labels.len() < LABELS_MAX, "at most 16 labels")?;
        let (key, value) = label.split_once('=').unwrap_or_default();
        let key = key.trim();
        let value = value.trim();
        require(
            !key.is_empty() && !value.is_empty(),
            "NAME=VALUE, neither of them empty, with a comma between two labels",
        )?;
        require(
            key.chars().chain(value.chars()).all(is_allowed),
            "names and values of the letters a to z and A to Z, digits, -, _, . and /",
        )?;
        require(
            labels.iter().all(|other| other.key != key),
            "each name once",
        )?;
        labels.push(StoreLabel {
            key: key.into(),
            value: value.into(),
        });
    }
    Ok(labels)
}

fn is_allowed(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_./".contains(letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted(text: &str) -> Result<String, String> {
        let labels = parse(text).map_err(|error| error.to_string())?;
        let labels = labels
            .iter()
            .map(|label| format!("{}:{}", label.key, label.value));
        Ok(labels.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn labels_are_taken_as_typed_without_the_spaces_around() {
        for (text, expected) in [
            ("", ""),
            ("  ", ""),
            ("zone=a,rack=3,host=h7", "zone:a rack:3 host:h7"),
            (
                " zone = eu-west_1.a/b ,Zone=A ",
                "zone:eu-west_1.a/b Zone:A",
            ),
        ] {
            assert_eq!(formatted(text).as_deref(), Ok(expected), "{text:?}");
        }
        let most: Vec<_> = (0..16).map(|number| format!("n{number}=v")).collect();
        assert_eq!(parse(&most.join(",")).map(|labels| labels.len()), Ok(16));
    }

    #[test]
    fn error_names_the_label_and_the_allowed_form() {
        let many: Vec<_> = (0..17).map(|number| format!("n{number}=v")).collect();
        for (text, label, allowed) in [
            ("zone=a,rack", "rack", "NAME=VALUE"),
            ("zone=a,", "", "NAME=VALUE"),
            ("=a", "=a", "NAME=VALUE"),
            ("zone=a,rack= ", "rack=", "NAME=VALUE"),
            ("zone=a, zone=b", "zone=b", "each name once"),
            ("zone=a b", "zone=a b", "letters a to z"),
            ("zone=a=b", "zone=a=b", "letters a to z"),
            ("zone=ä", "zone=ä", "letters a to z"),
            (&many.join(","), "n16=v", "at most 16"),
        ] {
            let rejected = formatted(text).expect_err(text);
            let named = format!("store.labels = {label:?} is not allowed: use ");
            assert!(rejected.starts_with(&named), "{rejected}");
            assert!(rejected.contains(allowed), "{rejected}");
        }
    }
}
