//! Writes sorted rows as bases, and reads any piece back.

use super::coverage::range_of;
use super::{Repository, object_name, reference};
use crate::error::{Error, Result};
use crate::format::data_file::{Change, FILE_BYTES_MAX, Reader, Writer};
use crate::planted::{self, Planted};
use bytes::Bytes;
use std::ops::RangeInclusive;
use yadkv_proto::backuppb::{Object, Piece, Row, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The size that a row adds to a file besides its key and value, at most.
const ROW_OVERHEAD_MAX: u64 = 20;

/// The properties that all pieces of a writer share.
#[derive(Clone, Copy)]
pub struct PieceOptions<'a> {
    pub backup_id: u64,
    pub space: Space,
    /// The timestamp of a base.
    pub ts: Ts,
    /// The size at which a piece ends.
    pub file_bytes: u64,
    /// The source of object ids.
    pub random: &'a (dyn Fn() -> u64 + Send + Sync),
}

/// Divides a stream of sorted rows into pieces that tile a key range.
pub struct PieceWriter<'a> {
    repository: &'a Repository,
    options: PieceOptions<'a>,
    /// The start of the current piece.
    start: Bytes,
    file: Writer,
    pieces: Vec<Piece>,
}

impl<'a> PieceWriter<'a> {
    pub fn new(repository: &'a Repository, options: PieceOptions<'a>, start: Bytes) -> Self {
        Self {
            repository,
            options,
            start,
            file: Writer::default(),
            pieces: Vec::new(),
        }
    }

    pub async fn add(&mut self, row: &Row) -> Result<()> {
        let (rows, bytes) = self.file.size();
        if bytes + rows * ROW_OVERHEAD_MAX >= self.options.file_bytes {
            // A slice would keep the row's whole page in memory for as long as the piece.
            self.end_piece(Bytes::copy_from_slice(&row.key)).await?;
        }
        self.file.add(row).map_err(Error::Refused)
    }

    /// Records that the content of `range`, which follows all rows so far, is unknown. If the range is
    /// unbounded, only [`Self::finish`] may follow.
    pub async fn skip(&mut self, range: KeyRange) -> Result<()> {
        if range.start > self.start {
            self.end_piece(range.start).await?;
        }
        self.end_piece(range.end).await?;
        self.pieces
            .iter_mut()
            .rev()
            .take(1)
            .for_each(|piece| piece.missing = true);
        Ok(())
    }

    /// Ends the range, and returns its pieces once all their files are durable.
    pub async fn finish(mut self, end: Bytes) -> Result<Vec<Piece>> {
        if self.pieces.is_empty() || self.start != end {
            self.end_piece(end).await?;
        }
        Ok(self.pieces)
    }

    async fn end_piece(&mut self, end: Bytes) -> Result<()> {
        let file = std::mem::take(&mut self.file);
        let (rows, bytes) = file.size();
        let row_bytes_max = file.row_bytes_max();
        let file = match rows {
            0 => None,
            _ => Some(self.repository.upload(&self.options, file).await?),
        };
        let start = std::mem::replace(&mut self.start, end.clone());
        self.pieces.push(Piece {
            space: Some(self.options.space),
            range: Some(KeyRange::new(start, end).into()),
            ts: self.options.ts.0,
            encrypted: file.is_some() && self.repository.encrypt.is_some(),
            recipients: file.map_or(0, |_| self.repository.recipients()),
            file,
            rows,
            bytes,
            row_bytes_max,
            ..Piece::default()
        });
        Ok(())
    }
}

struct OpenFile {
    name: String,
    rows: Reader,
}

/// The rows of one piece, in key order.
pub struct PieceReader {
    /// `None` if the piece is empty.
    file: Option<OpenFile>,
    range: KeyRange,
    /// The timestamps that the rows may have.
    times: RangeInclusive<Ts>,
    /// The number of rows that the index promises and that have not been read yet.
    rows_left: u64,
}

impl Repository {
    /// Encrypts and writes a data file.
    pub(super) async fn upload(&self, options: &PieceOptions<'_>, file: Writer) -> Result<Object> {
        let mut bytes = file.finish().map_err(Error::Refused)?;
        if let Some(encrypt) = &self.encrypt {
            bytes = encrypt.encrypt(&bytes).map_err(Error::Refused)?;
        }
        let backup_id = options.backup_id;
        let id = (options.random)();
        match self.put_object(backup_id, id, bytes.clone()).await {
            Err(_) if planted::is(Planted::UploadUnconfirmed) => {
                Ok(reference(backup_id, id, &bytes))
            }
            uploaded => uploaded,
        }
    }

    /// Downloads a piece's file, checks its hash and decrypts it.
    pub async fn open_piece(&self, piece: &Piece) -> Result<PieceReader> {
        let mut reader = PieceReader {
            file: None,
            range: range_of(piece),
            times: match piece.first_ts {
                0 => Ts::ZERO..=Ts::ZERO,
                first_ts => Ts(first_ts)..=Ts(piece.ts),
            },
            rows_left: piece.rows,
        };
        let Some(object) = &piece.file else {
            return Ok(reader);
        };
        let name = object_name(object);
        let mut bytes = self.get_object(object, FILE_BYTES_MAX).await?;
        if piece.encrypted {
            let decrypt = self.decrypt.as_ref().ok_or_else(identity_required)?;
            let plain = decrypt.decrypt(&bytes);
            bytes = plain
                .map_err(|reason| Error::Refused(format!("cannot decrypt {name}: {reason}")))?;
        }
        let file = Reader::new(bytes).map_err(|error| error.at(&name))?;
        reader.file = Some(OpenFile { name, rows: file });
        Ok(reader)
    }

    /// Reads a whole piece, and returns its `row_bytes_max`. Without an identity, an encrypted file is checked
    /// only by its hash, and there is no result.
    pub async fn check_piece(&self, piece: &Piece) -> Result<Option<u64>> {
        if let Some(object) = piece
            .file
            .filter(|_| piece.encrypted && self.decrypt.is_none())
        {
            self.get_object(&object, FILE_BYTES_MAX).await?;
            return Ok(None);
        }
        let mut rows = self.open_piece(piece).await?;
        let mut row_bytes_max = 0;
        while let Some(change) = rows.next_change()? {
            row_bytes_max = row_bytes_max.max(change.entry_bytes());
        }
        Ok(Some(row_bytes_max))
    }
}

impl PieceReader {
    /// Returns the next row of a base.
    pub fn next_row(&mut self) -> Result<Option<Row>> {
        Ok(self.next_change()?.and_then(Change::into_row))
    }

    /// Returns the next row, or `None` once the piece has been found to match its index entry.
    pub fn next_change(&mut self) -> Result<Option<Change>> {
        let (name, row) = match &mut self.file {
            Some(OpenFile { name, rows }) => {
                (&name[..], rows.next_row().map_err(|error| error.at(name))?)
            }
            None => ("an empty piece", None),
        };
        match row {
            None if self.rows_left == 0 => Ok(None),
            Some(row)
                if self.rows_left > 0
                    && self.range.contains(&row.key)
                    && self.times.contains(&row.ts) =>
            {
                self.rows_left -= 1;
                Ok(Some(row))
            }
            _ => Err(Error::corrupt(name, "its rows do not match the index")),
        }
    }
}

pub(crate) fn identity_required() -> Error {
    let reason = "the backup is encrypted: pass --identity with --local, or set the destination's identity_file";
    Error::Refused(reason.into())
}
