//! New layers: stored as a blob and unpacked in the same pass, so that their files are read once.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use super::Images;
use super::commit::{LayerWriter, NewLayer};
use super::error::{ImageError, blocking};
use super::lease::Lease;

/// Pieces of the archive between the two sides, of up to 128 KiB each.
const PIECES: usize = 32;

impl Images {
    /// Stores and unpacks the layer that `writer` writes.
    ///
    /// # Errors
    /// [`ImageError::Archive`], [`ImageError::Storage`].
    ///
    /// # Cancel safety
    /// When the future is dropped, the next write of `writer` fails.
    pub(super) async fn make_layer(&self, lease: &Arc<Lease>, writer: LayerWriter) -> Result<NewLayer, ImageError> {
        let images = self.clone();
        let held = lease.clone();
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let _abandon = Abandon(is_abandoned.clone());
        let (layer, unpacked) = blocking(move || {
            std::thread::scope(|scope| {
                let (sender, pieces) = sync_channel(PIECES);
                let unpacking = scope.spawn(|| images.0.layers.stage(Pieces { pieces, current: Vec::new(), read: 0 }));
                let is_cut = AtomicBool::new(false);
                let written = images.write_layer(
                    &held,
                    writer,
                    Unpacker { sender, is_cut: &is_cut, is_abandoned: &is_abandoned },
                );
                let unpacked = unpacking.join().expect("unpacking does not panic");
                match (written, unpacked) {
                    // The unpacking side ended first, and knows why.
                    (Err(_), Err(error)) if is_cut.load(Ordering::Relaxed) => Err(error),
                    (written, unpacked) => Ok((written?, unpacked?)),
                }
            })
        })
        .await?;
        lease.hold(layer.diff_id);
        let lock = self.0.unpacking.lock(layer.diff_id).await;
        let inner = self.0.clone();
        blocking(move || {
            inner.layers.publish(unpacked, layer.diff_id)?;
            drop(lock);
            Ok(layer)
        })
        .await
    }
}

struct Abandon(Arc<AtomicBool>);

impl Drop for Abandon {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Passes what is written to the side that unpacks it.
pub(super) struct Unpacker<'a> {
    sender: SyncSender<Vec<u8>>,
    /// That side has ended early.
    is_cut: &'a AtomicBool,
    /// Nobody waits for the layer.
    is_abandoned: &'a AtomicBool,
}

impl Write for Unpacker<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("the layer is no longer needed"));
        }
        self.sender.send(bytes.to_vec()).map_err(|_| {
            self.is_cut.store(true, Ordering::Relaxed);
            io::Error::from(io::ErrorKind::BrokenPipe)
        })?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Pieces {
    pieces: Receiver<Vec<u8>>,
    current: Vec<u8>,
    /// Bytes of the current piece that were read.
    read: usize,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.current.len() {
            // The writer is done, or has failed.
            let Ok(next) = self.pieces.recv() else { return Ok(0) };
            self.current = next;
            self.read = 0;
        }
        let rest = &self.current[self.read..];
        let length = rest.len().min(buffer.len());
        buffer[..length].copy_from_slice(&rest[..length]);
        self.read += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::fixture::world;

    #[tokio::test]
    async fn a_layer_that_nobody_waits_for_is_not_written_to_its_end() {
        let world = world().await;
        let (began, has_begun) = tokio::sync::oneshot::channel();
        let (ended, has_ended) = tokio::sync::oneshot::channel();
        let endless: LayerWriter = Box::new(move |out| {
            began.send(()).unwrap();
            ended.send(io::copy(&mut io::repeat(0), out).unwrap_err().to_string()).unwrap();
            Ok(())
        });
        let hold = world.images.new_hold();
        tokio::select! {
            _ = world.images.add_layer(&hold, endless) => panic!("it has no end"),
            _ = has_begun => {}
        }
        assert_eq!(has_ended.await.unwrap(), "the layer is no longer needed");
    }
}
