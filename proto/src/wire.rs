//! Messages that are sent or stored, generated from `wire/*.proto`: one module for each file.
//!
//! Only the outermost layers use these types. Everything else uses [`crate::model`], and [`crate::convert`] converts
//! between them.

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
    session::Values,
    objects::Confidential,
    objects::RootCa,
    objects::JoinTokens,
    objects::SecretData,
    objects::RegistryAuth,
    ca::IssueCertificateRequest,
);
