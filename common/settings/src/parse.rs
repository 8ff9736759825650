//! Parses `section.field=value` assignments from `--set` and from online changes.

use toml::{Table, Value};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("{0}: use KEY=VALUE")]
    NoValue(String),
    #[error("{0}: names look like section.field")]
    NoSection(String),
    /// The configuration file uses the section's name for a plain value.
    #[error("{0}: the file has a value where a section belongs")]
    NoTable(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    /// `section.field`.
    pub name: String,
    pub value: Value,
}

impl Assignment {
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let (name, value) = split(text)?;
        let (name, value) = (name.trim(), value.trim());
        if !name.contains('.') {
            return Err(ParseError::NoSection(text.into()));
        }
        Ok(Self {
            name: name.into(),
            value: read(value),
        })
    }

    /// Stores the value in a parsed configuration file, overriding any existing one.
    pub fn put(self, table: &mut Table) -> Result<(), ParseError> {
        let Some((section, field)) = self.name.split_once('.') else {
            return Err(ParseError::NoSection(self.name));
        };
        let section = table
            .entry(section)
            .or_insert_with(|| Value::Table(Table::new()));
        let Value::Table(section) = section else {
            return Err(ParseError::NoTable(self.name));
        };
        section.insert(field.into(), self.value);
        Ok(())
    }
}

pub fn split(text: &str) -> Result<(&str, &str), ParseError> {
    text.split_once('=')
        .ok_or_else(|| ParseError::NoValue(text.into()))
}

/// Parses a TOML value and falls back to a string, so that sizes and durations need no quotes.
fn read(written: &str) -> Value {
    let document = format!("value = {written}").parse::<Table>().ok();
    document
        .filter(|table| table.len() == 1)
        .and_then(|mut table| table.remove("value"))
        .unwrap_or_else(|| Value::String(written.into()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_of_a_file_or_text() {
        let value = |text| Assignment::parse(text).unwrap().value;
        assert_eq!(value("region.split_keys=16"), Value::Integer(16));
        assert_eq!(
            value("region.split_size = 1MiB"),
            Value::String("1MiB".into())
        );
        assert_eq!(value("schedule.balance=true"), Value::Boolean(true));
        assert_eq!(value("store.addr=\"a\""), Value::String("a".into()));
        // A newline must not inject a second setting.
        let two = value("store.addr=1\nx = 2");
        assert_eq!(two, Value::String("1\nx = 2".into()));
        for bad in ["store.addr", "addr=1"] {
            assert!(Assignment::parse(bad).is_err(), "{bad}");
        }
    }
}
