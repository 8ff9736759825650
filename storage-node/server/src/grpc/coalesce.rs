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

const BUFFER_MAX: usize = 32 << 10;
const COPY_MAX: usize = 8 << 10;

pub struct Coalescing<C> {
    connection: C,
    pending: BytesMut,
    /// True if data was buffered since the last flush, so more may follow.
    is_growing: bool,
}

impl<C: AsyncWrite + Unpin> Coalescing<C> {
    pub fn new(connection: C) -> Self {
        Self {
            connection,
            pending: BytesMut::new(),
            is_growing: false,
        }
    }

    fn write_pending(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.is_growing = false;
        while !self.pending.is_empty() {
            match ready!(Pin::new(&mut self.connection).poll_write(context, &self.pending))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => self.pending.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Coalescing<C> {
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
        if bytes > COPY_MAX || self.pending.len() + bytes > BUFFER_MAX {
            ready!(self.write_pending(context))?;
        }
        if bytes > COPY_MAX {
            return Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        }
        self.is_growing = true;
        for slice in slices {
            self.pending.extend_from_slice(slice);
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
        ready!(self.write_pending(context))?;
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.write_pending(context))?;
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Coalescing<C> {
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
    async fn writes_are_coalesced_until_an_idle_flush() -> Result<()> {
        let mut writer = Coalescing::new(Vec::new());
        for body in ["", "1", "2"] {
            let mut response = Buf::chain(&b"head"[..], body.as_bytes());
            writer.write_all_buf(&mut response).await?;
            assert!(writer.flush().now_or_never().is_none());
        }
        assert_eq!(writer.connection, b"");
        assert!(writer.flush().now_or_never().is_some());
        assert_eq!(writer.connection, b"headhead1head2");
        Ok(())
    }

    #[tokio::test]
    async fn slow_reader_gets_everything_in_order() -> Result<()> {
        let (near, mut far) = tokio::io::duplex(100);
        let (mut writer, mut sent, mut read) = (Coalescing::new(near), Vec::new(), Vec::new());
        let sizes = [0, 300, COPY_MAX, 5000, 0, 7000, 7000, 7000, 7000, 7000];
        let write = async {
            for (number, size) in (0..100).zip(sizes.into_iter().cycle()) {
                let response = vec![number; 1 + size];
                writer
                    .write_all_buf(&mut Buf::chain(&response[..1], &response[1..]))
                    .await?;
                assert!(writer.pending.len() <= BUFFER_MAX);
                sent.extend(response);
            }
            writer.shutdown().await
        };
        tokio::try_join!(write, far.read_to_end(&mut read))?;
        assert!(read == sent);
        Ok(())
    }
}
