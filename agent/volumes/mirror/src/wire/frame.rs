//! Frames: a length, and then whole records. They let a reader take large pieces without reading beyond the end.

use std::io::{self, Read, Write};

use super::value::{Decode, Encode, Input};
use crate::Error;

const FORMAT: u32 = 1;
/// A frame is sent when it has this many bytes.
const FULL: usize = 256 << 10;
/// Room for an almost full frame and the largest record.
const MAX_LENGTH: usize = 1 << 20;
const PREFIX: usize = size_of::<u32>();

pub struct FrameWriter<'a> {
    out: &'a mut dyn Write,
    /// Begins with room for the length.
    frame: Vec<u8>,
}

pub struct FrameReader<'a> {
    input: &'a mut dyn Read,
    frame: Vec<u8>,
    is_first: bool,
}

impl<'a> FrameWriter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        let mut frame = vec![0; PREFIX];
        FORMAT.encode(&mut frame);
        Self { out, frame }
    }

    /// Continues a stream that another writer has begun and flushed.
    pub fn resume(out: &'a mut dyn Write) -> Self {
        Self { out, frame: vec![0; PREFIX] }
    }

    pub fn push(&mut self, record: &impl Encode) -> Result<(), Error> {
        record.encode(&mut self.frame);
        if self.frame.len() >= FULL { self.send() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<(), Error> {
        if self.frame.len() > PREFIX {
            self.send()?;
        }
        self.out.flush().map_err(Error::Connection)
    }

    fn send(&mut self) -> Result<(), Error> {
        let length = (self.frame.len() - PREFIX) as u32;
        self.frame[..PREFIX].copy_from_slice(&length.to_le_bytes());
        // A spool is no connection, and puts the error of its disk into the one that `Write` allows.
        self.out.write_all(&self.frame).map_err(|error| error.downcast().unwrap_or_else(Error::Connection))?;
        self.frame.truncate(PREFIX);
        Ok(())
    }
}

impl<'a> FrameReader<'a> {
    pub fn new(input: &'a mut dyn Read) -> Self {
        Self { input, frame: Vec::new(), is_first: true }
    }

    /// Reads a frame, and returns its records.
    pub fn next(&mut self) -> Result<Input<'_>, Error> {
        let mut length = [0; PREFIX];
        self.input.read_exact(&mut length).map_err(connection)?;
        let length = u32::from_le_bytes(length) as usize;
        if !(1..=MAX_LENGTH).contains(&length) {
            return Err(Error::Invalid("a frame is empty or longer than 1 MiB"));
        }
        if self.frame.len() < length {
            self.frame = vec![0; length];
        }
        self.input.read_exact(&mut self.frame[..length]).map_err(connection)?;
        let mut records = Input::new(&self.frame[..length]);
        if std::mem::take(&mut self.is_first) {
            let found = u32::decode(&mut records)?;
            if found != FORMAT {
                return Err(Error::UnknownFormat { found, known: FORMAT });
            }
        }
        Ok(records)
    }
}

fn connection(error: io::Error) -> Error {
    Error::Connection(match error.kind() {
        // The standard library's text speaks of a buffer.
        io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "the stream ended early"),
        _ => error,
    })
}
