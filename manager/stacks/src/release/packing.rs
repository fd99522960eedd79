//! A release holds its specs as compressed JSON.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Limit for the JSON.
const MAX_BYTES: u64 = 256 << 20;

pub fn pack(value: &impl Serialize) -> Vec<u8> {
    let plain = serde_json::to_vec(value).expect("specs have no key that is not text");
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&plain).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
}

pub fn unpack<T: DeserializeOwned>(packed: &[u8]) -> Result<T, serde_json::Error> {
    let mut plain = Vec::new();
    GzDecoder::new(packed).take(MAX_BYTES).read_to_end(&mut plain).map_err(serde_json::Error::io)?;
    serde_json::from_slice(&plain)
}
