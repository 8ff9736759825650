//! The reasons why a file cannot be imported.

use std::fmt::Display;
use std::io;

/// A failure to read an import file. The message names the file, and the line if there is one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file could not be opened or read.
    #[error("{name}: {reason}")]
    Read { name: String, reason: io::Error },
    /// The file is not lines of text in the chosen encoding.
    #[error("{0}")]
    NotText(String),
    /// The user must correct the file or name its format.
    #[error("{0}")]
    Invalid(String),
}

pub type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    /// Returns a function that adds the file's name to an I/O error.
    pub(crate) fn reading(name: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |reason| Self::Read {
            name: name.to_string(),
            reason,
        }
    }
}
