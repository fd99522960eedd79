//! The part of SPDY/3.1 that kubectl needs: streams that the client opens, with headers and data both ways. There is no flow
//! control.

use std::collections::HashMap;
use std::io;

use axum::body::Bytes;
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::container::Process;
use super::process::{self, Input, QUEUE, RESIZE, RESULT, STDERR, STDIN, STDOUT};

/// Frames that wait for the connection.
const FRAMES: usize = 64;
/// Chunks of a stream that wait for their reader.
const CHUNKS: usize = 64;
/// Largest frame of a client in bytes; kubectl sends 32 KiB.
const MAX_FRAME: usize = 1 << 20;
/// Streams of a connection at a time.
const MAX_STREAMS: usize = 1000;
/// Largest block of headers in bytes, unpacked.
const MAX_HEADERS: usize = 64 << 10;

/// A stream that the client opened. It ends when `input` closes.
pub struct Stream {
    pub headers: HashMap<String, String>,
    pub input: mpsc::Receiver<Vec<u8>>,
    pub output: Output,
}

/// The sending half of a stream.
#[derive(Clone)]
pub struct Output {
    id: u32,
    frames: mpsc::Sender<Vec<u8>>,
}

impl Output {
    /// False when the connection is gone.
    pub async fn send(&self, data: &[u8]) -> bool {
        self.frames.send(frame(self.id.to_be_bytes(), 0, data)).await.is_ok()
    }

    /// Resolves when the connection is gone.
    pub async fn closed(&self) {
        self.frames.closed().await;
    }

    /// Ends the stream.
    pub async fn finish(self) {
        let _ = self.frames.send(frame(self.id.to_be_bytes(), 1, &[])).await;
    }
}

/// Eight bytes before each frame: stream or type, flags, length.
fn frame(head: [u8; 4], flags: u8, data: &[u8]) -> Vec<u8> {
    let length = u32::try_from(data.len()).expect("a frame is short").to_be_bytes();
    [&head[..], &[flags], &length[1..], data].concat()
}

fn control(kind: u8, data: &[u8]) -> Vec<u8> {
    frame([0x80, 3, 0, kind], 0, data)
}

/// Serves a connection until the client has closed it and `handle`, which gets its streams, is done.
pub async fn serve<F: Future<Output = ()>>(
    io: impl AsyncRead + AsyncWrite,
    handle: impl FnOnce(mpsc::Receiver<Stream>) -> F,
) {
    let (reader, mut writer) = tokio::io::split(io);
    let (frames, mut outgoing) = mpsc::channel::<Vec<u8>>(FRAMES);
    let (streams, opened) = mpsc::channel(QUEUE);
    let writing = async move {
        while let Some(frame) = outgoing.recv().await {
            if writer.write_all(&frame).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    };
    let reading = async move {
        if let Err(error) = read(reader, frames, streams).await {
            tracing::debug!(%error, "a SPDY connection ended");
        }
    };
    let connection = async {
        let mut reading = std::pin::pin!(reading);
        tokio::select! {
            () = &mut reading => {}
            // What the client has sent is still read.
            () = writing => reading.await,
        }
    };
    tokio::join!(connection, handle(opened));
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
    frames: mpsc::Sender<Vec<u8>>,
    streams: mpsc::Sender<Stream>,
) -> io::Result<()> {
    let mut headers = Headers { read: Decompress::new(true), write: Compress::new(Compression::fast(), true) };
    let mut inputs: HashMap<u32, mpsc::Sender<Vec<u8>>> = HashMap::new();
    loop {
        let mut head = [0; 8];
        reader.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize;
        if length > MAX_FRAME || inputs.len() > MAX_STREAMS {
            return Err(io::Error::other("a client sends more than any kubectl"));
        }
        let mut data = vec![0; length];
        reader.read_exact(&mut data).await?;
        let number = |at: usize| data.get(at..at + 4).map_or(0, |b| u32::from_be_bytes([b[0], b[1], b[2], b[3]]));
        match (head[0] & 0x80 != 0, head[3]) {
            (false, _) => {
                let id = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
                if let Some(input) = inputs.get(&id)
                    && !data.is_empty()
                {
                    // Fails when nobody reads the stream any more.
                    let _ = input.send(data).await;
                }
                if head[4] & 1 != 0 {
                    inputs.remove(&id);
                }
            }
            (true, 1) => {
                let id = number(0);
                let found = headers.read(data.get(10..).unwrap_or_default())?;
                // Without an answer the client waits for 30 s.
                let reply = [&id.to_be_bytes()[..], &headers.none()?].concat();
                let (sender, input) = mpsc::channel(CHUNKS);
                if head[4] & 1 == 0 {
                    inputs.insert(id, sender);
                }
                let output = Output { id, frames: frames.clone() };
                let gone = || io::Error::from(io::ErrorKind::BrokenPipe);
                frames.send(control(2, &reply)).await.map_err(|_| gone())?;
                streams.send(Stream { headers: found, input, output }).await.map_err(|_| gone())?;
            }
            (true, 3) => drop(inputs.remove(&number(0))),
            // Pings with odd ids come from the client and must be echoed.
            (true, 6) if number(0) % 2 == 1 => drop(frames.send(control(6, &data)).await),
            (true, 7) => return Ok(()),
            _ => {}
        }
    }
}

/// Connects a process to the streams that kubectl opens for it.
pub async fn run(mut streams: mpsc::Receiver<Stream>, process: Process) {
    let expected = 1 + process.streams.iter().filter(|asked| **asked).count() + usize::from(process.attached.tty);
    let (sender, input) = mpsc::channel(QUEUE);
    let mut outputs: HashMap<u8, Output> = HashMap::new();
    let mut feeds = tokio::task::JoinSet::new();
    for _ in 0..expected {
        let Some(Stream { headers, input: mut data, output }) = streams.recv().await else { return };
        let channel = match headers.get("streamtype").map(String::as_str) {
            Some("stdin") => STDIN,
            Some("stdout") => STDOUT,
            Some("stderr") => STDERR,
            Some("resize") => RESIZE,
            _ => RESULT,
        };
        outputs.insert(channel, output);
        let sender = sender.clone();
        feeds.spawn(async move {
            while let Some(data) = data.recv().await {
                let input = if channel == STDIN { Some(Input::Data(data)) } else { Input::resize(&data) };
                if let Some(input) = input
                    && (channel == STDIN || channel == RESIZE)
                    && sender.send(input).await.is_err()
                {
                    return;
                }
            }
            if channel == STDIN {
                let _ = sender.send(Input::Close).await;
            }
        });
    }
    drop(sender);
    let (output, mut outgoing) = mpsc::channel::<(u8, Bytes)>(QUEUE);
    let send = async {
        while let Some((channel, data)) = outgoing.recv().await {
            let is_success = channel == RESULT && process::is_success(&data);
            if let Some(output) = outputs.get(&channel)
                && !is_success
                && !output.send(&data).await
            {
                break;
            }
        }
        outgoing.close();
    };
    tokio::join!(process::run(process, input, output), send);
    for output in outputs.into_values() {
        output.finish().await;
    }
}

/// Blocks of headers are one compressed stream for each direction, over all frames of a connection.
struct Headers {
    read: Decompress,
    write: Compress,
}

impl Headers {
    fn read(&mut self, mut block: &[u8]) -> io::Result<HashMap<String, String>> {
        let mut plain = Vec::new();
        while !block.is_empty() {
            if plain.len() > MAX_HEADERS {
                return Err(io::Error::other("the headers are too long"));
            }
            let before = self.read.total_in();
            plain.reserve(4096);
            let done = self.read.decompress_vec(block, &mut plain, FlushDecompress::Sync);
            block = &block[usize::try_from(self.read.total_in() - before).unwrap_or_default()..];
            match done {
                Err(error) if error.needs_dictionary().is_some() => drop(self.read.set_dictionary(&dictionary())?),
                Err(error) => return Err(error.into()),
                Ok(_) if self.read.total_in() == before => break,
                Ok(_) => {}
            }
        }
        let mut rest = &plain[..];
        let count = take_number(&mut rest).unwrap_or(0);
        Ok((0..count).map_while(|_| Some((take_text(&mut rest)?, take_text(&mut rest)?))).collect())
    }

    /// A block without headers, which answers every stream.
    fn none(&mut self) -> io::Result<Vec<u8>> {
        let mut block = Vec::with_capacity(64);
        self.write.compress_vec(&[0; 4], &mut block, FlushCompress::Sync)?;
        Ok(block)
    }
}

fn take_number(rest: &mut &[u8]) -> Option<usize> {
    let (head, tail) = rest.split_first_chunk::<4>()?;
    *rest = tail;
    Some(u32::from_be_bytes(*head) as usize)
}

fn take_text(rest: &mut &[u8]) -> Option<String> {
    let length = take_number(rest)?;
    let (head, tail) = rest.split_at_checked(length)?;
    *rest = tail;
    Some(String::from_utf8_lossy(head).into_owned())
}

/// The preset dictionary for header compression (SPDY/3.1, section 2.6.10.1): length-prefixed words, then text.
fn dictionary() -> Vec<u8> {
    let words = "options head post put delete trace accept accept-charset accept-encoding accept-language accept-ranges age \
        allow authorization cache-control connection content-base content-encoding content-language content-length \
        content-location content-md5 content-range content-type date etag expect expires from host if-match \
        if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
        proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
        user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie \
        keep-alive origin";
    let text = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
        203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden\
        404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
        Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
        chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,text/javascript,\
        publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";
    let mut all = Vec::with_capacity(1500);
    for word in words.split_whitespace().map(|word| word.replace('_', " ")) {
        all.extend(u32::try_from(word.len()).unwrap_or_default().to_be_bytes());
        all.extend(word.as_bytes());
    }
    all.extend(text.as_bytes());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adler-32 (RFC 1950, section 8.2).
    fn adler(bytes: &[u8]) -> u32 {
        let (a, b) = bytes.iter().fold((1_u32, 0_u32), |(a, b), byte| {
            let a = (a + u32::from(*byte)) % 65521;
            (a, (b + a) % 65521)
        });
        (b << 16) | a
    }

    #[test]
    fn the_dictionary_is_the_one_of_the_specification() {
        assert_eq!(adler(&dictionary()), 0xe3c6_a7c2);
    }
}
