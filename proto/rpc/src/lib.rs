//! The gRPC clients and servers of the services in [`skep_wire`]'s files: one module for each file.

use std::marker::PhantomData;

use tonic::codec::BufferSettings;
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

// Documented in the .proto files; the generated code does not follow the lints.
#[allow(clippy::all, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/rpc.rs"));
}

pub use generated::skep::*;

/// Protobuf for gRPC with small buffers. Each call keeps two, and a manager has a call for each node.
#[derive(Debug, Default)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T: prost::Message + 'static, U: prost::Message + Default + 'static> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstCodec::<T, U>::raw_encoder(buffers())
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstCodec::<T, U>::raw_decoder(buffers())
    }
}

/// The first size of a buffer, and the size at which its messages are sent although more are ready.
fn buffers() -> BufferSettings {
    BufferSettings::new(1024, 4 * 1024)
}
