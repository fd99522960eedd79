//! Messages that are sent or stored, generated from the `*.proto` files: one module for each file.
//!
//! Only the outermost layers use these types. Everything else uses [`skep_proto::model`], and [`convert`] converts
//! between them.

pub mod convert;

use std::fmt;

// Documented in the .proto files; the generated code does not follow the lints.
#[allow(clippy::all, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/wire.rs"));
}

pub use generated::skep::*;

/// Descriptors of all files, as an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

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
