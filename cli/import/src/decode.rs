//! Transcodes import files to UTF-8.
//!
//! A byte-order mark is stripped. Malformed input is an error and never becomes a replacement
//! character.

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_rw::DecodingReader;
use std::fmt;
use std::io::{BufRead, BufReader};

/// The size of the decoder's output buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The character encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    /// A text encoding, which is transcoded to UTF-8.
    Known(&'static Encoding),
    /// Binary data, which is stored unchanged.
    Bytes,
}

impl Charset {
    pub(super) const UTF_8: Self = Self::Known(UTF_8);

    /// Parses the value of `--encoding`.
    pub(super) fn named(name: &str) -> crate::Result<Self> {
        if name == "bytes" {
            return Ok(Self::Bytes);
        }
        let known = Encoding::for_label(name.as_bytes()).map(Self::Known);
        known.ok_or_else(|| {
            crate::Error::Invalid(format!(
                "--encoding {name:?}: use a name like utf-8, utf-16le, windows-1252 or shift_jis, or `bytes`"
            ))
        })
    }

    /// Returns a reader of the text in `bytes`, which is positioned at the start of a file.
    pub(super) fn decode<'a>(self, bytes: impl BufRead + 'a) -> Box<dyn BufRead + 'a> {
        match self {
            Self::Known(encoding) => {
                let text = DecodingReader::new(bytes, encoding.new_decoder_with_bom_removal());
                Box::new(BufReader::with_capacity(BUFFER_BYTES, text))
            }
            Self::Bytes => Box::new(bytes),
        }
    }
}

impl fmt::Display for Charset {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Known(encoding) => encoding.name(),
            Self::Bytes => "bytes",
        })
    }
}
