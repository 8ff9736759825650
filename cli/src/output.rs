//! Writes results to standard output.
//!
//! A broken pipe, as in `yadkv ctl region | head -1`, is not an error. Any other write failure,
//! such as a full disk, is.

use crate::failure::{Context, Outcome};
use std::fmt::Display;
use std::io::{ErrorKind, Write};

/// Writes one line and flushes it.
pub(crate) fn say(line: impl Display) -> Outcome {
    say_to(&mut std::io::stdout().lock(), &line)
}

fn say_to(out: &mut dyn Write, line: &dyn Display) -> Outcome {
    still_read(writeln!(out, "{line}").and_then(|()| out.flush())).map(|_| ())
}

/// Checks the result of a write to standard output. Returns false if the reader has closed the
/// pipe.
pub(crate) fn still_read(written: std::io::Result<()>) -> Outcome<bool> {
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
    fn a_reader_may_leave_but_a_lost_line_is_an_error() {
        assert!(say_to(&mut Broken(ErrorKind::BrokenPipe), &"line").is_ok());
        assert!(say_to(&mut Broken(ErrorKind::StorageFull), &"line").is_err());
    }
}
