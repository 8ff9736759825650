//! The error type of all commands. `main` prints it and exits with code 1.

/// A one-line message that says what failed, where, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CliError(pub(crate) String);

pub type CliResult<T = ()> = Result<T, CliError>;

/// Adds context to an error.
pub trait Context<T> {
    /// Converts the error to the message `what: error`.
    fn context(self, what: impl std::fmt::Display) -> CliResult<T>;
}

impl<T, E: std::fmt::Display> Context<T> for Result<T, E> {
    fn context(self, what: impl std::fmt::Display) -> CliResult<T> {
        self.map_err(|error| CliError(format!("{what}: {error}")))
    }
}

impl From<yadkv_backup::Error> for CliError {
    fn from(error: yadkv_backup::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<yadkv_import::Error> for CliError {
    fn from(error: yadkv_import::Error) -> Self {
        Self(error.to_string())
    }
}
