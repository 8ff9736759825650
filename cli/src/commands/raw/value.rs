//! Reads values from arguments, files or standard input, and prints them.
//!
//! An argument is stored byte for byte unless `--escaped` is given. Files and standard input are
//! never unescaped, and reading them stops with an error beyond [`VALUE_BYTES_MAX`].

use crate::error::{CliResult, Context};
use crate::output::{ignore_broken_pipe, notice};
use crate::text::{show, unescape_bytes};
use anyhow::{anyhow, bail};
use clap::Args;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Larger than any value that a store can be configured to accept.
const VALUE_BYTES_MAX: u64 = 64 << 20;

/// The flag that controls escapes in value arguments.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct EscapeArgs {
    /// Interpret escapes in values as `get` and `scan` print them: \t \n \r \\ and \xNN. By default
    /// a backslash is an ordinary character.
    #[arg(long)]
    pub(super) escaped: bool,
}

impl EscapeArgs {
    /// Converts a value argument to bytes.
    pub(crate) fn read(self, typed: &OsStr) -> CliResult<Vec<u8>> {
        let typed = typed.as_bytes();
        if self.escaped {
            return unescape_bytes(typed).map_err(|position| {
                let typed = String::from_utf8_lossy(typed);
                let help = "use \\t \\n \\r \\\\ or \\xNN, or omit --escaped";
                anyhow!("{typed:?}: bad escape at byte {position}: {help}")
            });
        }
        if has_hex_escape(typed) {
            notice!(
                "yadkv: the value is used verbatim, with \\xNN as four characters; --escaped makes it a byte"
            );
        }
        Ok(typed.to_vec())
    }
}

/// Returns whether the text contains `\xNN`, which is rarely meant literally.
fn has_hex_escape(typed: &[u8]) -> bool {
    let is_byte =
        |four: &[u8]| four.starts_with(b"\\x") && four[2..].iter().all(u8::is_ascii_hexdigit);
    typed.windows(4).any(is_byte)
}

/// Returns the value for `put` from its argument, standard input or a file.
pub(crate) fn given(
    value: Option<&OsStr>,
    file: Option<&Path>,
    typed: EscapeArgs,
) -> CliResult<Vec<u8>> {
    match (value, file) {
        (_, Some(file)) => {
            let name = file.display();
            whole(File::open(file).context(&name)?, &name.to_string())
        }
        (Some(value), None) if value == "-" && !typed.escaped => {
            let input = std::io::stdin();
            if input.is_terminal() {
                notice!("yadkv: type the value; Ctrl-D at the beginning of a line ends it");
            }
            whole(input, "standard input")
        }
        (Some(value), None) => typed.read(value),
        (None, None) => Err(anyhow!("the value is missing")),
    }
}

fn whole(from: impl Read, name: &str) -> CliResult<Vec<u8>> {
    let mut value = Vec::new();
    let mut limited = from.take(VALUE_BYTES_MAX + 1);
    limited.read_to_end(&mut value).context(name)?;
    if value.len() as u64 > VALUE_BYTES_MAX {
        let most = VALUE_BYTES_MAX >> 20;
        bail!("{name}: the value is too large (more than {most} MiB)");
    }
    Ok(value)
}

/// Prints a value, either verbatim or escaped and followed by a newline.
pub(crate) fn print(value: &[u8], verbatim: bool) -> CliResult {
    let mut out = std::io::stdout().lock();
    if verbatim {
        return ignore_broken_pipe(out.write_all(value).and_then(|()| out.flush())).map(|_| ());
    }
    let text = show(value);
    ignore_broken_pipe(writeln!(out, "{text}").and_then(|()| out.flush()))?;
    if text.as_bytes() != value && out.is_terminal() {
        notice!("yadkv: shown with escapes, \\ as \\\\; --raw prints the exact bytes");
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const PLAIN: EscapeArgs = EscapeArgs { escaped: false };
    const ESCAPED: EscapeArgs = EscapeArgs { escaped: true };

    #[test]
    fn values_are_verbatim_unless_escaped() {
        for text in [r#"{"a":"x\ny"}"#, r"C:\Users\new", r"\", r"\x00", "é\t"] {
            assert_eq!(PLAIN.read(text.as_ref()).unwrap(), text.as_bytes());
            let shown = show(text.as_bytes());
            assert_eq!(ESCAPED.read(shown.as_ref()).unwrap(), text.as_bytes());
        }
        assert_eq!(PLAIN.read(OsStr::from_bytes(b"\xff")).unwrap(), b"\xff");
        assert_eq!(ESCAPED.read(r"a\tb\x00".as_ref()).unwrap(), b"a\tb\0");
        assert!(ESCAPED.read(r"C:\Users".as_ref()).is_err());
        assert!(
            has_hex_escape(br"a\x00") && !has_hex_escape(br"C:\xerox") && !has_hex_escape(br"\x0")
        );
    }

    #[test]
    fn a_value_may_come_from_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("value");
        std::fs::write(&file, b"\\n\0\n").unwrap();
        assert_eq!(given(None, Some(&file), PLAIN).unwrap(), b"\\n\0\n");
        assert_eq!(given(Some("-".as_ref()), None, ESCAPED).unwrap(), b"-");
        assert!(given(None, Some(folder.path()), PLAIN).is_err());
    }
}
