//! Messages that are sent or stored, generated from the `*.proto` files: one module for each file.
//!
//! Only the outermost layers use these types. Everything else uses [`skep_proto::model`], and [`convert`] converts
//! between them.

pub mod convert;

use std::fmt;
use std::marker::PhantomData;

use tonic::codec::BufferSettings;
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

// Documented in the .proto files; the generated code does not follow the lints.
#[allow(clippy::all, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/wire.rs"));
}

pub use generated::skep::*;

/// Descriptors of all files, as an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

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

macro_rules! hide_in_debug {
    ($($module:ident::$name:ident),+ $(,)?) => {$(
        impl fmt::Debug for $module::$name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(concat!(stringify!($name), "(…)"))
            }
        }
    )+};
}

hide_in_debug!(
    session::Assignments,
    session::Values,
    objects::Confidential,
    objects::RootCa,
    objects::JoinTokens,
    objects::SecretData,
    objects::RegistryAuth,
    ca::IssueCertificateRequest,
);
