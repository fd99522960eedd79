//! Blobs in folders of the client, which it offers as stores in containerd's format: `--output type=oci,tar=false`, and
//! `--cache-to` and `--cache-from` with `type=local`.

use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skep_backend::build::BuildError;
use skep_backend::image_transfer::Archive;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tonic::{Code, Request, Status};

use crate::wire::{ReadContentRequest, WriteContentRequest};
use crate::{Face, error};

/// Content of a message, in bytes.
const CHUNK: usize = 1 << 20;
/// Messages that wait for the connection.
const QUEUE: usize = 4;
/// Values of `WriteContentRequest.action`.
const WRITE: i32 = 1;
const COMMIT: i32 = 2;

/// The messages that write one blob.
type Blob = mpsc::Receiver<WriteContentRequest>;

/// Writes the blobs of an image archive into a store of the client. Returns the descriptor of the image, by which the
/// client lists it in the folder's `index.json`.
pub async fn write_image(face: &Face, session: &str, store: &str, archive: Archive) -> Result<Value, BuildError> {
    let session = face.sessions.get(session).await?;
    let archive = SyncIoBridge::new(StreamReader::new(archive));
    let (blobs, mut queued) = mpsc::channel::<Blob>(1);
    let reading = skep_io::task::spawn_blocking(move || read_image(archive, &blobs));
    while let Some(blob) = queued.recv().await {
        let request = in_store(ReceiverStream::new(blob), store)?;
        let written = async {
            let mut answers = session.content().write(request).await?.into_inner();
            while let Some(answer) = answers.next().await {
                answer?;
            }
            Ok::<_, Status>(())
        };
        match written.await {
            // It is there from an earlier build.
            Err(status) if status.code() == Code::AlreadyExists => {}
            written => written.map_err(|status| error::of_client(&status))?,
        }
    }
    let read = reading.await.map_err(io::Error::other).flatten();
    read.map_err(|failure| error::internal(format!("writing an image to the client: {failure}")))
}

/// Reads a blob of a store of the client.
pub async fn read(face: &Face, session: &str, store: &str, digest: &str) -> Result<Archive, BuildError> {
    let session = face.sessions.get(session).await?;
    let request = in_store(ReadContentRequest { digest: digest.into(), offset: 0, size: 0 }, store)?;
    let answer = session.content().read(request).await.map_err(|status| error::of_client(&status))?;
    Ok(answer.into_inner().map(|part| part.map(|part| part.data).map_err(io::Error::other)).boxed())
}

fn in_store<T>(message: T, store: &str) -> Result<Request<T>, BuildError> {
    let mut request = Request::new(message);
    let store =
        store.parse().map_err(|_| error::internal(format!("the folder {store:?} fits no header: rename it")))?;
    request.metadata_mut().insert("buildkit-attachable-store-id", store);
    Ok(request)
}

/// Sends each blob of an archive; returns the descriptor of its image.
fn read_image(archive: impl Read, blobs: &mpsc::Sender<Blob>) -> io::Result<Value> {
    let mut image = None;
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        if path == Path::new("index.json") {
            let index: Value = serde_json::from_reader(&mut entry)?;
            let listed = &index["manifests"][0];
            image = Some(json!({"mediaType": listed["mediaType"], "digest": listed["digest"], "size": listed["size"]}));
        } else if let Ok(hex) = path.strip_prefix("blobs/sha256")
            && entry.header().entry_type().is_file()
        {
            let digest = format!("sha256:{}", hex.display());
            let (messages, blob) = mpsc::channel(QUEUE);
            if blobs.blocking_send(blob).is_err() {
                return Err(io::Error::other("the client is gone"));
            }
            send_blob(entry.size(), &digest, entry, &messages)?;
        }
    }
    image.ok_or_else(|| io::Error::other("the archive lists no image"))
}

/// Sends the messages for one blob. A client that has it already does not take them.
fn send_blob(
    size: u64,
    digest: &str,
    mut content: impl Read,
    messages: &mpsc::Sender<WriteContentRequest>,
) -> io::Result<()> {
    let total = i64::try_from(size).map_err(io::Error::other)?;
    let message = |action, offset, data| WriteContentRequest {
        action,
        r#ref: digest.to_owned(),
        total,
        expected: digest.to_owned(),
        offset,
        data,
    };
    let mut offset = 0;
    loop {
        let mut data = Vec::with_capacity(CHUNK);
        let read = content.by_ref().take(CHUNK as u64).read_to_end(&mut data)?;
        let action = if read == 0 { COMMIT } else { WRITE };
        if messages.blocking_send(message(action, offset, Bytes::from(data))).is_err() || read == 0 {
            return Ok(());
        }
        offset += i64::try_from(read).map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_becomes_messages_for_each_blob() {
        let mut archive = tar::Builder::new(Vec::new());
        let index = json!({"manifests": [{"digest": "sha256:ab", "size": 3, "mediaType": "m", "annotations": {}}]});
        let large = vec![7; CHUNK + 5];
        for (path, content) in [("index.json", index.to_string().as_bytes()), ("blobs/sha256/ab", &large), ("x", b"")] {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, path, content).unwrap();
        }
        let archive = archive.into_inner().unwrap();
        let (blobs, mut queued) = mpsc::channel(1);
        let reading = std::thread::spawn(move || read_image(&archive[..], &blobs).unwrap());
        let mut blob = queued.blocking_recv().unwrap();
        let sent: Vec<_> = std::iter::from_fn(|| blob.blocking_recv()).collect();
        let sent: Vec<_> = sent.iter().map(|m| (m.action, m.offset, m.data.len(), m.expected.as_str())).collect();
        let total = i64::try_from(CHUNK + 5).unwrap();
        assert_eq!(
            sent,
            [(WRITE, 0, CHUNK, "sha256:ab"), (WRITE, total - 5, 5, "sha256:ab"), (COMMIT, total, 0, "sha256:ab")]
        );
        assert!(queued.blocking_recv().is_none());
        assert_eq!(reading.join().unwrap(), json!({"mediaType": "m", "digest": "sha256:ab", "size": 3}));
    }
}
