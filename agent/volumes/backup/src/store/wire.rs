//! The protocol between a worker and [`serve`](super::serve). `README.md` describes it.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Kind, Listed, Name};
use crate::Error;
use crate::format::Id;

pub const FORMAT: u32 = 1;
/// Limit on a frame in bytes. The content of a file follows its frame.
const MAX_FRAME: usize = 16 << 10;

/// The first frame. Every later format must keep `format`.
#[derive(Serialize, Deserialize)]
pub struct Hello {
    pub format: u32,
    #[serde(default)]
    pub repository: String,
    /// Always true: a server of 0.6.0 has locks, times in lists and [`Response::Full`] only if it is asked for them.
    #[serde(default)]
    pub extended: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Get { name: Name, range: Option<Range<u64>> },
    Put { name: Name, length: u64 },
    List(Kind),
    Remove(Name),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// So many bytes follow.
    Done(u64),
    Missing,
    Failed(String),
    /// No space is left for this path.
    Full(String),
}

pub fn send(stream: &mut impl Write, message: &impl Serialize, content: &[u8]) -> Result<(), Error> {
    let json = serde_json::to_vec(message).map_err(Error::worker)?;
    let frame = [&(json.len() as u32).to_le_bytes()[..], &json].concat();
    stream.write_all(&frame).and_then(|()| stream.write_all(content)).and_then(|()| stream.flush()).map_err(broken)
}

/// `None` if the stream ends before a frame.
pub fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> Result<Option<T>, Error> {
    let mut length = [0; 4];
    match stream.read_exact(&mut length[..1]) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        first => first.and_then(|()| stream.read_exact(&mut length[1..])).map_err(broken)?,
    }
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_FRAME {
        return Err(invalid("a frame is larger than 16 KiB"));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json).map_err(broken)?;
    serde_json::from_slice(&json).map(Some).map_err(|_| invalid("a frame cannot be decoded"))
}

pub fn encode_list(files: &[Listed]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for file in files {
        bytes.extend(file.id.0);
        bytes.extend(file.size.to_le_bytes());
        bytes.extend(file.written_at.as_millisecond().to_le_bytes());
    }
    bytes
}

pub fn decode_list(bytes: &[u8]) -> Option<Vec<Listed>> {
    let file = |bytes: &[u8]| {
        let (id, rest) = bytes.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let milliseconds = i64::from_le_bytes(*rest.first_chunk()?);
        let written_at = jiff::Timestamp::from_millisecond(milliseconds).ok()?;
        Some(Listed { id: Id(*id), size: u64::from_le_bytes(*size), written_at })
    };
    bytes.chunks(48).map(file).collect()
}

pub fn broken(error: impl Into<io::Error>) -> Error {
    let error = error.into();
    let cause = match error.kind() {
        ErrorKind::UnexpectedEof => "it was closed".into(),
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "no answer came in time".into(),
        _ => error.to_string(),
    };
    Error::Connection { cause }
}

pub fn invalid(reason: &str) -> Error {
    Error::Protocol { reason: reason.into() }
}
