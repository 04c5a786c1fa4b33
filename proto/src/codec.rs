//! The protobuf codec of every generated client and service.
//!
//! It is tonic's codec with smaller initial buffers. tonic allocates 8 KiB for reading and 8 KiB for writing on each
//! side of each call. With hundreds of concurrent calls, those buffers evict each other from the CPU cache.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// The initial size of a buffer, enough for a typical message. The buffer grows for a larger message.
///
/// Do not go below 1 KiB. When `BytesMut` allocates a new buffer, it reuses its initial capacity only if that was at
/// least 1 KiB. With a smaller value, a stream's later messages would start with an empty buffer.
const USUAL_BYTES: usize = 1 << 10;
/// How many bytes of a stream are buffered before they are sent. This is tonic's default.
const GATHERED_BYTES_MAX: usize = 32 << 10;

/// The buffer settings for one direction of a call.
pub fn buffers() -> BufferSettings {
    BufferSettings::new(USUAL_BYTES, GATHERED_BYTES_MAX)
}

/// A codec that encodes `Out` and decodes `In`.
pub struct Protobuf<Out, In>(PhantomData<(Out, In)>);

impl<Out, In> Default for Protobuf<Out, In> {
    fn default() -> Self {
        Protobuf(PhantomData)
    }
}

impl<Out, In> Codec for Protobuf<Out, In>
where
    Out: Message + Send + 'static,
    In: Message + Default + Send + 'static,
{
    type Encode = Out;
    type Decode = In;
    type Encoder = ProstEncoder<Out>;
    type Decoder = ProstDecoder<In>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(buffers())
    }
}
