//! Writes results to standard output, and messages to standard error.
//!
//! A broken pipe, as in `yadkv ctl region | head -1`, is not an error. Any other failure to write a
//! result, such as a full disk, is.

use crate::error::{CliResult, Context};
use std::fmt::Display;
use std::io::{ErrorKind, Write};

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that fails.
macro_rules! notice {
    ($($format:tt)*) => {
        $crate::output::write_to_stderr(format_args!("{}\n", format_args!($($format)*)))
    };
}
pub(crate) use notice;

pub(crate) fn write_to_stderr(text: impl Display) {
    // There is no other place to report this failure, and the work must not stop halfway for it.
    let _ = write!(std::io::stderr(), "{text}");
}

/// Writes one line and flushes it.
pub fn print_line(line: impl Display) -> CliResult {
    write_line(&mut std::io::stdout().lock(), &line)
}

fn write_line(out: &mut dyn Write, line: &dyn Display) -> CliResult {
    ignore_broken_pipe(writeln!(out, "{line}").and_then(|()| out.flush())).map(|_| ())
}

/// Checks the result of a write to standard output. Returns false if the reader has closed the
/// pipe.
pub(crate) fn ignore_broken_pipe(written: std::io::Result<()>) -> CliResult<bool> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.context("standard output").map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    struct Broken(ErrorKind);

    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn only_a_broken_pipe_is_ignored() {
        assert!(write_line(&mut Broken(ErrorKind::BrokenPipe), &"line").is_ok());
        assert!(write_line(&mut Broken(ErrorKind::StorageFull), &"line").is_err());
    }
}
