//! Serves the HTTP/2 clients whose `:authority` is not a host, such as a list of all their endpoints.
//!
//! Version 3.5.0 of etcd's Go client sends one, and so does gRPC's C core with several endpoints. etcd ignores it, but `h2`
//! resets the stream, and has no option against that. A front has no use for the authority either.
//!
//! Such a value is replaced by a host of the same length. The client and `h2` then evict the same entries from their tables
//! of headers, and a later request that refers to the value gets the replacement. A connection whose first request has a
//! valid authority is not looked at again.

mod hpack;

use bytes::{Bytes, BytesMut};
use hyper::http::uri::Authority;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A frame begins with its length (3 bytes), its type, its flags and its stream (4).
const FRAME_HEADER_BYTES: usize = 9;
/// `h2` closes the connection of a larger frame.
const FRAME_BYTES_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;
const IS_PADDED: u8 = 0x08;
const HAS_PRIORITY: u8 = 0x20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    BeforePreface,
    BeforeFirstRequest,
    Replacing,
    Transparent,
}

pub(crate) struct WithValidAuthority<T> {
    inner: T,
    stage: Stage,
    /// What has arrived and is not examined yet. It has at most one incomplete frame.
    input: BytesMut,
    output: Bytes,
}

impl<T> WithValidAuthority<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self {
            inner,
            stage: Stage::BeforePreface,
            input: BytesMut::new(),
            output: Bytes::new(),
        }
    }

    /// Returns the next bytes to pass on, or `None` if that needs more input.
    fn examine(&mut self) -> Option<Bytes> {
        match self.stage {
            Stage::Transparent => Some(std::mem::take(&mut self.input).freeze()),
            Stage::BeforePreface if self.input.starts_with(PREFACE) => {
                self.stage = Stage::BeforeFirstRequest;
                Some(self.input.split_to(PREFACE.len()).freeze())
            }
            Stage::BeforePreface if PREFACE.starts_with(&self.input) => None,
            Stage::BeforePreface => self.give_up(),
            Stage::BeforeFirstRequest | Stage::Replacing => self.examine_frame(),
        }
    }

    fn give_up(&mut self) -> Option<Bytes> {
        self.stage = Stage::Transparent;
        self.examine()
    }

    fn examine_frame(&mut self) -> Option<Bytes> {
        let [high, middle, low, kind] = *self.input.first_chunk()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > FRAME_BYTES_MAX {
            return self.give_up();
        }
        if self.input.len() < FRAME_HEADER_BYTES + length {
            return None;
        }
        let frame = self.input.split_to(FRAME_HEADER_BYTES + length).freeze();
        if kind != HEADERS {
            return Some(frame);
        }
        if let Some(replaced) = replace_authority(&frame) {
            self.stage = Stage::Replacing;
            return Some(replaced);
        }
        if self.stage == Stage::BeforeFirstRequest {
            self.stage = Stage::Transparent;
        }
        Some(frame)
    }
}

/// Returns `None` unless a frame of headers has an invalid authority.
fn replace_authority(frame: &[u8]) -> Option<Bytes> {
    let flags = frame[4];
    let padding_length_bytes = usize::from(flags & IS_PADDED != 0);
    let priority_bytes = 5 * usize::from(flags & HAS_PRIORITY != 0);
    let (before, block) =
        frame.split_at_checked(FRAME_HEADER_BYTES + padding_length_bytes + priority_bytes)?;
    let hpack::Literal { place, text } = hpack::find_authority(block)?;
    if text.is_empty() || Authority::try_from(&text[..]).is_ok() {
        return None;
    }
    let host = hpack::encode(&vec![b'x'; text.len()]);
    let mut replaced = [before, &block[..place.start], &host, &block[place.end..]].concat();
    let length = (replaced.len() - FRAME_HEADER_BYTES) as u32;
    replaced[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(replaced.into())
}

impl<T: AsyncRead + Unpin> AsyncRead for WithValidAuthority<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.output.is_empty() {
            match this.examine() {
                Some(output) if output.is_empty() => {
                    return Pin::new(&mut this.inner).poll_read(context, buffer);
                }
                Some(output) => this.output = output,
                None => {
                    // The caller's buffer takes the bytes first, so that an idle connection needs none of its own.
                    let filled = buffer.filled().len();
                    ready!(Pin::new(&mut this.inner).poll_read(context, buffer))?;
                    let arrived = &buffer.filled()[filled..];
                    if arrived.is_empty() {
                        this.stage = Stage::Transparent;
                    }
                    this.input.extend_from_slice(arrived);
                    buffer.set_filled(filled);
                }
            }
        }
        buffer.put_slice(
            &this
                .output
                .split_to(this.output.len().min(buffer.remaining())),
        );
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WithValidAuthority<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failure ends the test")]
mod tests {
    use super::*;
    use futures::FutureExt;
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, 4, 0, 0, 0, 1], payload].concat()
    }

    /// Two requests with data between them that looks like headers.
    fn connection(authority: &[u8], data: &[u8]) -> Vec<u8> {
        let request = frame(
            HEADERS,
            &[b"\x83\x41", &hpack::encode(authority)[..], b"\x86"].concat(),
        );
        [PREFACE, &frame(4, b""), &request, &frame(0, data), &request].concat()
    }

    fn pass(input: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut reader = WithValidAuthority::new(input);
        let mut output = Vec::new();
        loop {
            let mut piece = vec![0; piece_bytes];
            match reader.read(&mut piece).now_or_never().unwrap().unwrap() {
                0 => return output,
                bytes => output.extend(&piece[..bytes]),
            }
        }
    }

    proptest! {
        #[test]
        fn only_an_invalid_authority_changes(list in "#[a-z/;]{0,300}", piece_bytes in 1..500_usize) {
            let data = frame(HEADERS, b"\x41\x01#");
            let passed = pass(&connection(list.as_bytes(), &data), piece_bytes);
            prop_assert_eq!(passed, connection(&vec![b'x'; list.len()], &data));
            let valid = connection(b"[::1]:2379", &data);
            prop_assert_eq!(pass(&valid, piece_bytes), valid);
        }

        #[test]
        fn other_input_passes_whole(bytes in prop::collection::vec(any::<u8>(), 0..99), known in 0..=PREFACE.len()) {
            let input = [&PREFACE[..known], &bytes].concat();
            prop_assert_eq!(pass(&input, 7), input);
        }
    }
}
