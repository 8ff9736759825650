//! Transcodes import files to UTF-8.
//!
//! A byte-order mark is stripped. Malformed input is an error and never becomes a replacement
//! character.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use std::fmt;
use std::io::{BufRead, Error, ErrorKind, Read, Result};

/// The size of the decoder's output buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The character encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    /// A text encoding. UTF-8 is stored unchanged, and any other is transcoded.
    Known(&'static Encoding),
    /// Binary data, which is stored unchanged.
    Bytes,
}

impl Charset {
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

    /// Detects the encoding from a byte-order mark, and defaults to UTF-8.
    pub(super) fn from_bom(beginning: &[u8]) -> Self {
        let from_bom = Encoding::for_bom(beginning);
        Self::Known(from_bom.map_or(UTF_8, |(encoding, _)| encoding))
    }

    pub(super) fn is_utf_8(self) -> bool {
        self == Self::Known(UTF_8)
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

/// A reader that transcodes its input to UTF-8.
pub(super) struct Decoded<R> {
    reader: R,
    /// `None` if the input needs no transcoding.
    decoder: Option<Decoder>,
    text: Vec<u8>,
    /// The number of bytes of `text` that were consumed.
    read: usize,
    ended: bool,
    /// True if malformed input follows `text`.
    is_malformed: bool,
}

impl<R: BufRead> Decoded<R> {
    /// Wraps a reader that is positioned at the start of a file.
    pub(super) fn new(mut reader: R, charset: Charset) -> Result<Self> {
        let decoder = match charset {
            Charset::Known(encoding) if encoding != UTF_8 => {
                Some(encoding.new_decoder_with_bom_removal())
            }
            Charset::Known(_) => {
                if reader.fill_buf()?.starts_with(b"\xef\xbb\xbf") {
                    reader.consume(3);
                }
                None
            }
            Charset::Bytes => None,
        };
        Ok(Self {
            reader,
            decoder,
            text: Vec::new(),
            read: 0,
            ended: false,
            is_malformed: false,
        })
    }
}

impl<R: BufRead> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> Result<&[u8]> {
        let Some(decoder) = &mut self.decoder else {
            return self.reader.fill_buf();
        };
        while self.read == self.text.len() && !self.ended {
            let bytes = self.reader.fill_buf()?;
            let is_last = bytes.is_empty();
            self.text.resize(BUFFER_BYTES, 0);
            let (result, taken, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, is_last);
            self.reader.consume(taken);
            self.text.truncate(written);
            self.read = 0;
            match result {
                DecoderResult::Malformed(..) => (self.ended, self.is_malformed) = (true, true),
                DecoderResult::InputEmpty => self.ended = is_last,
                DecoderResult::OutputFull => {}
            }
        }
        if self.is_malformed && self.read == self.text.len() {
            let reason = format!("the input is not valid {}", decoder.encoding().name());
            return Err(Error::new(ErrorKind::InvalidData, reason));
        }
        Ok(&self.text[self.read..])
    }

    fn consume(&mut self, count: usize) {
        match self.decoder {
            Some(_) => self.read += count,
            None => self.reader.consume(count),
        }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, into: &mut [u8]) -> Result<usize> {
        let text = self.fill_buf()?;
        let count = text.len().min(into.len());
        into[..count].copy_from_slice(&text[..count]);
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::BufReader;

    fn text(bytes: &[u8], charset: Charset) -> Result<String> {
        let mut text = String::new();
        // The small buffer splits characters across reads.
        let reader = BufReader::with_capacity(3, bytes);
        Decoded::new(reader, charset)?.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_stripped() {
        let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        for bytes in [
            "é✅\n".as_bytes().to_vec(),
            "\u{feff}é✅\n".as_bytes().to_vec(),
            utf_16("\u{feff}é✅\n", u16::to_le_bytes),
            utf_16("\u{feff}é✅\n", u16::to_be_bytes),
        ] {
            assert_eq!(text(&bytes, Charset::from_bom(&bytes)).unwrap(), "é✅\n");
        }
        let unmarked = utf_16("é", u16::to_le_bytes);
        assert_eq!(
            text(&unmarked, Charset::named("utf-16le").unwrap()).unwrap(),
            "é"
        );
        let latin = Charset::named("windows-1252").unwrap();
        assert_eq!(text(b"caf\xe9", latin).unwrap(), "café");
        assert!(Charset::named("latin-99").is_err());
    }

    #[test]
    fn truncated_character_is_an_error() {
        let message = text(b"\xff\xfea\0b", Charset::from_bom(b"\xff\xfe")).unwrap_err();
        assert!(message.to_string().contains("UTF-16LE"), "{message}");
    }
}
