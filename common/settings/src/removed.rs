//! The settings that an earlier release accepted. They are refused with the step that replaces them.

use toml::Table;

/// Each name, and what the operator must do.
const REMOVED: &[(&str, &str)] = &[(
    "region.thrifty_from",
    "it had no effect, so delete it from the configuration file, `--set` and the Helm values",
)];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the setting {name} has been removed: {step}")]
pub struct RemovedSetting {
    name: &'static str,
    step: &'static str,
}

/// Fails if `section.field` has been removed.
pub fn check(name: &str) -> Result<(), RemovedSetting> {
    match REMOVED.iter().find(|(removed, _)| *removed == name) {
        Some(&(name, step)) => Err(RemovedSetting { name, step }),
        None => Ok(()),
    }
}

/// Fails if a parsed configuration file has a removed setting.
pub fn check_table(table: &Table) -> Result<(), RemovedSetting> {
    for (section, fields) in table {
        for field in fields.as_table().into_iter().flat_map(Table::keys) {
            check(&format!("{section}.{field}"))?;
        }
    }
    Ok(())
}
