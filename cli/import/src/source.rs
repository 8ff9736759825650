//! The input of an import: a seekable file, or a stream that can be read only once.
//!
//! The first [`HEAD_BYTES`] of a stream are buffered, so that its format can be detected before
//! anything is imported. The rest is validated as it is read.

use crate::Error;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::path::Path;

const HEAD_BYTES: u64 = 16 << 20;
const BUFFER_BYTES: usize = 1 << 20;

pub enum Source {
    File(File),
    Stream {
        head: Vec<u8>,
        /// `None` if `head` holds the whole stream.
        rest: Option<Box<dyn Read>>,
    },
}

impl Source {
    /// Opens a path. Anything other than a regular file is treated as a stream.
    pub fn open(path: &Path) -> crate::Result<Self> {
        let name = path.display();
        let file = File::open(path).map_err(Error::reading(&name))?;
        if file.metadata().map_err(Error::reading(&name))?.is_file() {
            Ok(Self::File(file))
        } else {
            Self::stream(file).map_err(Error::reading(&name))
        }
    }

    /// Buffers the beginning of a stream.
    pub fn stream(mut from: impl Read + 'static) -> std::io::Result<Self> {
        let mut head = Vec::new();
        (&mut from).take(HEAD_BYTES).read_to_end(&mut head)?;
        let is_long = head.len() as u64 == HEAD_BYTES;
        let rest: Option<Box<dyn Read>> = if is_long { Some(Box::new(from)) } else { None };
        Ok(Self::Stream { head, rest })
    }

    /// Returns whether the whole input can be read repeatedly.
    pub fn is_complete(&self) -> bool {
        !matches!(self, Self::Stream { rest: Some(_), .. })
    }

    /// Returns a reader over the part of the input that can be read repeatedly.
    pub fn peek(&self) -> std::io::Result<Box<dyn BufRead + '_>> {
        Ok(match self {
            Self::File(file) => {
                let mut file: &File = file;
                file.rewind()?;
                Box::new(BufReader::with_capacity(BUFFER_BYTES, file))
            }
            Self::Stream { head, .. } => Box::new(&head[..]),
        })
    }

    /// Returns a reader over the whole input. For a long stream this works only once.
    pub fn read(&mut self) -> std::io::Result<Box<dyn BufRead + '_>> {
        let rest = match self {
            Self::Stream { rest, .. } => rest.take(),
            Self::File(_) => None,
        };
        let head = self.peek()?;
        Ok(match rest {
            Some(rest) => Box::new(head.chain(BufReader::new(rest))),
            None => head,
        })
    }
}
