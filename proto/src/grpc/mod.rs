//! HTTP/2 settings, and the codec that the generated gRPC clients and servers use.
//!
//! The codec writes the same bytes as prost's, but reserves its buffer up front to avoid copying
//! large messages repeatedly.

mod unary;

pub use unary::{call_pd, call_store};

use prost::Message;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// A store's flow-control window per stream, in bytes. It is large enough that batches do not wait
/// for window updates.
pub const STREAM_WINDOW: u32 = 4 << 20;
/// A store's flow-control window per connection, in bytes.
pub const CONNECTION_WINDOW: u32 = 16 << 20;
/// The calls that a client may cancel before the server has seen them, as it does while the server is behind. One more
/// closes the connection, and so fails all its other calls.
pub const CANCELLED_STREAMS_MAX: usize = 10_000;
/// The maximum HTTP/2 frame size. Each frame costs the sender a system call, and the default is
/// only 16 KiB.
pub const PIECE: u32 = 256 << 10;

/// The initial size of a call's two buffers. With tonic's 8 KiB, hundreds of concurrent calls
/// overflow the CPU caches.
const BUFFER_BYTES: usize = 256;
/// Ready stream messages are coalesced up to this size, which is tonic's default.
const COALESCE_BYTES: usize = 32 << 10;

fn buffers() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, COALESCE_BYTES)
}

/// A protobuf codec that uses [`SizedEncoder`].
#[derive(Clone, Debug)]
pub struct SizedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SizedCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for SizedCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = SizedEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        SizedEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(buffers())
    }
}

/// An encoder that reserves a message's full size before writing it.
#[derive(Clone, Debug)]
pub struct SizedEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for SizedEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(item.encoded_len());
        item.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}
