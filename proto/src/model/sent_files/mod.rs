//! Files beside a Compose file that travel with `skep apply` (docs/reference/sent-files.md).
//!
//! Each mounted path is one [`SentPart`], without the mounted paths below it. Its [`Listing`] and its content are an
//! image that only nodes have. [`compare`] decides what a volume gets of them.

mod changes;
pub mod compare;
mod listing;

use serde::{Deserialize, Serialize};

pub use self::changes::{Changes, Outline, Patch};
pub use self::listing::{Content, Entry, EntryPair, ListedFile, Listing, ListingError, Tracking, is_within, join};
use super::NodeId;
use crate::digest::Digest;

/// Files, folders and links of one apply.
pub const MAX_ENTRIES: usize = 250_000;
/// Bytes of the files of one apply.
pub const MAX_BYTES: u64 = 4 << 30;
/// Bytes of the encoded listings of one apply.
pub const MAX_LISTING_BYTES: usize = 64 << 20;
/// The file or folder in a volume that containers mount, or mount a part of.
pub const CONTENT: &str = "content";
/// In the project directory, with the patterns of what is not sent.
pub const IGNORE_FILE: &str = ".skepignore";
/// Is never sent: it differs between two checkouts of the same files, and changes with every fetch.
pub const GIT: &[u8] = b".git";
/// No registry has a name in this domain (RFC 6761, section 6.4).
const REPOSITORIES: &str = "skep.invalid/files/";
/// Names in a [`Sample`].
const SAMPLE: usize = 5;

/// What a volume mount has of the client's files. Without a volume's name, each task gets a copy.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SentFiles {
    /// The mounted path, then those below it.
    pub parts: Vec<SentPart>,
    /// The node that has the original of a copy, and binds that.
    #[serde(skip_serializing_if = "Option::is_none", with = "super::id::optional_text")]
    pub node: Option<NodeId>,
    /// The path on that node.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub original: String,
    /// As [`RelativeMount::import`](super::service_storage::RelativeMount::import).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub import: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SentPart {
    /// As [`RelativeMount::path`](super::service_storage::RelativeMount::path).
    pub path: String,
    /// Where it is below the mount; empty for the mount itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub at: String,
    /// [`Listing::id`]; empty if nothing was sent.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub listing: String,
    /// A reference with a digest, in the [`repository`] of the stack; empty if nothing was sent.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    /// Identifies a user's decision to send the files although containers have changed some. A volume follows each
    /// decision once, so that a rollback does not repeat it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overwrite: Option<u64>,
    /// Identifies a user's consent to the removal of files that git did not track, which a volume follows once too.
    /// This and the following field are stored since cluster version 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard: Option<u64>,
    /// Such files stay, and count as the containers' from then on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_untracked: bool,
}

impl SentFiles {
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().map(|part| part.image.as_str()).filter(|image| !image.is_empty())
    }
}

/// The repository of the images with a stack's files.
pub fn repository(stack: &str) -> String {
    let readable: String = stack.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
    let separator = if readable.is_empty() { "" } else { "-" };
    let unique = Digest::of(stack.as_bytes()).short();
    format!("{REPOSITORIES}{}{separator}{unique}", readable.to_ascii_lowercase())
}

/// Whether a reference names an image with the files of any stack.
pub fn is_image(reference: &str) -> bool {
    reference.starts_with(REPOSITORIES)
}

pub fn is_image_of(reference: &str, stack: &str) -> bool {
    reference.split_once('@').is_some_and(|(name, _)| name == repository(stack))
}

/// What a manager asks the node of a volume about one part (`POST /skep/files/node`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeQuestion {
    pub volume: String,
    /// Of the part, from the volume's root.
    pub location: String,
    /// The [`SentPart::at`] of the parts below it, from that location.
    pub nested: Vec<String>,
    pub ask: Ask,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Only what is recorded: no file is read.
    Status,
    /// What would happen to the files of the listing with the id `base` after these changes, or without a base to their
    /// entries alone.
    CompareChanges { base: Option<String>, changes: Changes, keeps_untracked: bool },
    /// Records whether the location is data, which gets no files.
    SetData(bool),
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeAnswer {
    pub is_data: bool,
    /// The node has not written the files that came last, since containers had changed some; or it has kept files
    /// that those lack, for want of consent.
    pub is_withheld: bool,
    /// Ids of the listings that it has had, and that others have replaced.
    pub replaced: Vec<String>,
    /// Entries that would be written or removed.
    pub changes: usize,
    /// Changed on both sides.
    pub conflicts: Sample,
    /// Sent files that only containers have changed.
    pub modified: Sample,
    /// The changes that [lose](compare::is_loss) a file.
    pub lost: Sample,
    /// New files and links that cannot be written: a folder with files of containers is in their place.
    pub blocked: Sample,
    /// The files of the volume's record that cannot be decoded.
    pub damaged: Sample,
    /// Nothing was compared: the volume has other files than the base of the changes.
    pub lacks_base: bool,
}

/// A number of paths, and the first of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    pub count: usize,
    pub paths: Vec<String>,
}

impl Sample {
    pub fn add(&mut self, path: &[u8]) {
        self.count += 1;
        if self.paths.len() < SAMPLE {
            self.paths.push(String::from_utf8_lossy(path).into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reference::Reference;

    #[test]
    fn each_stack_has_a_valid_repository_of_its_own() {
        let stacks = ["shop", "Shop", "shop_", "sh-op", "_", &"x".repeat(300)];
        for stack in stacks {
            let image = format!("{}@{}", repository(stack), Digest::of(b""));
            assert_eq!(image.parse::<Reference>().unwrap().name(), repository(stack));
            let owners: Vec<_> = stacks.into_iter().filter(|other| is_image_of(&image, other)).collect();
            assert_eq!(owners, [stack]);
        }
    }
}
