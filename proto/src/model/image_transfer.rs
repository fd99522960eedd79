//! Images on their way to registries and between nodes, apart from pulls.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::document::{Kind, Stored};

use super::engine::PullProgress;

/// What a node asks the managers to learn whether a stack uses any image of a repository.
pub fn repository_of_stack(stack: &str, image: &crate::reference::Reference) -> String {
    format!("{stack} {}", image.name())
}

/// Progress of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PushProgress {
    Step(PullProgress),
    /// The registry has the manifest, and so the whole image.
    Pushed(PushedTag),
}

impl From<PullProgress> for PushProgress {
    fn from(step: PullProgress) -> Self {
        Self::Step(step)
    }
}

/// What a registry stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushedTag {
    pub tag: String,
    /// Digest of the manifest, `sha256:…`.
    pub digest: String,
    /// Bytes of the manifest.
    pub size: u64,
}

/// A repository that a search found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FoundRepository {
    /// As `docker pull` takes it.
    pub name: String,
    pub description: String,
    pub stars: u64,
    pub is_official: bool,
    pub is_automated: bool,
}

/// An image that nodes of the cluster have, for a node that fetches it from them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OfferedImage {
    pub manifest: String,
    /// Digest of the index from which the manifest was chosen; empty without one.
    pub index: String,
    /// With it the nodes below send the image's content.
    pub ticket: String,
    /// Nodes that have the image, then nodes that fetch it as well.
    pub peers: Vec<ImagePeer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImagePeer {
    /// Id of the node.
    pub node: String,
    /// Where it sends images to other nodes.
    pub address: SocketAddr,
}

/// An image that a node shall fetch before it needs it (`skep image push IMAGE NODE`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FetchImage {
    /// The image's name on the node.
    pub reference: String,
    pub image: OfferedImage,
    /// The stack for which the node keeps a second copy, so that it removes the image when no revision names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

/// The images of services and kept revisions that no registry has. A copy from another node looks like a pulled image,
/// so only this record knows them once their first node is lost.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalImages {
    /// By reference, with a digest.
    pub images: std::collections::BTreeMap<String, ImageCopies>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ImageCopies {
    /// Up to two nodes that had it at the last look.
    #[serde(with = "super::id::texts")]
    pub nodes: Vec<super::NodeId>,
    /// Why there is no second one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl LocalImages {
    /// Of its document.
    pub const NAME: &str = "local";
}

impl Stored for LocalImages {
    const KIND: Kind = Kind::Images;
}

/// What became of the image on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DeliveredImage {
    /// Name of the node.
    pub node: String,
    /// Why the node does not have the image; empty if it has.
    pub error: String,
}

/// How the documents and layers of a built image are written.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageFormat {
    /// Of layers that are not compressed yet. `None`: gzip for registries, else as they are.
    pub compression: Option<Compression>,
    /// `None` for the default of the method.
    pub compression_level: Option<u8>,
    /// Layers that are compressed in another way are converted, too.
    pub forces_compression: bool,
    /// Docker's media types in place of the OCI's.
    pub has_docker_types: bool,
    /// An index, also for one platform.
    pub has_index: bool,
    pub annotations: Vec<Annotation>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    Uncompressed,
    Gzip,
    Zstd,
}

/// OCI image-spec, "Annotations".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Annotation {
    pub level: AnnotationLevel,
    /// `linux/amd64`; `None` for all.
    pub platform: Option<String>,
    pub key: String,
    pub value: String,
}

/// The document that has an annotation. A descriptor is the entry that lists a document in the one above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnnotationLevel {
    Manifest,
    ManifestDescriptor,
    Index,
    IndexDescriptor,
}

/// Where the result of a build is pushed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushTarget {
    /// With a tag, or for `latest`.
    pub name: String,
    pub auth: Option<super::container::RegistryAuth>,
    /// The registry needs no verified TLS, whatever the daemon's list says.
    pub is_insecure: bool,
}
