//! The client of [`serve`](super::serve).

use std::io::{ErrorKind, Read};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;

use super::wire::{self, FORMAT, Hello, Request, Response};
use super::{Kind, Listed, MAX_FILE, Name, Store, too_large};
use crate::Error;
use crate::error::printable;

pub struct Socket {
    /// After a failure the stream may be within a message, so the error takes its place.
    stream: Mutex<Result<UnixStream, Error>>,
}

impl Socket {
    pub fn connect(socket: &Path, repository: &str, request_timeout: Duration) -> Result<Self, Error> {
        let mut stream = UnixStream::connect(socket).map_err(wire::broken)?;
        stream.set_read_timeout(Some(request_timeout)).map_err(wire::broken)?;
        stream.set_write_timeout(Some(request_timeout)).map_err(wire::broken)?;
        let hello = Hello { format: FORMAT, repository: repository.into(), extended: true };
        exchange(&mut stream, &hello, &[])?;
        Ok(Self { stream: Mutex::new(Ok(stream)) })
    }

    fn call(&self, request: &impl Serialize, content: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut state = self.stream.lock();
        let stream = state.as_mut().map_err(|error| error.clone())?;
        exchange(stream, request, content).inspect_err(|error| {
            // These two are whole answers.
            if !matches!(error, Error::Refused { .. } | Error::Full { .. }) {
                *state = Err(error.clone());
            }
        })
    }
}

impl Store for Socket {
    fn get(&self, name: Name, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        self.call(&Request::Get { name, range }, &[])
    }

    fn put(&self, name: Name, content: Bytes) -> Result<(), Error> {
        let length = content.len() as u64;
        if length > MAX_FILE {
            return Err(too_large(name));
        }
        self.call(&Request::Put { name, length }, &content)?.map(drop).ok_or_else(|| wire::invalid("a wrong answer"))
    }

    fn list(&self, kind: Kind) -> Result<Vec<Listed>, Error> {
        let list = self.call(&Request::List(kind), &[])?.and_then(|list| wire::decode_list(&list));
        list.ok_or_else(|| wire::invalid("a list cannot be decoded"))
    }

    fn remove(&self, name: Name) -> Result<(), Error> {
        self.call(&Request::Remove(name), &[]).map(drop)
    }
}

fn exchange(stream: &mut UnixStream, request: &impl Serialize, content: &[u8]) -> Result<Option<Bytes>, Error> {
    wire::send(stream, request, content)?;
    match wire::receive(stream)?.ok_or_else(|| wire::broken(ErrorKind::UnexpectedEof))? {
        Response::Done(length) if length > MAX_FILE => Err(wire::invalid("an answer is larger than 512 MiB")),
        Response::Done(length) => {
            let mut content = vec![0; length as usize];
            stream.read_exact(&mut content).map_err(wire::broken)?;
            Ok(Some(content.into()))
        }
        Response::Full(path) => Err(Error::Full { path: printable(&path) }),
        Response::Missing => Ok(None),
        Response::Failed(reason) => Err(Error::Refused { reason: printable(&reason) }),
    }
}
