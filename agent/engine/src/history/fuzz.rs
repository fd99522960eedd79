//! The entry point for fuzzing: a block of the archive, and a pattern.

use skep_proto::model::ContainerId;
use skep_proto::model::history::{HistoryQuery, Origin, Pattern};

use super::block::{self, Decoder, Header};
use super::lines::Lines;
use super::tail::Cursor;

fn sample() -> Lines {
    let mut lines = Lines::default();
    [&b"GET /a\r\n"[..], b"\n", b"panic: \xff\n", b"open"]
        .iter()
        .zip(5..)
        .for_each(|(text, at)| lines.push(at, at == 7, text));
    lines
}

pub fn check(input: &[u8]) {
    let query = HistoryQuery::default();
    if let Ok(pattern) = Pattern::new(&String::from_utf8_lossy(input)) {
        sample().select(&query, Some(&pattern));
    }
    let Some(size) = Header::parse(input).map(|header| header.size()) else { return };
    let Some(mut block) = input.get(..size).map(<[u8]>::to_vec) else { return };
    // Otherwise the checksum would keep all damage from the rest.
    block::seal(&mut block);
    let Some(header) = Header::parse(&block) else { return };
    let mut decoder = Decoder::default();
    drop(header.origin(&block));
    if decoder.read_text(&header, &block).and_then(|()| decoder.read_index(&header, &block)).is_ok() {
        let selected = decoder.lines.select(&query, Pattern::new("a|^$").ok().as_ref());
        let copy = decoder.lines.copy(&selected, usize::MAX);
        (0..copy.entries.len()).for_each(|index| drop(copy.line(index)));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let block = block::encode(ContainerId([1; 32]), &Origin::default(), &sample(), Cursor::default());
    block.into_iter().chain([br"(?i)^pan(ic|da)\b.{0,3}[^x]*$".to_vec()]).collect()
}
