//! Detects the compression from the first bytes, because media types are unreliable: gzip (RFC 1952), zstd (RFC 8878),
//! xz, bzip2, or none.

use std::io::{self, BufReader, Chain, Cursor, Read};

use liblzma::stream::{CONCATENATED, Stream};

use super::ArchiveError;

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const XZ_MAGIC: &[u8] = &[0xfd, b'7', b'z', b'X', b'Z', 0];
const BZIP2_MAGIC: &[u8] = b"BZh";
/// Magic number of a skippable frame, with which some archives begin, without its first byte: the low digit of that
/// byte is arbitrary.
const ZSTD_SKIPPED: &[u8] = &[0x2a, 0x4d, 0x18];
/// Limit on the memory of an xz decoder: enough for the output of `xz -9`.
const XZ_MEMORY: u64 = 128 << 20;
/// Limit on the window of a zstd stream, as a power of two: 128 MiB, the default limit of `zstd -d`.
const ZSTD_WINDOW_LOG: u32 = 27;
/// Compressed bytes per read.
const INPUT_BUFFER: usize = 128 * 1024;

/// A source whose first bytes were read and put back.
type Source<R> = BufReader<Chain<Cursor<Vec<u8>>, R>>;

pub enum Decompressed<R: Read> {
    Plain(Source<R>),
    /// gzip with any number of members.
    Gzip(Box<flate2::bufread::MultiGzDecoder<Source<R>>>),
    /// zstd with any number of frames.
    Zstd(Box<zstd::Decoder<'static, Source<R>>>),
    /// xz with any number of streams.
    Xz(Box<liblzma::bufread::XzDecoder<Source<R>>>),
    /// bzip2 with any number of members.
    Bzip2(Box<bzip2::bufread::MultiBzDecoder<Source<R>>>),
}

impl<R: Read> Decompressed<R> {
    /// Detects the compression of `source`.
    ///
    /// # Errors
    /// Errors of the source.
    pub fn new(mut source: R) -> Result<Self, ArchiveError> {
        let mut start = Vec::with_capacity(XZ_MAGIC.len());
        (&mut source).take(XZ_MAGIC.len() as u64).read_to_end(&mut start)?;
        let is = |magic: &[u8]| start.starts_with(magic);
        let is_skipped = start.first().is_some_and(|b| b & 0xf0 == 0x50) && start[1..].starts_with(ZSTD_SKIPPED);
        let gzip = is(GZIP_MAGIC);
        let zstd = is(ZSTD_MAGIC) || is_skipped;
        let xz = is(XZ_MAGIC);
        let bzip2 = is(BZIP2_MAGIC);
        let source = BufReader::with_capacity(INPUT_BUFFER, Cursor::new(start).chain(source));
        if gzip {
            return Ok(Self::Gzip(Box::new(flate2::bufread::MultiGzDecoder::new(source))));
        }
        if zstd {
            let mut decoder = zstd::Decoder::with_buffer(source)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG)?;
            return Ok(Self::Zstd(Box::new(decoder)));
        }
        if xz {
            let stream = Stream::new_stream_decoder(XZ_MEMORY, CONCATENATED).map_err(io::Error::from)?;
            return Ok(Self::Xz(Box::new(liblzma::bufread::XzDecoder::new_stream(source, stream))));
        }
        if bzip2 {
            return Ok(Self::Bzip2(Box::new(bzip2::bufread::MultiBzDecoder::new(source))));
        }
        Ok(Self::Plain(source))
    }
}

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(reader) => reader.read(buffer),
            Self::Gzip(reader) => reader.read(buffer),
            Self::Zstd(reader) => reader.read(buffer),
            Self::Xz(reader) => reader.read(buffer),
            Self::Bzip2(reader) => reader.read(buffer),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let mut out = Vec::new();
        Decompressed::new(bytes)?.read_to_end(&mut out)?;
        Ok(out)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn xz(bytes: &[u8]) -> Vec<u8> {
        liblzma::encode_all(bytes, 1).unwrap()
    }

    fn bzip2(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn each_compression_is_detected_by_its_first_bytes() {
        assert_eq!(read(b"plain").unwrap(), b"plain");
        assert_eq!(read(b"").unwrap(), b"");
        assert_eq!(read(&gzip(b"content")).unwrap(), b"content");
        assert_eq!(read(&zstd::encode_all(&b"content"[..], 1).unwrap()).unwrap(), b"content");
        assert_eq!(read(&xz(b"content")).unwrap(), b"content");
        assert_eq!(read(&bzip2(b"content")).unwrap(), b"content");
        let skipped = [0x53, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, b'n', b'o'];
        let behind = [&skipped[..], &zstd::encode_all(&b"content"[..], 1).unwrap()].concat();
        assert_eq!(read(&behind).unwrap(), b"content");
    }

    #[test]
    fn concatenated_members_are_decompressed_together() {
        for compress in [gzip, xz, bzip2] {
            assert_eq!(read(&[compress(b"a"), compress(b"b")].concat()).unwrap(), b"ab");
        }
    }

    #[test]
    fn a_truncated_compressed_stream_is_an_error() {
        for compress in [gzip, xz, bzip2] {
            let whole = compress(&[7; 10_000]);
            assert!(read(&whole[..whole.len() / 2]).is_err());
        }
        let whole = zstd::encode_all(&[7; 10_000][..], 1).unwrap();
        assert!(read(&whole[..whole.len() / 2]).is_err());
    }
}
