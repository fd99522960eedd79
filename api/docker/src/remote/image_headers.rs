//! Headers of a node's answer about an image: the fields of [`skep_control::remote::NodeImage`] and
//! [`skep_backend::image_transfer::SharedManifest`].

pub const ADDRESS: &str = "x-skep-images-at";
pub const IS_PULLING: &str = "x-skep-pulling";
pub const INDEX: &str = "x-skep-index";
pub const TAGGED_AT: &str = "x-skep-tagged-at";
pub const IS_LOCAL: &str = "x-skep-is-local";
pub const PLATFORM: &str = "x-skep-platform";
