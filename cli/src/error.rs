//! The result of all commands. `main` prints an error and exits with code 1.

/// An error is one line that says what failed, where, and what to do.
pub type CliResult<T = ()> = anyhow::Result<T>;

/// Adds context to an error.
///
/// `anyhow::Context` builds a chain instead. Printing that would repeat each cause, because the
/// libraries' messages already contain their sources.
pub trait Context<T> {
    /// Converts the error to the message `what: error`.
    fn context(self, what: impl std::fmt::Display) -> CliResult<T>;
}

impl<T, E: std::fmt::Display> Context<T> for Result<T, E> {
    fn context(self, what: impl std::fmt::Display) -> CliResult<T> {
        self.map_err(|error| anyhow::anyhow!("{what}: {error}"))
    }
}
