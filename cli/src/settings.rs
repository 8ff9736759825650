//! Merges a TOML configuration file with `--set section.name=value` overrides.
//!
//! Overrides apply in order. The server's own configuration type then rejects unknown names and
//! out-of-range values.

use crate::error::{CliResult, Context};
use std::path::Path;
use toml::Table;
use yadkv_settings::parse::{self, Assignment};
use yadkv_settings::removed;

/// Reads the file, if there is one, and applies the overrides.
pub(crate) fn table(file: Option<&Path>, overrides: &[String]) -> CliResult<Table> {
    let mut table = match file {
        None => Table::new(),
        Some(path) => {
            let text = std::fs::read_to_string(path).context(path.display())?;
            text.parse().context(path.display())?
        }
    };
    for one in overrides {
        let put = Assignment::parse(one).and_then(|written| written.put(&mut table));
        put.context("--set")?;
    }
    removed::check_table(&table).context("configuration")?;
    Ok(table)
}

/// Splits `KEY=VALUE` into key and value.
pub(crate) fn split(one: &str) -> CliResult<(&str, &str)> {
    parse::split(one).context("--set")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_setting_is_refused_with_its_upgrade_step() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "[region]\nthrifty_from = 0\n").expect("it is writable");
        let overrides = ["region.thrifty_from=0".into()];
        for refused in [table(Some(file.path()), &[]), table(None, &overrides)] {
            let error = refused.expect_err("it is removed").to_string();
            assert!(
                error.contains(
                    "region.thrifty_from has been removed: it had no effect, so delete it"
                ),
                "{error}"
            );
        }
    }

    #[test]
    fn the_last_of_two_overrides_wins() {
        let overrides = [
            "store.memory=64MiB".into(),
            "store.memory=1GiB".into(),
            "store.workers=2".into(),
        ];
        let table = table(None, &overrides).expect("well formed");
        assert_eq!(
            table.to_string(),
            "[store]\nmemory = \"1GiB\"\nworkers = 2\n"
        );
        for (bad, message) in [
            ("store", "--set: store: use KEY=VALUE"),
            ("store=1", "--set: store=1: names look like section.field"),
        ] {
            let error = super::table(None, &[bad.into()]).expect_err("no setting");
            assert_eq!(error.to_string(), message);
        }
    }
}
