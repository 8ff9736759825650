//! The bytes of a repository's objects. The golden repositories in `tests/cluster/data` pin them.
//!
//! Rows are stored in [`data_file`]s, and everything else in [`record`]s. Both parsers take untrusted
//! input: they check every length against a limit before they allocate.

pub mod data_file;
pub mod record;

/// The format that this release writes. A reader refuses a higher one.
///
/// | format | adds |
/// |---|---|
/// | 1 | full backups |
/// | 2 | change files, exact raw bases, and incremental and continuous backups |
pub const FORMAT: u32 = 2;

/// The reason why bytes cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("it has format {0}, but this release reads format {FORMAT}: use a later release")]
    TooNew(u32),
}

impl FormatError {
    /// Converts the error to one that names the object.
    pub(crate) fn at(self, object: &str) -> crate::Error {
        match self {
            Self::Malformed(reason) => crate::Error::corrupt(object, reason),
            Self::TooNew(_) => crate::Error::Refused(format!("cannot read {object}: {self}")),
        }
    }
}

fn check_format(format: u32) -> Result<(), FormatError> {
    match format {
        1..=FORMAT => Ok(()),
        0 => Err(FormatError::Malformed("it has no format number")),
        newer => Err(FormatError::TooNew(newer)),
    }
}
