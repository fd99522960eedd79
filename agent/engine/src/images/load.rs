//! `docker load`: reads archives of `docker save`, old and new, and OCI image layouts.
//!
//! The archive is read once, while it is uploaded, though its manifest may be at the end. So large files go to the
//! content store at once, and small ones stay in memory until their purpose is known.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::sync::Arc;

use serde::Deserialize;
use skep_archive::Upload;
use skep_archive::unpack::{ArchiveError, Decompressed, Kind, LimitedReader, TarStream, clean};
use skep_proto::digest::Digest;
use skep_proto::image_json;
use skep_proto::reference::Reference;

use super::Images;
use super::archive::{archive_error, with_reader};
use super::content::MAX_DOCUMENT;
use super::document::{Descriptor, Document, ImageDocument, Index, Manifest};
use super::error::ImageError;
use super::install::{PendingImage, WrittenManifest};
use super::lease::Lease;
use super::platform::{Platform, choose};

const CONTEXT: &str = "cannot load the archive";
/// Limit on small files in memory, in bytes; further ones go to the content store, too.
const MAX_SMALL: u64 = 64 << 20;
/// Limit on successive links.
const MAX_HOPS: usize = 8;
/// Limit on nested indexes.
const MAX_NESTING: usize = 4;

/// A file of the archive.
#[derive(Debug, Clone)]
enum ArchiveFile {
    Small(Vec<u8>),
    Blob(Digest, u64),
    /// The path of another file in the archive.
    Link(String),
}

/// The files of an archive by path.
#[derive(Debug, Default)]
pub(super) struct Files(HashMap<String, ArchiveFile>);

/// An image in an archive, with its names.
#[derive(Debug)]
pub(super) struct ArchiveImage {
    pub pending: PendingImage,
    pub names: Vec<Reference>,
}

/// Manifests with their digests, by the digest of their configuration.
type Manifests = HashMap<Digest, (Digest, Manifest)>;

/// An entry of `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

impl Images {
    /// Loads an archive of `docker save` or an OCI image layout, compressed or not. Returns a line for each name or
    /// image: `Loaded image: NAME` or `Loaded image ID: sha256:…`.
    ///
    /// # Errors
    /// [`ImageError::Archive`], [`ImageError::Malformed`], [`ImageError::WrongDigest`]. Images that were loaded before
    /// the error are kept.
    pub async fn load(&self, upload: Upload) -> Result<Vec<String>, ImageError> {
        self.load_for(upload, None).await
    }

    /// As [`Self::load`], for a platform other than the node's, `OS/ARCH[/VARIANT]`.
    ///
    /// # Errors
    /// Also [`ImageError::NoManifest`] if an image in the archive is not for the platform.
    pub async fn load_for(&self, upload: Upload, platform: Option<&str>) -> Result<Vec<String>, ImageError> {
        let platform = platform.filter(|p| !p.is_empty()).map(str::parse::<Platform>).transpose()?;
        let lease = Arc::new(self.0.pins.lease());
        let images = self.clone();
        let reading = lease.clone();
        let found = with_reader(upload, move |reader| {
            let mut files = images.read_archive(reader, &reading)?;
            let found = images.find_images(&mut files, platform.as_ref().unwrap_or(&Platform::host()), &reading)?;
            for image in &found {
                let has = ImageDocument::parse(image.pending.document.as_bytes())?.platform;
                if let Some(wanted) = platform.as_ref().filter(|wanted| !has.runs_on(wanted)) {
                    return Err(ImageError::NoManifest(format!(
                        "the archive has an image for {has}, not for {wanted}"
                    )));
                }
            }
            Ok(found)
        })
        .await?;
        let mut lines = Vec::new();
        for ArchiveImage { pending, names } in found {
            let id = pending.id;
            self.install(&lease, pending, names.clone()).await?;
            if names.is_empty() {
                lines.push(format!("Loaded image ID: {id}"));
            }
            lines.extend(names.iter().map(|name| format!("Loaded image: {}", name.familiar())));
        }
        drop(lease);
        // Files that no image uses, such as the metadata of old archives, were stored, too.
        self.sweep().await?;
        Ok(lines)
    }

    fn read_archive(&self, upload: impl Read, lease: &Lease) -> Result<Files, ImageError> {
        let fail = |e| archive_error(CONTEXT, e);
        let limits = self.0.limits;
        let content = LimitedReader::new(Decompressed::new(upload).map_err(fail)?, limits.bytes);
        let mut archive = TarStream::new(content);
        let mut files = Files::default();
        let mut entries = 0;
        let mut small = 0;
        while let Some(entry) = archive.next_entry().map_err(fail)? {
            entries += 1;
            if entries > limits.entries {
                return Err(fail(ArchiveError::TooManyEntries { limit: limits.entries }));
            }
            let components = clean(&entry.path).map_err(fail)?;
            let Ok(path) = String::from_utf8(components.join(&b'/')) else { continue };
            let parent = &components[..components.len().saturating_sub(1)];
            let stored = match entry.kind {
                Kind::File if entry.size <= MAX_DOCUMENT && small + entry.size <= MAX_SMALL => {
                    let mut bytes = Vec::new();
                    archive.read_to_end(&mut bytes).map_err(|e| fail(e.into()))?;
                    small += entry.size;
                    ArchiveFile::Small(bytes)
                }
                Kind::File => {
                    let mut spool = self.0.content.spool()?;
                    copy(&mut archive, &mut spool)?;
                    let (digest, size) = spool.commit(lease)?;
                    ArchiveFile::Blob(digest, size)
                }
                Kind::Symlink => {
                    let target = [parent.join(&b'/').as_slice(), b"/", &entry.link].concat();
                    ArchiveFile::Link(String::from_utf8_lossy(&clean(&target).map_err(fail)?.join(&b'/')).into_owned())
                }
                Kind::HardLink => ArchiveFile::Link(
                    String::from_utf8_lossy(&clean(&entry.link).map_err(fail)?.join(&b'/')).into_owned(),
                ),
                Kind::Directory | Kind::Sparse(_) | Kind::CharDevice | Kind::BlockDevice | Kind::Fifo => continue,
            };
            small += path.len() as u64;
            if small > 2 * MAX_SMALL {
                return Err(fail(ArchiveError::TooManyEntries { limit: entries }));
            }
            files.0.insert(path, stored);
        }
        Ok(files)
    }

    fn find_images(
        &self,
        files: &mut Files,
        platform: &Platform,
        lease: &Lease,
    ) -> Result<Vec<ArchiveImage>, ImageError> {
        if let Some(text) = self.read_file(files, "manifest.json")? {
            let listed: Vec<ManifestEntry> = serde_json::from_slice(&text)
                .map_err(|e| ImageError::Malformed(format!("malformed manifest.json in the archive: {e}")))?;
            let manifests = self.manifests(files);
            return listed.into_iter().map(|image| self.listed_image(files, image, &manifests, lease)).collect();
        }
        if let Some(text) = self.read_file(files, "index.json")? {
            let index: Index = image_json::read(&text)
                .map_err(|e| ImageError::Malformed(format!("malformed index.json in the archive: {e}")))?;
            return index.manifests.iter().map(|image| self.layout_image(files, image, platform, lease)).collect();
        }
        if let Some(text) = self.read_file(files, "repositories")? {
            return self.legacy_images(files, &text, lease);
        }
        Err(ImageError::Malformed(
            "invalid archive: it has neither manifest.json nor index.json, so it is not from `docker save` \
             (for a root file system use `docker import`)"
                .into(),
        ))
    }

    /// The manifests of an archive that is an OCI image layout, too. Unreadable ones are skipped: `manifest.json` leads.
    fn manifests(&self, files: &Files) -> Manifests {
        let read = |path: &str| self.read_file(files, path).ok().flatten();
        let index = read("index.json").and_then(|text| image_json::read::<Index>(&text).ok());
        let mut found = Manifests::new();
        let mut level = index.map(|index| index.manifests).unwrap_or_default();
        for _ in 0..MAX_NESTING {
            for descriptor in std::mem::take(&mut level) {
                match read(&layout_path(&descriptor.digest)).map(|text| Document::parse(&text)) {
                    Some(Ok(Document::Manifest(manifest))) => {
                        found.insert(manifest.config.digest, (descriptor.digest, manifest));
                    }
                    Some(Ok(Document::Index(index))) => level.extend(index.manifests),
                    Some(Err(_)) | None => {}
                }
            }
        }
        found
    }

    /// Reads an image listed in `manifest.json`, whose parts are files with any name. Its manifest in `manifests` is
    /// kept, so that its digest stays the same.
    fn listed_image(
        &self,
        files: &mut Files,
        listed: ManifestEntry,
        manifests: &Manifests,
        lease: &Lease,
    ) -> Result<ArchiveImage, ImageError> {
        let missing = |path: &str| ImageError::Malformed(format!("invalid archive: {path:?} is missing"));
        let document = self.read_file(files, &listed.config)?.ok_or_else(|| missing(&listed.config))?;
        let document = utf8(document)?;
        let diff_ids = ImageDocument::parse(document.as_bytes())?.layers;
        let paths = listed.layers.unwrap_or_default();
        if diff_ids.len() != paths.len() {
            return Err(ImageError::Malformed(format!(
                "invalid manifest, layers length mismatch: expected {}, got {}",
                diff_ids.len(),
                paths.len()
            )));
        }
        let mut layers = Vec::new();
        for path in &paths {
            let (digest, size) = self.store(files, path, lease)?.ok_or_else(|| missing(path))?;
            layers.push(Descriptor::new(self.0.content.layer_type(&digest)?, digest, size));
        }
        let blobs: Vec<Digest> = layers.iter().map(|layer| layer.digest).collect();
        let original = manifests.get(&Digest::of(document.as_bytes()));
        let WrittenManifest { id, manifest } =
            match original.filter(|(_, m)| m.layers.iter().map(|l| l.digest).eq(blobs.iter().copied())) {
                Some((digest, _)) => {
                    self.document(files, *digest, lease)?;
                    WrittenManifest { id: self.0.content.put(document.as_bytes(), lease)?, manifest: *digest }
                }
                None => self.write_manifest(lease, document.as_bytes(), layers)?,
            };
        let names = listed.repo_tags.unwrap_or_default().iter().map(|name| tagged(name)).collect::<Result<_, _>>()?;
        Ok(ArchiveImage { pending: PendingImage { id, manifest, index: None, blobs, document }, names })
    }

    /// Reads an image of an OCI layout, whose parts are named by their digests (OCI image-spec, image layout).
    fn layout_image(
        &self,
        files: &mut Files,
        image: &Descriptor,
        platform: &Platform,
        lease: &Lease,
    ) -> Result<ArchiveImage, ImageError> {
        let name = ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
            .iter()
            .find_map(|key| image.annotations.get(*key))
            // A tag alone does not name a repository.
            .filter(|name| name.contains(['/', ':']) || tagged(name).is_err());
        let names = name.map(|name| tagged(name)).transpose()?.into_iter().collect();
        let mut digest = image.digest;
        let mut index = None;
        for _ in 0..MAX_NESTING {
            let text = self.document(files, digest, lease)?;
            let manifest = match Document::parse(text.as_bytes())? {
                Document::Manifest(manifest) => manifest,
                Document::Index(list) => {
                    let platforms = list.manifests.iter().map(|entry| (&entry.digest, entry.platform.as_ref()));
                    let chosen = choose(platforms, platform).ok_or_else(|| {
                        ImageError::NoManifest(format!("the archive has no image for {platform} in index {digest}"))
                    })?;
                    index.get_or_insert(digest);
                    digest = chosen;
                    continue;
                }
            };
            let document = self.document(files, manifest.config.digest, lease)?;
            let mut blobs = Vec::new();
            for layer in &manifest.layers {
                let path = layout_path(&layer.digest);
                match self.store(files, &path, lease)? {
                    Some((found, _)) if found == layer.digest => blobs.push(found),
                    Some((found, _)) => return Err(ImageError::WrongDigest { expected: layer.digest, found }),
                    None => return Err(ImageError::Malformed(format!("invalid archive: {path:?} is missing"))),
                }
            }
            let pending = PendingImage { id: manifest.config.digest, manifest: digest, index, blobs, document };
            return Ok(ArchiveImage { pending, names });
        }
        Err(ImageError::Malformed(format!("indexes are nested more than {MAX_NESTING} deep")))
    }

    /// Reads a manifest or configuration of a layout, and stores it as a blob.
    fn document(&self, files: &mut Files, digest: Digest, lease: &Lease) -> Result<String, ImageError> {
        let path = layout_path(&digest);
        let text = self
            .read_file(files, &path)?
            .ok_or_else(|| ImageError::Malformed(format!("invalid archive: {path:?} is missing")))?;
        match self.0.content.put(&text, lease)? {
            found if found == digest => utf8(text),
            found => Err(ImageError::WrongDigest { expected: digest, found }),
        }
    }

    pub(super) fn read_file(&self, files: &Files, path: &str) -> Result<Option<Vec<u8>>, ImageError> {
        match files.follow(path)? {
            Some((_, ArchiveFile::Small(bytes))) => Ok(Some(bytes.clone())),
            Some((_, ArchiveFile::Blob(digest, _))) => self.0.content.read(digest).map(Some),
            Some((_, ArchiveFile::Link(_))) | None => Ok(None),
        }
    }

    /// Stores a file of the archive as a blob.
    pub(super) fn store(
        &self,
        files: &mut Files,
        path: &str,
        lease: &Lease,
    ) -> Result<Option<(Digest, u64)>, ImageError> {
        match files.follow(path)? {
            Some((_, ArchiveFile::Blob(digest, size))) => Ok(Some((*digest, *size))),
            Some((path, ArchiveFile::Small(bytes))) => {
                let digest = self.0.content.put(bytes, lease)?;
                let size = bytes.len() as u64;
                let path = path.to_owned();
                files.0.insert(path, ArchiveFile::Blob(digest, size));
                Ok(Some((digest, size)))
            }
            Some((_, ArchiveFile::Link(_))) | None => Ok(None),
        }
    }
}

impl Files {
    /// Resolves links from `path`; returns the file and its own path.
    fn follow(&self, path: &str) -> Result<Option<(&str, &ArchiveFile)>, ImageError> {
        let components = clean(path.as_bytes()).map_err(|e| archive_error(CONTEXT, e))?;
        let mut path = String::from_utf8_lossy(&components.join(&b'/')).into_owned();
        for _ in 0..MAX_HOPS {
            match self.0.get_key_value(&path) {
                Some((_, ArchiveFile::Link(target))) => path.clone_from(target),
                Some((path, stored)) => return Ok(Some((path, stored))),
                None => return Ok(None),
            }
        }
        Err(ImageError::Malformed(format!("invalid archive: {path:?} is a chain of more than {MAX_HOPS} links")))
    }
}

pub(super) fn layout_path(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn utf8(text: Vec<u8>) -> Result<String, ImageError> {
    String::from_utf8(text).map_err(|_| ImageError::Malformed("malformed JSON in the archive: not UTF-8".into()))
}

/// The name of an image in an archive; a digest in it is ignored.
pub(super) fn tagged(name: &str) -> Result<Reference, ImageError> {
    let reference: Reference = name.parse()?;
    let tag = reference.tag().unwrap_or("latest").to_owned();
    Ok(reference.with_tag(&tag))
}

/// Copies a file of the archive, distinguishing errors of the archive from those of the disk.
pub(super) fn copy(from: &mut impl Read, to: &mut impl Write) -> Result<u64, ImageError> {
    let mut buffer = vec![0; 128 * 1024];
    let mut copied = 0;
    loop {
        let n = match from.read(&mut buffer) {
            Ok(0) => return Ok(copied),
            Ok(n) => n,
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(archive_error(CONTEXT, e.into())),
        };
        to.write_all(&buffer[..n])
            .map_err(|e| ImageError::Storage { context: "cannot store the archive".into(), source: e.into() })?;
        copied += n as u64;
    }
}
