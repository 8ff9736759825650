//! Human-readable formatting of tables, sizes and times.

use crate::error::CliResult;
use crate::output::print_line;
use bytesize::ByteSize;
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt::Display;
use yadkv_admin_api::units;

/// A command's output in both formats.
pub(crate) struct Output {
    /// The objects that `--json` prints.
    pub(crate) rows: Vec<Value>,
    /// Human-readable lines. If `None`, each row is printed as `name=value` pairs.
    pub(crate) human_lines: Option<Vec<String>>,
}

impl Output {
    pub(crate) fn rows(rows: Vec<Value>) -> Self {
        Self {
            rows,
            human_lines: None,
        }
    }

    pub(crate) fn print(&self, json: bool) -> CliResult {
        match &self.human_lines {
            _ if json => self.rows.iter().try_for_each(print_line),
            Some(lines) => lines.iter().try_for_each(print_line),
            None => self.rows.iter().map(line).try_for_each(print_line),
        }
    }

    pub(crate) fn both(rows: Vec<Value>, human_lines: Vec<String>) -> Self {
        Self {
            rows,
            human_lines: Some(human_lines),
        }
    }
}

/// Converts a response to a row of `--json`, in which the members of the object `changes` are added or replaced.
pub(crate) fn amended(response: &impl Serialize, changes: Value) -> Value {
    let mut row = json!(response);
    if let (Value::Object(row), Value::Object(changes)) = (&mut row, changes) {
        row.extend(changes);
    }
    row
}

/// Converts responses to the rows of `--json`.
pub(crate) fn json_rows(responses: &[impl Serialize]) -> Vec<Value> {
    responses.iter().map(|response| json!(response)).collect()
}

/// Formats an object as `name=value` pairs.
pub(crate) fn line(row: &Value) -> String {
    let fields = row.as_object().into_iter().flatten();
    fields
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect::<Vec<_>>()
        .join("  ")
}

/// Formats a value, with `-` for null or an empty string.
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) if text.is_empty() => "-".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats a value, with `-` for an empty string.
pub(crate) fn cell(value: impl Display) -> String {
    let text = value.to_string();
    if text.is_empty() { "-".into() } else { text }
}

/// Formats a value, with `-` for `None` or an empty string.
pub(crate) fn optional(value: Option<impl Display>) -> String {
    value.map_or("-".into(), cell)
}

/// Aligns rows under their column headers, without trailing spaces.
pub(crate) fn columns(names: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(names).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().into()).collect()
}

/// Formats a value and truncates it to 40 characters.
pub(crate) fn truncated(value: &str) -> String {
    const CHARS_MAX: usize = 40;
    let text = cell(value);
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Formats a byte count, such as `1.5 GiB`.
pub(crate) fn bytes(bytes: impl Into<Option<u64>>) -> String {
    optional(bytes.into().map(ByteSize))
}

/// Formats a number of seconds, such as `3 h 5 min`.
pub(crate) fn duration(seconds: impl Into<Option<f64>>) -> String {
    optional(seconds.into().map(units::duration))
}

/// Formats a whole number of seconds like [`duration`].
pub(crate) fn whole_duration(seconds: Option<u64>) -> String {
    duration(seconds.map(|seconds| seconds as f64))
}

/// Formats a ratio, such as `104 %`.
pub(crate) fn percent(ratio: Option<f64>) -> String {
    optional(ratio.map(|ratio| format!("{:.0} %", 100.0 * ratio)))
}

/// Formats a load, such as `310 gets/s`. PD weighs every other request as an equivalent number of
/// gets.
pub(crate) fn load(load: impl Into<Option<u64>>) -> String {
    optional(load.into().map(|load| format!("{load} gets/s")))
}

/// Formats a Unix time in seconds, such as `2024-02-29 12:00:00Z`.
pub(crate) fn date_time(seconds: impl Into<Option<u64>>) -> String {
    let seconds = seconds.into().filter(|seconds| *seconds > 0);
    let time =
        seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds.try_into().ok()?).ok());
    optional(time.map(|time| time.strftime("%Y-%m-%d %H:%M:%SZ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_durations_and_dates() {
        for (value, shown) in [
            (Some(0), "0 B"),
            (Some(1023), "1023 B"),
            (Some(1536), "1.5 KiB"),
            (Some(1u64 << 40), "1.0 TiB"),
            (Some(u64::MAX), "16.0 EiB"),
            (None, "-"),
        ] {
            assert_eq!(bytes(value), shown);
        }
        for (value, shown) in [
            (Some(0.25), "0.2 s"),
            (Some(59.0), "59 s"),
            (Some(3599.9), "59 min 59 s"),
            (Some(7260.0), "2 h 1 min"),
            (Some(90_000.0), "1 d 1 h"),
            (None, "-"),
        ] {
            assert_eq!(duration(value), shown);
        }
        for (value, shown) in [
            (Some(1), "1970-01-01 00:00:01Z"),
            (Some(951_782_400), "2000-02-29 00:00:00Z"),
            (Some(1_709_251_199), "2024-02-29 23:59:59Z"),
            (Some(1_735_689_600), "2025-01-01 00:00:00Z"),
            (Some(4_102_444_799u64), "2099-12-31 23:59:59Z"),
            (Some(0), "-"),
        ] {
            assert_eq!(date_time(value), shown);
        }
    }

    #[test]
    fn long_texts_are_truncated() {
        assert_eq!(truncated(&"é".repeat(40)), "é".repeat(40));
        assert_eq!(truncated(&"é".repeat(41)), "é".repeat(40) + "…");
    }

    #[test]
    fn columns_fit_their_content() {
        let rows = [
            vec!["1".to_owned(), "Üp".into()],
            vec!["100".into(), String::new()],
        ];
        let lines = columns(&["ID", "STATE"], &rows);
        assert_eq!(lines, ["ID   STATE", "1    Üp", "100"]);
        let wide = [vec!["東京".to_owned(), "up".into()]];
        assert_eq!(columns(&["", ""], &wide), ["", "東京  up"]);
    }
}
