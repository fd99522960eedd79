//! Serves a folder of repositories to the worker of another node.

use std::collections::BTreeSet;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::Path;

use skep_mirror::tree::shown;

use super::folder::Folder;
use super::wire::{self, FORMAT, Hello, Request, Response};
use super::{Kind, MAX_FILE, Store, check_path};
use crate::Error;

/// Bytes per read of a file's content.
const BUFFER: usize = 256 << 10;

/// Answers the requests of one connection until the client closes it. The client can reach only the one repository
/// below `root` that it names first, and only if `allowed` returns true for that path.
///
/// It blocks, and has no time limit: close the stream to end it.
pub fn serve(root: &Path, allowed: &dyn Fn(&str) -> bool, stream: &mut (impl Read + Write)) -> Result<(), Error> {
    let Some(hello) = wire::receive::<Hello>(stream)? else { return Ok(()) };
    if let Err(reason) = admit(&hello, allowed) {
        wire::send(stream, &Response::Failed(reason.clone()), &[])?;
        return Err(Error::Refused { reason });
    }
    wire::send(stream, &Response::Done(1), &[1])?;
    let folder = Folder::new(root.join(&hello.repository));
    let mut locks = BTreeSet::new();
    let mut answer_all = || {
        while let Some(request) = wire::receive(stream)? {
            match request {
                Request::Put { name, .. } if name.kind == Kind::Lock => _ = locks.insert(name),
                Request::Remove(name) => _ = locks.remove(&name),
                Request::Put { .. } | Request::Get { .. } | Request::List(_) => {}
            }
            answer(&folder, request, stream)?;
        }
        Ok(())
    };
    let answered = answer_all();
    // A job connects once, so it has ended.
    answered.and(locks.into_iter().try_for_each(|name| folder.remove(name)))
}

fn admit(hello: &Hello, allowed: &dyn Fn(&str) -> bool) -> Result<(), String> {
    let Hello { format, repository, .. } = hello;
    if *format != FORMAT {
        return Err(format!("it reads format {FORMAT} and was sent format {format}; upgrade the older node"));
    }
    check_path(repository).map_err(|error| error.to_string())?;
    if !allowed(repository) {
        return Err(format!("the node that asked may not use repository {}", shown(repository.as_bytes())));
    }
    Ok(())
}

/// A failure of the disk is sent to the client. Only a failure of the stream is returned.
fn answer(folder: &Folder, request: Request, stream: &mut (impl Read + Write)) -> Result<(), Error> {
    let result = match request {
        Request::Get { name, range } => match folder.reader(name, range) {
            Ok(Some(reader)) => {
                let length = reader.limit();
                wire::send(stream, &Response::Done(length), &[])?;
                return copy(reader, stream, length).and_then(|()| stream.flush()).map_err(wire::broken);
            }
            Ok(None) => return wire::send(stream, &Response::Missing, &[]),
            Err(error) => Err(error),
        },
        Request::Put { length, .. } if length > MAX_FILE => return Err(wire::invalid("a file is larger than 512 MiB")),
        Request::Put { name, length } => {
            let mut content = (&mut *stream).take(length);
            let written = folder.write(name, |file| copy(&mut content, file, length));
            // The client reads the answer only when it has sent everything.
            let rest = content.limit();
            copy(content, &mut io::sink(), rest).map_err(wire::broken)?;
            written.map(|()| Vec::new())
        }
        Request::List(kind) => folder.list(kind).map(|files| wire::encode_list(&files)),
        Request::Remove(name) => folder.remove(name).map(|()| Vec::new()),
    };
    match result {
        Ok(content) => wire::send(stream, &Response::Done(content.len() as u64), &content),
        Err(Error::Full { path }) => wire::send(stream, &Response::Full(path), &[]),
        Err(error) => wire::send(stream, &Response::Failed(error.to_string()), &[]),
    }
}

fn copy(from: impl Read, to: &mut impl Write, length: u64) -> io::Result<()> {
    let copied = io::copy(&mut BufReader::with_capacity(BUFFER, from), to)?;
    if copied == length { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
}
