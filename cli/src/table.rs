//! Human-readable formatting of tables, sizes and times.

use crate::error::CliResult;
use crate::output::print_line;
use serde_json::Value;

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

/// Aligns rows under their column headers, without trailing spaces.
pub(crate) fn columns(names: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let own = names.iter().map(ToString::to_string).collect();
    let all: Vec<&Vec<String>> = std::iter::once(&own).chain(rows).collect();
    let width = |column: usize| {
        let cells = all.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..names.len()).map(width).collect();
    let show = |row: &&Vec<String>| {
        let cells = row.iter().zip(&widths);
        let cells: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    };
    all.iter().map(show).collect()
}

/// Formats a value and truncates it to 40 characters.
pub(crate) fn truncated(value: &Value) -> String {
    const CHARS_MAX: usize = 40;
    let text = text(value);
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Formats a byte count, such as `1.5 GiB`.
pub(crate) fn bytes(value: &Value) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    let Some(bytes) = value.as_u64() else {
        return text(value);
    };
    let mut size = bytes as f64;
    let mut shown = format!("{bytes} B");
    for unit in UNITS {
        if size < 1024.0 {
            break;
        }
        size /= 1024.0;
        shown = format!("{size:.1} {unit}");
    }
    shown
}

/// Formats a number of seconds, such as `3 h 5 min`.
pub(crate) fn duration(value: &Value) -> String {
    let Some(seconds) = value.as_f64() else {
        return text(value);
    };
    let whole = seconds as u64;
    match whole {
        0..10 => format!("{seconds:.1} s"),
        10..60 => format!("{whole} s"),
        60..3600 => format!("{} min {} s", whole / 60, whole % 60),
        3600..86_400 => format!("{} h {} min", whole / 3600, whole / 60 % 60),
        _ => format!("{} d {} h", whole / 86_400, whole / 3600 % 24),
    }
}

/// Formats a load, such as `310 gets/s`. PD weighs every other request as an equivalent number of
/// gets.
pub(crate) fn load(value: &Value) -> String {
    match value.as_u64() {
        Some(load) => format!("{load} gets/s"),
        None => text(value),
    }
}

/// Formats a Unix time in seconds, such as `2024-02-29 12:00:00Z`.
pub(crate) fn date_time(value: &Value) -> String {
    let seconds = value.as_i64().filter(|seconds| *seconds > 0);
    match seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok()) {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%SZ").to_string(),
        None => text(&Value::Null),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn formats_sizes_durations_and_dates() {
        for (value, shown) in [
            (json!(0), "0 B"),
            (json!(1023), "1023 B"),
            (json!(1536), "1.5 KiB"),
            (json!(1u64 << 40), "1.0 TiB"),
            (json!(u64::MAX), "16384.0 PiB"),
            (Value::Null, "-"),
        ] {
            assert_eq!(bytes(&value), shown);
        }
        for (value, shown) in [
            (json!(0.25), "0.2 s"),
            (json!(59), "59 s"),
            (json!(3599.9), "59 min 59 s"),
            (json!(7260), "2 h 1 min"),
            (json!(90_000), "1 d 1 h"),
            (Value::Null, "-"),
        ] {
            assert_eq!(duration(&value), shown);
        }
        for (value, shown) in [
            (json!(1), "1970-01-01 00:00:01Z"),
            (json!(951_782_400), "2000-02-29 00:00:00Z"),
            (json!(1_709_251_199), "2024-02-29 23:59:59Z"),
            (json!(1_735_689_600), "2025-01-01 00:00:00Z"),
            (json!(4_102_444_799u64), "2099-12-31 23:59:59Z"),
            (json!(0), "-"),
        ] {
            assert_eq!(date_time(&value), shown);
        }
    }

    #[test]
    fn long_texts_are_truncated() {
        assert_eq!(truncated(&json!("é".repeat(40))), "é".repeat(40));
        assert_eq!(truncated(&json!("é".repeat(41))), "é".repeat(40) + "…");
    }

    #[test]
    fn columns_fit_their_content() {
        let rows = [
            vec!["1".to_owned(), "Üp".into()],
            vec!["100".into(), String::new()],
        ];
        let lines = columns(&["ID", "STATE"], &rows);
        assert_eq!(lines, ["ID   STATE", "1    Üp", "100"]);
    }
}
