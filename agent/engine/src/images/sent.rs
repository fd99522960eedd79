//! Images with the files that an apply has sent. They travel as other images do, but no container runs on one.
//!
//! The one layer has the `listing`, and in `files/` each regular file under its position there. So no name of the
//! client's is a path in the layer.

use std::io::{self, Read, Write};
use std::sync::Arc;

use skep_archive::unpack::{Decompressed, Entry as TarEntry, Kind};
use skep_archive::{ArchiveError, Node, TarWriter, Upload, feed, open_folder};
use skep_proto::digest::DigestReader;
use skep_proto::model::sent_files::{Listing, MAX_LISTING_BYTES};
use skep_proto::reference::Reference;

use super::catalog::StoredImage;
use super::document::{Descriptor, OCI_LAYER};
use super::error::{ImageError, blocking};
use super::install::PendingImage;
use super::{Draft, ImageLayer, ImageRef, Images, Platform};

/// Has the repository for which the image was made. Nodes fetch a digest under any name, so the name proves nothing.
const LABEL: &str = "skep.sent-files";
const LISTING: &[u8] = b"listing";

/// While it exists, the image is not collected.
#[derive(Debug, Clone)]
pub struct SentImage(pub ImageRef);

/// The unpacked layer. Anybody who builds images may have made it, so no link in it is followed.
pub struct SentLayer {
    root: Node,
    pub listing: Listing,
}

impl SentImage {
    /// Blocks.
    pub fn open(&self) -> io::Result<SentLayer> {
        SentLayer::open(self.0.layers.first().ok_or(io::ErrorKind::NotFound)?)
    }
}

impl SentLayer {
    pub(crate) fn open(folder: &std::path::Path) -> io::Result<Self> {
        let (root, mut bytes) = (open_folder(folder)?, Vec::new());
        Node::open(&root, LISTING)?.read()?.take(MAX_LISTING_BYTES as u64).read_to_end(&mut bytes)?;
        let listing = Listing::decode(&bytes).map_err(io::Error::other)?;
        listing.check().map_err(io::Error::other)?;
        Ok(Self { root, listing })
    }

    /// The file at this position of [`Listing::files`].
    pub fn file(&self, position: usize) -> io::Result<Node> {
        let node = Node::open(&self.root, format!("files/{position}").as_bytes())?;
        if node.kind() == rustix::fs::FileType::RegularFile { Ok(node) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

pub(super) fn is_sent(image: &StoredImage) -> bool {
    image.document.config.labels.contains_key(LABEL)
}

impl Images {
    /// # Errors
    /// [`ImageError::NotFound`], also for an image that was not made for the reference's repository.
    pub fn sent(&self, reference: &str) -> Result<SentImage, ImageError> {
        let repository = reference.parse::<Reference>()?.name();
        let state = self.0.catalog.state();
        let stored = state.find(reference)?;
        let is_own = stored.document.config.labels.get(LABEL) == Some(&repository);
        let image = self.lease_of(stored).filter(|_| is_own);
        image.map(SentImage).ok_or_else(|| ImageError::NotFound(reference.to_owned()))
    }

    /// # Errors
    /// As [`Self::sent`], and [`ImageError::Storage`].
    pub async fn sent_listing(&self, reference: &str) -> Result<Listing, ImageError> {
        let (image, context) = (self.sent(reference)?, format!("read the list of files in {reference}"));
        let failed = |error: io::Error| ImageError::Storage { context, source: error.into() };
        blocking(move || image.open().map(|layer| layer.listing).map_err(failed)).await
    }

    /// Makes an image of an upload, and returns its reference. The upload may be compressed. It has the length of a
    /// listing in 8 bytes, that listing, and the content of each of its files that the image `base` lacks.
    ///
    /// # Errors
    /// [`ImageError::Archive`] if the content is not what the listing says.
    pub async fn receive_sent(
        &self,
        repository: &str,
        base: Option<&str>,
        upload: Upload,
    ) -> Result<String, ImageError> {
        let base = base.map(|base| self.sent(base)).transpose()?;
        let lease = Arc::new(self.0.pins.lease());
        let layer = feed(upload, |reader| {
            let write = move |out: &mut dyn Write| {
                let layer = base.as_ref().map(SentImage::open).transpose()?;
                write_layer(Decompressed::new(reader)?, layer.as_ref(), out)
            };
            self.make_layer(&lease, Box::new(write))
        });
        let layer = layer.await?;
        let (diff_id, size) = (layer.diff_id, layer.size);
        let mut draft = Draft { created: (self.0.clock)(), ..Draft::scratch(Platform::host()) };
        draft.config.labels.insert(LABEL.to_owned(), repository.to_owned());
        draft.layers.push(ImageLayer { diff_id, blob: diff_id, media_type: OCI_LAYER.to_owned(), size });
        draft.record("skep apply", true);
        let (images, held, document) = (self.clone(), lease.clone(), draft.document());
        let pending = blocking(move || {
            let layers = vec![Descriptor::new(OCI_LAYER, diff_id, size)];
            let (id, manifest) = images.write_manifest(&held, document.as_bytes(), layers)?;
            Ok::<_, ImageError>(PendingImage { id, manifest, index: None, blobs: vec![diff_id], document })
        });
        let pending = pending.await?;
        let reference = format!("{repository}@{}", pending.manifest);
        self.install_named(&lease, pending, vec![reference.parse()?], None).await?;
        Ok(reference)
    }
}

pub(crate) fn write_layer(
    mut upload: impl Read,
    base: Option<&SentLayer>,
    out: impl Write,
) -> Result<(), ArchiveError> {
    let broken = |reason: String| ArchiveError::Broken { position: 0, reason };
    let (mut length, mut encoded) = ([0; 8], Vec::new());
    upload.read_exact(&mut length)?;
    let (length, limit) = (u64::from_be_bytes(length), MAX_LISTING_BYTES as u64);
    if length > limit {
        return Err(ArchiveError::TooLarge { limit });
    }
    if upload.by_ref().take(length).read_to_end(&mut encoded)? as u64 != length {
        return Err(ArchiveError::Truncated);
    }
    let listing = Listing::decode(&encoded).map_err(|error| broken(error.to_string()))?;
    listing.check().map_err(|error| broken(error.to_string()))?;
    let mut archive = TarWriter::new(out);
    // Viewers see the digests of layers, and could otherwise test guesses of a password in a file.
    let salt = rand::random::<[u8; 16]>();
    for (name, bytes) in [(&b"salt"[..], &salt[..]), (LISTING, &encoded[..])] {
        archive.begin(&header(name, bytes.len() as u64))?;
        archive.write_all(bytes)?;
    }
    let known = base.map(|base| base.listing.positions()).unwrap_or_default();
    for (position, (path, entry, size, digest)) in listing.files().enumerate() {
        let plain = header(format!("files/{position}").as_bytes(), size);
        let (mode, uid, gid, mtime) = (entry.mode, entry.uid, entry.gid, (entry.mtime, 0));
        archive.begin(&TarEntry { mode, uid, gid, mtime, ..plain })?;
        let source: Box<dyn Read + '_> = match base.zip(known.get(&digest)) {
            Some((base, position)) => Box::new(base.file(*position)?.read()?),
            None => Box::new(&mut upload),
        };
        let mut content = DigestReader::new(source.take(size));
        io::copy(&mut content, &mut archive)?;
        if content.finish() != (digest, size) {
            return Err(broken(format!("{:?} has other content than listed", String::from_utf8_lossy(path))));
        }
    }
    if upload.read(&mut [0])? > 0 {
        return Err(broken("it has more content than listed".into()));
    }
    Ok(archive.finish().map(drop)?)
}

fn header(name: &[u8], size: u64) -> TarEntry {
    let (path, link, xattrs) = (name.to_vec(), Vec::new(), Vec::new());
    TarEntry { path, link, kind: Kind::File, mode: 0o600, uid: 0, gid: 0, mtime: (0, 0), device: (0, 0), size, xattrs }
}

#[cfg(test)]
mod tests {
    use skep_proto::digest::Digest;
    use skep_proto::model::sent_files::{Content, Entry, repository};

    use super::*;
    use crate::images::PullPolicy;
    use crate::images::fixture::{upload, world};

    /// Lists files with these texts, and has the content `sent`.
    fn body(texts: &[&str], sent: &str) -> Vec<u8> {
        let entry = |content| Entry { content, mode: 0o600, uid: 0, gid: 0, mtime: 0 };
        let file = |text: &&str| {
            let content = Content::File { size: text.len() as u64, digest: Digest::of(text.as_bytes()) };
            (format!(".wh.{text}").into_bytes(), entry(content))
        };
        let listing = Listing(texts.iter().map(file).chain([(Vec::new(), entry(Content::Directory))]).collect());
        let encoded = listing.encode();
        [&(encoded.len() as u64).to_be_bytes()[..], &encoded, sent.as_bytes()].concat()
    }

    #[tokio::test]
    async fn an_upload_has_only_new_content_and_its_image_serves_only_its_stack() {
        let (world, shop) = (world().await, repository("shop"));
        let images = &world.images;
        let first = images.receive_sent(&shop, None, upload(body(&["a", "b"], "ab"))).await.unwrap();
        let second = images.receive_sent(&shop, Some(&first), upload(body(&["b", "c"], "c"))).await.unwrap();
        let layer = images.sent(&second).unwrap().open().unwrap();
        let read = |position| io::read_to_string(layer.file(position).unwrap().read().unwrap()).unwrap();
        assert_eq!([read(0), read(1)], ["b", "c"]);

        let id = images.get(&second).unwrap().id;
        for name in [&second, &id] {
            assert!(images.resolve(name, PullPolicy::Never, None).await.is_err(), "{name}");
        }
        images.tag(&id, &repository("blog")).await.unwrap();
        assert!(images.sent(&second.replace(&shop, &repository("blog"))).is_err());
    }

    #[tokio::test]
    async fn an_upload_that_differs_from_its_listing_makes_no_image() {
        let world = world().await;
        let whole = body(&["a", "b"], "ab");
        let cut = (0..whole.len()).step_by(23).map(|length| whole[..length].to_vec());
        for bytes in cut.chain(["ax", "a", "abc"].map(|sent| body(&["a", "b"], sent))).chain([vec![0x7f; 600]]) {
            let received = world.images.receive_sent(&repository("shop"), None, upload(bytes)).await;
            assert!(matches!(received, Err(ImageError::Archive { .. })), "{received:?}");
        }
        assert_eq!(world.images.list(), []);
    }
}
