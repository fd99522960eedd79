//! The protocol by which a folder crosses a session (`FileSync/DiffCopy`), as its receiver.
//!
//! The client lists all entries, each folder before its contents. The position of an entry in the list is the id by which
//! its content is requested. Contents of several files arrive interleaved.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::io;

use futures_util::StreamExt;
use skep_backend::build::{BuildError, BuildErrorKind, Selection};
use skep_proto::glob::Ignore;
use skep_proto::percent;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::metadata::{MetadataKey, MetadataMap};

use crate::error;
use crate::filter::Filtered;
use crate::session::Session;
use crate::wire::packet::Type;
use crate::wire::{Packet, Stat};

/// Type of an entry in the mode of Go's `os.FileMode`, above the permissions. A regular file has none of these.
pub mod go_mode {
    pub const DIRECTORY: u32 = 1 << 31;
    pub const SYMLINK: u32 = 1 << 27;
    pub const SETUID: u32 = 1 << 23;
    pub const SETGID: u32 = 1 << 22;
    pub const STICKY: u32 = 1 << 20;
    /// All types: also devices, pipes, sockets and irregular files.
    pub const TYPES: u32 = DIRECTORY | SYMLINK | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;
}

/// Contents that are requested at the same time: each is an open file.
const OPEN_FILES: usize = 64;
/// Packets to the client that it has not read: at most a request for each open file, and the last packet.
const ANSWERS: usize = OPEN_FILES + 1;
/// Packets between the connection and the disk.
const QUEUE: usize = 64;
/// Entries of a folder. Real ones have up to a million.
const MAX_ENTRIES: u32 = 8_000_000;
/// Patterns that fit the headers of all clients: those built with Go 1.27 refuse more than some 490 headers.
const MAX_PATTERNS: usize = 300;

/// Where the entries go. Called on a thread that may block.
pub trait Sink: Send + 'static {
    /// Takes an entry; returns whether its content is wanted.
    fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<bool>;
    /// All entries have come. Returns the ids of further contents that are wanted.
    fn listed(&mut self) -> Vec<u32> {
        Vec::new()
    }
    /// Takes a part of a wanted content.
    fn data(&mut self, id: u32, data: &[u8]) -> io::Result<()>;
    /// A wanted content is complete.
    fn complete(&mut self, id: u32) -> io::Result<()>;
    /// Everything has come.
    fn finish(&mut self) -> io::Result<()>;
}

/// Receives the selected part of a client's folder into `sink`, which is returned.
pub async fn receive<S: Sink>(
    session: &Session,
    folder: &str,
    selected: &Selection,
    sink: S,
    received: &(dyn Fn(u64) + Send + Sync),
) -> Result<S, BuildError> {
    let Selection { include, exclude, is_fresh: _ } = selected;
    // A client that gets no patterns lists everything: what is excluded is then left out here, before its content is sent.
    if include.len() + exclude.len() > MAX_PATTERNS {
        let wrong = |error| BuildError::new(BuildErrorKind::Invalid, format!(".dockerignore: {error}"));
        let sink = Filtered::new(sink, Ignore::new(exclude).map_err(wrong)?);
        let include = if include.len() > MAX_PATTERNS { &[][..] } else { include };
        return request(session, folder, include, &[], sink, received).await.map(|filtered| filtered.sink);
    }
    request(session, folder, include, exclude, sink, received).await
}

async fn request<S: Sink>(
    session: &Session,
    folder: &str,
    include: &[String],
    exclude: &[String],
    sink: S,
    received: &(dyn Fn(u64) + Send + Sync),
) -> Result<S, BuildError> {
    let (answers, stream) = mpsc::channel(ANSWERS);
    let mut request = Request::new(ReceiverStream::new(stream));
    add_header(request.metadata_mut(), "dir-name", &[folder.to_owned()])?;
    add_header(request.metadata_mut(), "followpaths", include)?;
    add_header(request.metadata_mut(), "exclude-patterns", exclude)?;
    let answer = session.file_sync().diff_copy(request).await.map_err(|status| error::of_client(&status))?;
    let mut packets = answer.into_inner();
    let (queue, queued) = mpsc::channel(QUEUE);
    let writer = skep_io::task::spawn_blocking(move || Transfer::new(sink, answers).run(queued));
    let mut failure = None;
    while let Some(packet) = packets.next().await {
        match packet {
            Ok(packet) => {
                received(packet.data.len() as u64);
                if queue.send(packet).await.is_err() {
                    // The writer has ended with an error.
                    break;
                }
            }
            Err(status) => {
                failure = Some(error::of_client(&status));
                break;
            }
        }
    }
    drop(queue);
    let written = writer.await.map_err(|_| error::internal("receiving files from the client failed"))?;
    match failure {
        Some(failure) => Err(failure),
        None => written,
    }
}

/// The receiver's state.
struct Transfer<S> {
    sink: S,
    /// Packets to the client.
    answers: mpsc::Sender<Packet>,
    /// Wanted contents that are not requested yet.
    wanted: VecDeque<u32>,
    open: usize,
    next_id: u32,
    last_path: String,
    is_listed: bool,
    is_finished: bool,
}

impl<S: Sink> Transfer<S> {
    fn new(sink: S, answers: mpsc::Sender<Packet>) -> Self {
        Self {
            sink,
            answers,
            wanted: VecDeque::new(),
            open: 0,
            next_id: 0,
            last_path: String::new(),
            is_listed: false,
            is_finished: false,
        }
    }

    fn run(mut self, mut packets: mpsc::Receiver<Packet>) -> Result<S, BuildError> {
        while let Some(packet) = packets.blocking_recv() {
            self.take(packet)?;
        }
        if self.is_finished {
            return Ok(self.sink);
        }
        Err(BuildError::new(BuildErrorKind::Canceled, "the client ended the transfer of its files"))
    }

    fn take(&mut self, packet: Packet) -> Result<(), BuildError> {
        match (packet.r#type(), packet.stat) {
            (Type::Stat, Some(stat)) => {
                let id = self.next_id;
                self.check(&stat)?;
                self.next_id += 1;
                if self.sink.entry(id, &stat).map_err(|error| on_disk(&stat.path, &error))? {
                    self.wanted.push_back(id);
                }
                self.last_path = stat.path;
            }
            (Type::Stat, None) => {
                self.is_listed = true;
                self.wanted.extend(self.sink.listed());
            }
            (Type::Data, _) if packet.data.is_empty() => {
                self.sink.complete(packet.id).map_err(|error| on_disk("a file of the context", &error))?;
                self.open = self.open.saturating_sub(1);
            }
            (Type::Data, _) => {
                self.sink.data(packet.id, &packet.data).map_err(|error| on_disk("a file of the context", &error))?;
            }
            (Type::Err, _) => {
                let text = String::from_utf8_lossy(&packet.data).into_owned();
                return Err(BuildError::new(
                    BuildErrorKind::Failed,
                    format!("the client cannot send its files: {text}"),
                ));
            }
            (Type::Fin, _) => {}
            (Type::Req, _) => return Err(broken("it requests a file")),
        }
        self.request();
        if self.is_listed && !self.is_finished && self.open == 0 && self.wanted.is_empty() {
            self.sink.finish().map_err(|error| on_disk("the context", &error))?;
            self.is_finished = true;
            self.answer(Type::Fin, 0);
        }
        Ok(())
    }

    fn request(&mut self) {
        while self.open < OPEN_FILES
            && let Some(id) = self.wanted.pop_front()
        {
            self.open += 1;
            self.answer(Type::Req, id);
        }
    }

    fn answer(&self, kind: Type, id: u32) {
        // A client that is gone ends the stream of packets.
        let _ = self.answers.try_send(Packet { r#type: kind.into(), id, ..Packet::default() });
    }

    /// Paths are relative, clean and in order. That the folder of an entry came before it, the sink knows.
    fn check(&self, stat: &Stat) -> Result<(), BuildError> {
        if self.is_listed || self.next_id == MAX_ENTRIES {
            return Err(broken(&format!("it has more than {} entries", self.next_id)));
        }
        let is_clean = stat.path.split('/').all(|part| !matches!(part, "" | "." | "..")) && !stat.path.contains('\0');
        if !is_clean || (self.next_id > 0 && order(&self.last_path, &stat.path) != Ordering::Less) {
            return Err(broken(&format!("the path {:?} is out of place", stat.path)));
        }
        Ok(())
    }
}

/// The protocol's order: a folder's contents come before names that continue its own.
pub fn order(a: &str, b: &str) -> Ordering {
    a.split('/').cmp(b.split('/'))
}

fn broken(why: &str) -> BuildError {
    BuildError::new(BuildErrorKind::Invalid, format!("the client sends a folder that is not valid: {why}"))
}

fn on_disk(what: &str, error: &io::Error) -> BuildError {
    let kind = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => BuildErrorKind::Exhausted,
        io::ErrorKind::InvalidData => BuildErrorKind::Invalid,
        _ => BuildErrorKind::Internal,
    };
    BuildError::new(kind, format!("storing {what} on the node: {error}"))
}

/// Adds a list of headers. They are ASCII: a list with any other character is escaped, and says so.
fn add_header(metadata: &mut MetadataMap, key: &'static str, values: &[String]) -> Result<(), BuildError> {
    let is_escaped = !values.iter().all(|value| value.is_ascii());
    for value in values {
        let value = if is_escaped { percent::encode(value) } else { value.clone() };
        let value = value.parse().map_err(|_| broken(&format!("{value:?} fits no header")))?;
        metadata.append(key, value);
    }
    if is_escaped {
        let flag = MetadataKey::from_bytes(format!("{key}-encoded").as_bytes());
        metadata.insert(
            flag.map_err(|_| error::internal("a header's name"))?,
            tonic::metadata::MetadataValue::from_static("1"),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct Names(Vec<String>, Vec<u8>);

    impl Sink for Names {
        fn entry(&mut self, _: u32, stat: &Stat) -> io::Result<bool> {
            self.0.push(stat.path.clone());
            Ok(stat.mode & go_mode::TYPES == 0)
        }
        fn data(&mut self, _: u32, data: &[u8]) -> io::Result<()> {
            self.1.extend(data);
            Ok(())
        }
        fn complete(&mut self, _: u32) -> io::Result<()> {
            Ok(())
        }
        fn finish(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn stat(path: &str) -> Packet {
        Packet { stat: Some(Stat { path: path.into(), ..Stat::default() }), ..Packet::default() }
    }

    fn transfer() -> (Transfer<Names>, mpsc::Receiver<Packet>) {
        let (answers, sent) = mpsc::channel(ANSWERS);
        (Transfer::new(Names::default(), answers), sent)
    }

    #[test]
    fn a_folder_is_requested_and_received() {
        let (mut transfer, mut sent) = transfer();
        transfer.take(stat("a")).unwrap();
        transfer.take(Packet::default()).unwrap();
        assert_eq!(sent.try_recv().unwrap().r#type(), Type::Req);
        assert!(!transfer.is_finished);
        transfer.take(Packet { r#type: Type::Data.into(), data: "text".into(), ..Packet::default() }).unwrap();
        transfer.take(Packet { r#type: Type::Data.into(), ..Packet::default() }).unwrap();
        assert_eq!(sent.try_recv().unwrap().r#type(), Type::Fin);
        assert_eq!(transfer.sink.1, b"text");
    }

    #[test]
    fn paths_out_of_place_are_refused() {
        for paths in [&["/a"][..], &["../a"], &["a/../b"], &["b", "a"], &["a", "a"], &["a.b", "a/b"], &[""], &["a\0"]] {
            let (mut transfer, _sent) = transfer();
            let results: Vec<_> = paths.iter().map(|path| transfer.take(stat(path))).collect();
            assert!(results.last().unwrap().is_err(), "{paths:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_packets_never_panic(packets in proptest::collection::vec((0..7i32, 0..4u32, "[a./]{0,3}", any::<bool>()), 0..40)) {
            let (mut transfer, _sent) = transfer();
            for (kind, id, path, with_stat) in packets {
                let stat = with_stat.then(|| Stat { path: path.clone(), ..Stat::default() });
                if transfer.take(Packet { r#type: kind, id, stat, data: path.into() }).is_err() {
                    break;
                }
            }
        }
    }
}
