//! Images with the files that an apply has sent. They travel as other images do, but no container runs on one.
//!
//! The first layer has a `listing`, and in `files/` each regular file under its position there. Each further layer has
//! all `changes` since that listing, and new content under its digest. So no name of the client's is a path in a layer.

mod upload;

use std::cell::OnceCell;
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use skep_archive::unpack::Decompressed;
use skep_archive::{Node, Upload, feed, open_folder};
use skep_proto::digest::Digest;
use skep_proto::model::sent_files::{Changes, Listing, MAX_LISTING_BYTES};
use skep_proto::reference::Reference;

use super::catalog::StoredImage;
use super::document::{Descriptor, OCI_LAYER};
use super::error::{ImageError, blocking};
use super::install::{PendingImage, WrittenManifest};
use super::{Draft, ImageLayer, ImageRef, Images, Platform};

/// Has the repository for which the image was made. Nodes fetch a digest under any name, so the name proves nothing.
const LABEL: &str = "skep.sent-files";
/// Begins the label of an image with several layers.
const FORMAT_2: &str = "2 ";
const LISTING: &[u8] = b"listing";
const CHANGES: &[u8] = b"changes";

/// While it exists, the image is not collected.
#[derive(Debug, Clone)]
pub struct SentImage(pub ImageRef);

/// The unpacked layers. Anybody who builds images may have made them, so no link in them is followed.
pub struct SentLayers {
    first: Node,
    further: Vec<Node>,
    /// Where the first layer is.
    pub folder: PathBuf,
    pub listing: Listing,
    /// Leads back to the listing of the first layer.
    pub undo: Changes,
    /// In the first layer.
    positions: OnceCell<HashMap<Digest, usize>>,
}

impl SentImage {
    /// Blocks.
    pub fn open(&self) -> io::Result<SentLayers> {
        SentLayers::open(&self.0.layers)
    }
}

impl SentLayers {
    pub(crate) fn open(folders: &[PathBuf]) -> io::Result<Self> {
        let read = |layer: &Node, name| {
            let mut bytes = Vec::new();
            Node::open(layer, name)?.read()?.take(MAX_LISTING_BYTES as u64).read_to_end(&mut bytes).map(|_| bytes)
        };
        let (folder, further) = folders.split_first().ok_or(io::ErrorKind::NotFound)?;
        let first = open_folder(folder)?;
        let further = further.iter().map(|folder| open_folder(folder)).collect::<io::Result<Vec<_>>>()?;
        let mut listing = Listing::decode(&read(&first, LISTING)?).map_err(io::Error::other)?;
        let undo = match further.last() {
            Some(last) => Changes::decode(&read(last, CHANGES)?).map_err(io::Error::other)?.apply_to(&mut listing),
            None => Changes::default(),
        };
        listing.check().map_err(io::Error::other)?;
        Ok(Self { first, further, folder: folder.clone(), listing, undo, positions: OnceCell::new() })
    }

    pub fn first_listing(&self) -> Listing {
        let mut listing = self.listing.clone();
        self.undo.apply_to(&mut listing);
        listing
    }

    fn position(&self, content: &Digest) -> Option<usize> {
        self.positions.get_or_init(|| self.first_listing().positions()).get(content).copied()
    }

    /// A file with this content. It may have the mode and owner of any entry that had the content.
    pub fn file(&self, content: &Digest) -> io::Result<Node> {
        let name = format!("files/{}", content.hex());
        let node = match self.further.iter().rev().find_map(|layer| Node::open(layer, name.as_bytes()).ok()) {
            Some(node) => node,
            None => {
                let position = self.position(content).ok_or(io::ErrorKind::NotFound)?;
                Node::open(&self.first, format!("files/{position}").as_bytes())?
            }
        };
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
        let label = stored.document.config.labels.get(LABEL);
        let is_own = label.is_some_and(|label| label.trim_prefix(FORMAT_2) == repository);
        let image = if is_own { self.lease_of(stored) } else { None };
        let mut image = image.ok_or_else(|| ImageError::NotFound(reference.to_owned()))?;
        // They are read by their position, and never mounted together.
        image.layers = stored.document.layers.iter().map(|layer| self.0.layers.path(layer)).collect();
        Ok(SentImage(image))
    }

    /// # Errors
    /// As [`Self::sent`], and [`ImageError::Storage`].
    pub async fn sent_listing(&self, reference: &str) -> Result<Listing, ImageError> {
        let image = self.sent(reference)?;
        let context = format!("read the list of files in {reference}");
        let failed = |error: io::Error| ImageError::Storage { context, source: error.into() };
        blocking(move || image.open().map(|layer| layer.listing).map_err(failed)).await
    }

    /// Makes an image of an upload, and returns its reference. The upload may be compressed. It has the length of a
    /// listing in 8 bytes, that listing, and the content of each of its files that the image `base` lacks. With
    /// [`Changes`] in place of the listing, the image shares the layers of `base`.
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
        let hold = self.new_hold();
        let lease = hold.lease().clone();
        let images = self.clone();
        let image = base.clone();
        let earlier = blocking(move || image.map(|image| images.draft_of(&hold, &image.0)).transpose()).await?;
        let mut layers = earlier.map(|draft| draft.layers).unwrap_or_default();
        let stored = layers.iter().map(|layer| layer.size).sum();
        let shared = Arc::new(AtomicUsize::new(0));
        let layer = feed(upload, |reader| {
            let shared = Arc::clone(&shared);
            let write = move |out: &mut dyn Write| {
                let base = base.as_ref().map(SentImage::open).transpose()?;
                let count = upload::write_layer(Decompressed::new(reader)?, base.as_ref(), stored, out)?;
                shared.store(count, Ordering::SeqCst);
                Ok(())
            };
            self.make_layer(&lease, Box::new(write))
        });
        let layer = layer.await?;
        layers.truncate(shared.load(Ordering::SeqCst));
        let format = if layers.is_empty() { "" } else { FORMAT_2 };
        let diff_id = layer.diff_id;
        let size = layer.size;
        layers.push(ImageLayer { diff_id, blob: diff_id, media_type: OCI_LAYER.to_owned(), size });
        let mut draft = Draft { created: (self.0.clock)(), layers, ..Draft::scratch(Platform::host()) };
        draft.config.labels.insert(LABEL.to_owned(), format!("{format}{repository}"));
        (0..draft.layers.len()).for_each(|_| draft.record("skep apply", true));
        let images = self.clone();
        let held = lease.clone();
        let document = draft.document();
        let pending = blocking(move || {
            let describe =
                |layer: &ImageLayer| (layer.blob, Descriptor::new(&layer.media_type, layer.blob, layer.size));
            let (blobs, layers) = draft.layers.iter().map(describe).unzip();
            let WrittenManifest { id, manifest } = images.write_manifest(&held, document.as_bytes(), layers)?;
            Ok::<_, ImageError>(PendingImage { id, manifest, index: None, blobs, document })
        });
        let pending = pending.await?;
        let reference = format!("{repository}@{}", pending.manifest);
        self.install_named(&lease, pending, vec![reference.parse()?], None).await?;
        Ok(reference)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::sent_files::{Content, Entry, Tracking, repository};

    use super::*;
    use crate::images::PullPolicy;
    use crate::images::fixture::{upload, world};

    /// Lists files with these texts, and has the content `sent`.
    fn body(texts: &[&str], sent: &str) -> Vec<u8> {
        framed(&listing(texts).encode(), sent)
    }

    fn listing(texts: &[&str]) -> Listing {
        let entry = |content| Entry { content, mode: 0o600, uid: 0, gid: 0, mtime: 0, tracking: Tracking::Untracked };
        let file = |text: &&str| {
            let content = Content::File { size: text.len() as u64, digest: Digest::of(text.as_bytes()) };
            (format!(".wh.{text}").into_bytes(), entry(content))
        };
        Listing(texts.iter().map(file).chain([(Vec::new(), entry(Content::Directory))]).collect())
    }

    fn framed(encoded: &[u8], sent: &str) -> Vec<u8> {
        [&(encoded.len() as u64).to_be_bytes()[..], encoded, sent.as_bytes()].concat()
    }

    fn texts(layers: &SentLayers) -> Vec<String> {
        let read = |digest| io::read_to_string(layers.file(&digest).unwrap().read().unwrap()).unwrap();
        layers.listing.files().map(|file| read(file.digest)).collect()
    }

    #[tokio::test]
    async fn a_change_adds_a_layer_with_its_own_content_until_the_layers_are_merged() {
        let world = world().await;
        let shop = repository("shop");
        let all: Vec<_> = (100..130).map(|number| number.to_string()).collect();
        let all: Vec<_> = all.iter().map(String::as_str).collect();
        let first = upload(body(&all[..20], &all[..20].concat()));
        let mut image = world.images.receive_sent(&shop, None, first).await.unwrap();
        let mut shapes = Vec::new();
        for count in 21..30 {
            let changes = Changes::between(&world.images.sent_listing(&image).await.unwrap(), &listing(&all[1..count]));
            let sent = upload(framed(&changes.encode(), all[count - 1]));
            image = world.images.receive_sent(&shop, Some(&image), sent).await.unwrap();
            let held = world.images.sent(&image).unwrap();
            assert_eq!(texts(&held.open().unwrap()), all[1..count]);
            shapes.push((held.0.layers.len(), held.0.layers.last().unwrap().join("files").read_dir().unwrap().count()));
        }
        assert_eq!(shapes, [(2, 1), (3, 1), (4, 1), (5, 1), (6, 1), (7, 1), (8, 1), (2, 8), (3, 1)]);
    }

    #[tokio::test]
    async fn an_upload_has_only_new_content_and_its_image_serves_only_its_stack() {
        let world = world().await;
        let shop = repository("shop");
        let images = &world.images;
        let first = images.receive_sent(&shop, None, upload(body(&["a", "b"], "ab"))).await.unwrap();
        let second = images.receive_sent(&shop, Some(&first), upload(body(&["b", "c"], "c"))).await.unwrap();
        let layer = images.sent(&second).unwrap().open().unwrap();
        assert_eq!(texts(&layer), ["b", "c"]);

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
