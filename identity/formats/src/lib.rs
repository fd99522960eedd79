//! Keys as text. Nothing here does I/O.

pub mod pem;
pub mod recovery;
