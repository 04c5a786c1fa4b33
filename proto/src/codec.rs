//! The protobuf codec of every generated client and service.
//!
//! It is tonic's codec with less room taken ahead. That one begins each call, on either side, with 8 KiB to read into and
//! 8 KiB to write into: hundreds of calls in flight then push each other out of the processor's cache.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Room for a usual message. It grows for a larger one; a stream that began with less would begin each later one with nothing.
const USUAL_BYTES: usize = 1 << 10;
/// So much of a stream gathers before it is sent, as tonic has it.
const GATHERED_BYTES_MAX: usize = 32 << 10;

/// The room that one way of a call begins with.
pub fn buffers() -> BufferSettings {
    BufferSettings::new(USUAL_BYTES, GATHERED_BYTES_MAX)
}

/// Writes one kind of message, and reads another.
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
