//! What a check reports.

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    Warning,
    Error,
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub check: &'static str,
    pub level: Level,
    pub message: String,
    pub advice: Option<&'static str>,
}

/// The findings of one check.
#[derive(Default)]
pub(crate) struct Report(pub(crate) Vec<(Level, String, &'static str)>);

impl Report {
    pub(crate) fn warn(&mut self, message: String, advice: &'static str) {
        self.0.push((Level::Warning, message, advice));
    }

    pub(crate) fn error(&mut self, message: String, advice: &'static str) {
        self.0.push((Level::Error, message, advice));
    }
}
