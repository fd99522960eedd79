//! Results that the client writes to its own disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use futures_util::StreamExt;
use skep_backend::build::{BuildError, Built};
use skep_backend::image_transfer::Archive;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tonic::Request;
use tonic::metadata::MetadataMap;

use crate::transfer::{go_mode, order};
use crate::wire::packet::Type;
use crate::wire::{Chunk, Packet, Stat};
use crate::{Face, error};

/// Content of a packet, in bytes.
const PACKET: usize = 32 << 10;
/// Packets that wait for the connection.
const QUEUE: usize = 64;

/// Sends an archive, which the client writes to one file.
pub async fn archive(face: &Face, session: &str, exporter: usize, mut content: Archive) -> Result<(), BuildError> {
    let session = face.sessions.get(session).await?;
    let (chunks, queued) = mpsc::channel(QUEUE);
    let mut request = Request::new(ReceiverStream::new(queued));
    name_exporter(request.metadata_mut(), exporter);
    let sent = async {
        let answer = session.single_file().diff_copy(request).await.map_err(|status| error::of_client(&status))?;
        let mut answer = answer.into_inner();
        while let Some(chunk) = answer.next().await {
            chunk.map_err(|status| error::of_client(&status))?;
        }
        Ok(())
    };
    // An error ends the call, so that the client does not take half of the archive for all of it.
    let read = async {
        let chunks = chunks;
        while let Some(part) = content.next().await {
            let data = part.map_err(|error| failed(&error))?;
            if chunks.send(Chunk { data }).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::try_join!(sent, read).map(drop)
}

/// Sends the files one by one: first the list, then the contents that the client requests.
pub async fn directory(face: &Face, session: &str, exporter: usize, built: &Built) -> Result<(), BuildError> {
    let session = face.sessions.get(session).await?;
    let files = StreamReader::new(face.builder.read_files(built).await?);
    let files = SyncIoBridge::new(files);
    let spooled = skep_io::task::spawn_blocking(move || Spool::read(files)).await;
    let spool = spooled.map_err(io::Error::other).flatten().map_err(|error| failed(&error))?;
    let spool = Arc::new(spool);
    let (packets, queued) = mpsc::channel(QUEUE);
    let list = spool.clone();
    let listed = packets.clone();
    // The client answers the call with its first packet, which follows the first one of the list.
    skep_io::task::spawn(async move {
        let entries = list.entries.iter().map(|(stat, _)| Packet { stat: Some(stat.clone()), ..Packet::default() });
        for packet in entries.chain([Packet::default()]) {
            if listed.send(packet).await.is_err() {
                return;
            }
        }
    });
    let mut request = Request::new(ReceiverStream::new(queued));
    name_exporter(request.metadata_mut(), exporter);
    let answer = session.file_send().diff_copy(request).await.map_err(|status| error::of_client(&status))?;
    let mut answers = answer.into_inner();
    let mut packets = Some(packets);
    while let Some(answer) = answers.next().await {
        let answer = answer.map_err(|status| error::of_client(&status))?;
        let Some(sender) = packets.clone() else { continue };
        match answer.r#type() {
            Type::Req => {
                let spool = spool.clone();
                let sent = skep_io::task::spawn_blocking(move || spool.send(answer.id, &sender)).await;
                sent.map_err(io::Error::other).flatten().map_err(|error| failed(&error))?;
            }
            Type::Fin => {
                // An error means that the client has everything and is gone.
                let _ = sender.send(Packet { r#type: Type::Fin.into(), ..Packet::default() }).await;
                packets = None;
            }
            Type::Err => {
                let text = String::from_utf8_lossy(&answer.data).into_owned();
                return Err(error::of_client(&tonic::Status::unknown(text)));
            }
            Type::Stat | Type::Data => return Err(error::internal("the client sends files that nobody requested")),
        }
    }
    Ok(())
}

fn name_exporter(metadata: &mut MetadataMap, exporter: usize) {
    metadata.insert("buildkit-attachable-exporter-id", exporter.into());
}

fn failed(error: &io::Error) -> BuildError {
    error::internal(format!("sending the result to the client: {error}"))
}

/// The files of a result on disk, because the client requests them in any order.
struct Spool {
    contents: File,
    /// In the protocol's order, with the place of each content.
    entries: Vec<(Stat, u64)>,
}

impl Spool {
    fn read(archive: impl Read) -> io::Result<Self> {
        // /tmp may be in memory.
        let mut contents = tempfile::tempfile_in("/var/tmp")?;
        let mut entries = BTreeMap::new();
        let mut position = 0;
        let mut archive = tar::Archive::new(archive);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let path = path.trim_start_matches("./").trim_matches('/').to_owned();
            let link = entry.link_name_bytes().map(|name| String::from_utf8_lossy(&name).into_owned());
            let header = entry.header();
            let kind = header.entry_type();
            let special = match kind {
                tar::EntryType::Directory => go_mode::DIRECTORY,
                tar::EntryType::Symlink => go_mode::SYMLINK,
                tar::EntryType::Regular | tar::EntryType::Continuous | tar::EntryType::Link => 0,
                // Clients refuse devices unless they run as root.
                _ => continue,
            };
            if path.is_empty() {
                continue;
            }
            let mode = header.mode()?;
            let bits = [(0o4000, go_mode::SETUID), (0o2000, go_mode::SETGID), (0o1000, go_mode::STICKY)];
            let bits = bits.into_iter().filter(|(bit, _)| mode & bit != 0).fold(special, |all, (_, bit)| all | bit);
            let mut stat = Stat {
                path: path.clone(),
                mode: mode & 0o777 | bits,
                mod_time: i64::try_from(header.mtime()?).unwrap_or_default().saturating_mul(1_000_000_000),
                linkname: link.unwrap_or_default(),
                ..Stat::default()
            };
            let start = position;
            if kind == tar::EntryType::Link {
                // The client may not have the file that it names, which is later in the protocol's order.
                let target = stat.linkname.trim_start_matches("./").trim_matches('/').to_owned();
                let found: Option<&(Stat, u64)> = entries.get(&Key(target));
                let Some((target, place)) = found.cloned() else { continue };
                entries.insert(Key(path), (Stat { path: stat.path, ..target }, place));
                continue;
            }
            if special == 0 {
                let copied = io::copy(&mut entry, &mut contents)?;
                position += copied;
                stat.size = i64::try_from(copied).unwrap_or_default();
            }
            entries.insert(Key(path), (stat, start));
        }
        contents.flush()?;
        Ok(Self { contents, entries: entries.into_values().collect() })
    }

    fn send(&self, id: u32, packets: &mpsc::Sender<Packet>) -> io::Result<()> {
        let unknown = || io::Error::new(io::ErrorKind::InvalidInput, "the client requests a file that does not exist");
        let (stat, start) = self.entries.get(id as usize).ok_or_else(unknown)?;
        let mut position = *start;
        let end = start + u64::try_from(stat.size).unwrap_or_default();
        loop {
            let mut data = vec![0; PACKET.min(usize::try_from(end - position).unwrap_or(PACKET))];
            self.contents.read_exact_at(&mut data, position)?;
            position += data.len() as u64;
            // An empty packet ends the file.
            let is_last = data.is_empty();
            let packet = Packet { r#type: Type::Data.into(), id, data: data.into(), ..Packet::default() };
            if packets.blocking_send(packet).is_err() || is_last {
                return Ok(());
            }
        }
    }
}

/// A path that sorts as the protocol wants.
#[derive(PartialEq, Eq)]
struct Key(String);

impl Ord for Key {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        order(&self.0, &other.0)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_listed_in_the_protocols_order_and_sent_whole() {
        let mut archive = tar::Builder::new(Vec::new());
        let long = vec![7; PACKET + 1];
        for (path, data) in [("a.txt", &b"text"[..]), ("a/b", &long)] {
            let mut header = tar::Header::new_gnu();
            header.set_size(data.len() as u64);
            header.set_mode(0o4755);
            archive.append_data(&mut header, path, data).unwrap();
        }
        let spool = Spool::read(archive.into_inner().unwrap().as_slice()).unwrap();
        let paths: Vec<&str> = spool.entries.iter().map(|(stat, _)| stat.path.as_str()).collect();
        assert_eq!(paths, ["a/b", "a.txt"]);
        assert_eq!(spool.entries[0].0.mode, 0o755 | go_mode::SETUID);
        let (sender, mut packets) = mpsc::channel(8);
        spool.send(0, &sender).unwrap();
        drop(sender);
        let sizes: Vec<usize> =
            std::iter::from_fn(|| packets.blocking_recv()).map(|packet| packet.data.len()).collect();
        assert_eq!(sizes, [PACKET, 1, 0]);
        assert!(spool.send(2, &mpsc::channel(1).0).is_err());
    }
}
