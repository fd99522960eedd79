//! Sparse files: their maps, and GNU tar's format for them in PAX archives (its manual, "Storing Sparse Files").

/// Limit on the data segments of a file.
pub const MAX_PIECES: usize = 65_536;

/// A data segment of a sparse file, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Piece {
    pub offset: u64,
    pub length: u64,
}

/// The data segments of a sparse file, stored one after another in the stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Map {
    /// In ascending order.
    pub pieces: Vec<Piece>,
    /// Size of the file with its holes, in bytes.
    pub size: u64,
}

impl Map {
    /// Checks a map whose segments have `stored` bytes in total.
    ///
    /// # Errors
    /// Why the map is invalid.
    pub fn new(pieces: Vec<Piece>, size: u64, stored: u64) -> Result<Self, &'static str> {
        let mut end = 0u64;
        let mut sum = 0u64;
        if pieces.len() > MAX_PIECES {
            return Err("the map of a sparse file is too long");
        }
        for Piece { offset, length } in &pieces {
            if *offset < end {
                return Err("a sparse file's map is out of order");
            }
            end = offset.checked_add(*length).filter(|end| *end <= size).ok_or("a sparse file's map overruns")?;
            sum += length;
        }
        if sum == stored { Ok(Self { pieces, size }) } else { Err("a sparse file's map does not fit its content") }
    }
}

/// PAX records of a sparse file, in the format's versions 0.0, 0.1 and 1.0.
#[derive(Debug, Clone, Default)]
pub struct Records {
    /// The file's name; the entry's own name is a placeholder.
    pub name: Option<Vec<u8>>,
    /// Size of the file with its holes, in bytes.
    pub size: u64,
    /// Whether the map precedes the content (version 1.0).
    pub map_in_content: bool,
    /// Alternating offsets and lengths.
    pub numbers: Vec<u64>,
}

impl Records {
    /// Reads a record; `key` is the part after `GNU.sparse.`. `None` if it is malformed.
    pub fn take(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let text = || std::str::from_utf8(value).ok();
        let number = || text()?.parse::<u64>().ok();
        match key {
            b"major" => self.map_in_content = number()? > 0,
            b"name" => self.name = Some(value.to_vec()),
            b"size" | b"realsize" => self.size = number()?,
            b"offset" | b"numbytes" => self.numbers.push(number()?),
            b"map" => self.numbers = text()?.split(',').map(|word| word.parse().ok()).collect::<Option<_>>()?,
            _ => {}
        }
        Some(())
    }
}

/// Parses a map that precedes the content: the number of segments, then the offset and length of each, one number a
/// line.
#[derive(Debug, Default)]
pub struct Lines {
    numbers: Vec<u64>,
    current: Option<u64>,
}

impl Lines {
    /// Parses a block; returns the numbers once they are complete.
    ///
    /// # Errors
    /// Why the map is invalid.
    pub fn take(&mut self, block: &[u8]) -> Result<Option<Vec<u64>>, &'static str> {
        const MALFORMED: &str = "a sparse file's map is malformed";
        for byte in block {
            if byte.is_ascii_digit() {
                let shifted = self.current.unwrap_or_default().checked_mul(10);
                self.current = shifted.and_then(|n| n.checked_add(u64::from(byte - b'0')));
                self.current.ok_or(MALFORMED)?;
                continue;
            }
            let number = self.current.take().ok_or(MALFORMED)?;
            if *byte != b'\n' {
                return Err(MALFORMED);
            }
            self.numbers.push(number);
            let pairs = usize::try_from(self.numbers[0]).unwrap_or(usize::MAX);
            if pairs > MAX_PIECES {
                return Err("the map of a sparse file is too long");
            }
            if self.numbers.len() == 1 + 2 * pairs {
                return Ok(Some(self.numbers.split_off(1)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_must_match_the_file_and_its_content() {
        let map = |pieces: &[(u64, u64)]| {
            Map::new(pieces.iter().map(|&(offset, length)| Piece { offset, length }).collect(), 100, 30)
        };
        assert_eq!(map(&[(0, 10), (50, 20), (100, 0)]).unwrap().size, 100);
        for wrong in [&[(50, 20), (0, 10)][..], &[(90, 30)], &[(0, 10)], &[(u64::MAX, 30)]] {
            assert!(map(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_map_may_span_several_blocks() {
        let mut lines = Lines::default();
        assert_eq!(lines.take(b"2\n0\n51"), Ok(None));
        assert_eq!(lines.take(b"2\n1024\n7\n\0\0"), Ok(Some(vec![0, 512, 1024, 7])));
        assert_eq!(Lines::default().take(b"0\n"), Ok(Some(vec![])));
        for wrong in [&b"x\n"[..], b"\n", b"99999999999999999999999\n", b"65537\n"] {
            assert!(Lines::default().take(wrong).is_err(), "{wrong:?}");
        }
    }
}
