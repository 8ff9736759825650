//! Coalesces the responses that are ready together into one socket write.
//!
//! h2 writes and flushes each body of 256 bytes or more on its own, which costs both sides a system
//! call per response. This wrapper buffers small writes and yields once on flush, so that h2 can
//! add more. A flush with nothing new before it writes the buffer.
//!
//! There is no timer, and a flush completes only when everything is written. The buffer holds up to
//! [`BUFFER_MAX`]; a write above [`COPY_MAX`] bypasses it.

use bytes::{Buf, BytesMut};
use std::io::{ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const KEPT_MAX: usize = 32 << 10;
const PIECE_MAX: usize = 8 << 10;

pub struct Gathered<C> {
    connection: C,
    kept: BytesMut,
    /// True if data was buffered since the last flush, so more may follow.
    is_growing: bool,
}

impl<C: AsyncWrite + Unpin> Gathered<C> {
    pub fn new(connection: C) -> Self {
        Self {
            connection,
            kept: BytesMut::new(),
            is_growing: false,
        }
    }

    fn write_kept(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.is_growing = false;
        while !self.kept.is_empty() {
            match ready!(Pin::new(&mut self.connection).poll_write(context, &self.kept))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => self.kept.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Gathered<C> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if bytes > PIECE_MAX || self.kept.len() + bytes > KEPT_MAX {
            ready!(self.write_kept(context))?;
        }
        if bytes > PIECE_MAX {
            return Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        }
        self.is_growing = true;
        for slice in slices {
            self.kept.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        if std::mem::take(&mut self.is_growing) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.write_kept(context))?;
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.write_kept(context))?;
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Gathered<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.connection).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn answers_leave_together_when_no_more_come() -> Result<()> {
        let mut gathered = Gathered::new(Vec::new());
        for body in ["", "1", "2"] {
            let mut answer = Buf::chain(&b"head"[..], body.as_bytes());
            gathered.write_all_buf(&mut answer).await?;
            assert!(gathered.flush().now_or_never().is_none());
        }
        assert_eq!(gathered.connection, b"");
        assert!(gathered.flush().now_or_never().is_some());
        assert_eq!(gathered.connection, b"headhead1head2");
        Ok(())
    }

    #[tokio::test]
    async fn a_slow_reader_gets_all_in_its_order() -> Result<()> {
        let (near, mut far) = tokio::io::duplex(100);
        let (mut gathered, mut sent, mut read) = (Gathered::new(near), Vec::new(), Vec::new());
        let sizes = [0, 300, PIECE_MAX, 5000, 0, 7000, 7000, 7000, 7000, 7000];
        let write = async {
            for (number, size) in (0..100).zip(sizes.into_iter().cycle()) {
                let answer = vec![number; 1 + size];
                gathered
                    .write_all_buf(&mut Buf::chain(&answer[..1], &answer[1..]))
                    .await?;
                assert!(gathered.kept.len() <= KEPT_MAX);
                sent.extend(answer);
            }
            gathered.shutdown().await
        };
        tokio::try_join!(write, far.read_to_end(&mut read))?;
        assert!(read == sent);
        Ok(())
    }
}
