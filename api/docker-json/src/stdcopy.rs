//! Docker's format for several streams in one (moby `pkg/stdcopy`). A frame has the stream's number, three zeros, the
//! length as big-endian u32, and the payload.
//!
//! On a hijacked connection Docker's streams end with the connection, so a cut looks like the end. Between skep's own
//! programs they are *marked*: always in frames, the last of which is an error, or [`end`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use skep_proto::model::engine::{Output, OutputStream};

/// The header with which a client asks for a marked stream, and with which a daemon agrees.
pub const MARKED: &str = "x-skep-stream";

/// In bytes.
const HEADER: usize = 8;
/// Largest accepted frame, in bytes. Writers split output at 16 KiB for logs and 64 KiB for streams.
const LIMIT: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Output(OutputStream),
    /// An error of the daemon, which ends the stream in clients.
    SystemError,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of stream {0}, which does not exist")]
    Stream(u8),
    #[error("a frame of {0} bytes, the limit is {LIMIT}")]
    Length(usize),
    /// The text of a [`Kind::SystemError`].
    #[error("{0}")]
    Reported(String),
    #[error("the connection was closed before the end of the stream")]
    Truncated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// No frames: everything is standard output.
    Raw,
    Frames,
    Marked,
}

impl Framing {
    /// The framing of Docker's streams.
    pub fn of_terminal(tty: bool) -> Self {
        if tty { Self::Raw } else { Self::Frames }
    }
}

/// Turns received bytes into output.
#[derive(Debug)]
pub struct Decoder {
    framing: Framing,
    buffer: BytesMut,
    has_ended: bool,
}

impl Decoder {
    pub fn new(framing: Framing) -> Self {
        Self { framing, buffer: BytesMut::new(), has_ended: false }
    }

    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next piece, if it has arrived whole.
    ///
    /// # Errors
    /// An error that the sender reports, or an invalid frame.
    pub fn take(&mut self) -> Result<Option<Output>, FrameError> {
        if self.framing == Framing::Raw && !self.buffer.is_empty() {
            return Ok(Some(Output { stream: OutputStream::Stdout, bytes: self.buffer.split().freeze() }));
        }
        match take(&mut self.buffer)? {
            Some((Kind::Output(stream), bytes)) => Ok(Some(Output { stream, bytes })),
            Some((Kind::SystemError, text)) if text.is_empty() && self.framing == Framing::Marked => {
                self.has_ended = true;
                Ok(None)
            }
            Some((Kind::SystemError, text)) => {
                Err(FrameError::Reported(String::from_utf8_lossy(&text).trim_end().to_owned()))
            }
            None => Ok(None),
        }
    }

    /// Whether the mark of the end has arrived. The receiver then closes the connection.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// # Errors
    /// When the stream cannot end here.
    pub fn finish(&self) -> Result<(), FrameError> {
        let is_whole = if self.framing == Framing::Marked { self.has_ended } else { self.buffer.is_empty() };
        if is_whole { Ok(()) } else { Err(FrameError::Truncated) }
    }
}

/// The last frame of a marked stream that is complete.
pub fn end() -> Bytes {
    frame(Kind::SystemError, &[])
}

/// Encodes a frame. The caller keeps the payload well below the limit.
pub fn frame(kind: Kind, payload: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER + payload.len());
    out.put_u8(match kind {
        Kind::Output(OutputStream::Stdout) => 1,
        Kind::Output(OutputStream::Stderr) => 2,
        Kind::SystemError => 3,
    });
    out.put_bytes(0, 3);
    out.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    out.put_slice(payload);
    out.freeze()
}

/// Removes the first complete frame from `buffer`; `None` when it is incomplete.
///
/// # Errors
/// When the bytes are not a frame. The rest of the stream is then unreadable.
pub fn take(buffer: &mut BytesMut) -> Result<Option<(Kind, Bytes)>, FrameError> {
    let Some(header) = buffer.get(..HEADER) else { return Ok(None) };
    let kind = match header[0] {
        0 | 1 => Kind::Output(OutputStream::Stdout),
        2 => Kind::Output(OutputStream::Stderr),
        3 => Kind::SystemError,
        other => return Err(FrameError::Stream(other)),
    };
    let length = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
    if length > LIMIT {
        return Err(FrameError::Length(length));
    }
    if buffer.len() < HEADER + length {
        return Ok(None);
    }
    buffer.advance(HEADER);
    Ok(Some((kind, buffer.split_to(length).freeze())))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(framing: Framing, wire: &[u8]) -> (Vec<u8>, Result<(), FrameError>) {
        let mut decoder = Decoder::new(framing);
        let mut output = Vec::new();
        decoder.feed(wire);
        loop {
            match decoder.take() {
                Ok(Some(piece)) => output.extend(piece.bytes),
                end => return (output, end.and_then(|_| decoder.finish())),
            }
        }
    }

    #[test]
    fn a_marked_stream_that_is_cut_anywhere_is_an_error() {
        let wire = [frame(Kind::Output(OutputStream::Stdout), b"out"), end()].concat();
        assert_eq!(decode(Framing::Marked, &wire), (b"out".to_vec(), Ok(())));
        for cut in 0..wire.len() {
            assert_eq!(decode(Framing::Marked, &wire[..cut]).1, Err(FrameError::Truncated));
        }
    }

    #[test]
    fn the_output_before_an_error_is_kept_and_that_of_a_terminal_is_unchanged() {
        let wire = [frame(Kind::Output(OutputStream::Stderr), b"a"), frame(Kind::SystemError, b"lost\n")].concat();
        assert_eq!(decode(Framing::Frames, &wire), (b"a".to_vec(), Err(FrameError::Reported("lost".into()))));
        assert_eq!(decode(Framing::Frames, &wire[..10]), (b"a".to_vec(), Err(FrameError::Truncated)));
        assert_eq!(decode(Framing::Raw, &wire), (wire.clone(), Ok(())));
    }

    proptest! {
            #[test]
            fn frames_are_decoded_unchanged_from_reads_of_any_size(
                frames in prop::collection::vec((1u8..4, prop::collection::vec(any::<u8>(), 0..64)), 0..8),
                cut in 1usize..40,
            ) {
                let kinds = [Kind::Output(OutputStream::Stdout), Kind::Output(OutputStream::Stderr), Kind::SystemError];
                let wire: Vec<u8> = frames.iter().flat_map(|(k, p)| frame(kinds[usize::from(*k) - 1], p)).collect();
                let mut buffer = BytesMut::new();
    let mut seen = Vec::new();
                for piece in wire.chunks(cut) {
                    buffer.extend_from_slice(piece);
                    while let Some((kind, payload)) = take(&mut buffer).unwrap() {
                        seen.push((kind, payload.to_vec()));
                    }
                }
                let sent: Vec<_> = frames.into_iter().map(|(k, p)| (kinds[usize::from(k) - 1], p)).collect();
                prop_assert_eq!(seen, sent);
                prop_assert!(buffer.is_empty());
            }

            #[test]
            fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
                let _ = decode(Framing::Marked, &bytes);
            }
        }
}
