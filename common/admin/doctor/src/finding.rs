//! What a check reports.

use crate::runbook::Runbook;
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

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub check: &'static str,
    pub level: Level,
    pub message: String,
    pub advice: Option<&'static str>,
    pub runbook: Option<Runbook>,
    /// The server that it concerns, such as `store 4` or `pd 1`.
    pub server: Option<String>,
}

impl Finding {
    /// Returns whether something has gone wrong. The other warnings recommend a better setup, such as a third host.
    pub fn is_problem(&self) -> bool {
        self.level == Level::Error || self.runbook.is_some()
    }
}

/// Collects the findings of one check after another.
#[derive(Default)]
pub(crate) struct Report {
    check: &'static str,
    pub(crate) findings: Vec<Finding>,
}

/// A finding that still needs its level and its texts.
#[must_use]
pub(crate) struct Draft<'a> {
    report: &'a mut Report,
    runbook: Option<Runbook>,
    server: Option<String>,
}

impl Report {
    /// Runs a check, which returns what it has seen. That is the finding if it reports no other.
    pub(crate) fn run(&mut self, check: &'static str, inspect: impl FnOnce(&mut Self) -> String) {
        self.check = check;
        let before = self.findings.len();
        let message = inspect(self);
        if self.findings.len() == before {
            self.draft().add(Level::Ok, message, None);
        }
    }

    fn draft(&mut self) -> Draft<'_> {
        Draft {
            report: self,
            runbook: None,
            server: None,
        }
    }

    pub(crate) fn about(&mut self, server: &str) -> Draft<'_> {
        Draft {
            server: Some(server.to_owned()),
            ..self.draft()
        }
    }

    pub(crate) fn see(&mut self, runbook: Runbook) -> Draft<'_> {
        self.draft().see(runbook)
    }

    pub(crate) fn warn(&mut self, message: String, advice: &'static str) {
        self.draft().warn(message, advice);
    }

    pub(crate) fn error(&mut self, message: String, advice: &'static str) {
        self.draft().error(message, advice);
    }
}

impl Draft<'_> {
    pub(crate) fn see(mut self, runbook: Runbook) -> Self {
        self.runbook = Some(runbook);
        self
    }

    pub(crate) fn warn(self, message: String, advice: &'static str) {
        self.add(Level::Warning, message, Some(advice));
    }

    pub(crate) fn error(self, message: String, advice: &'static str) {
        self.add(Level::Error, message, Some(advice));
    }

    fn add(self, level: Level, message: String, advice: Option<&'static str>) {
        self.report.findings.push(Finding {
            check: self.report.check,
            level,
            message,
            advice,
            runbook: self.runbook,
            server: self.server,
        });
    }
}
