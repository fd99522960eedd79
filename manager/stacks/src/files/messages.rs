//! What client and manager say about files. The client repeats its request until the answer needs nothing more.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_proto::model::sent_files::{Changes, Listing, Outline, Patch};

/// The client's side. All keys are relative paths, as the checkout has them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offers {
    pub paths: BTreeMap<String, Offer>,
    /// `--send-files`.
    pub send: BTreeSet<String>,
    /// `--keep-data`.
    pub keep: BTreeSet<String>,
    /// `--keep-files`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keep_files: BTreeSet<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    /// [`Listing::id`]; empty if the user leaves the path unsent.
    pub id: String,
    pub listing: Option<Listing>,
    /// Clients set this field and the next, because a manager of 0.6.0 reads them.
    pub can_patch: bool,
    pub has_history: bool,
    /// The answer to [`Need::History`].
    pub were_tracked: Option<bool>,
    /// In place of the listing, with the image whose outline it answers.
    pub patch: Option<(String, Patch)>,
    /// From an upload.
    pub image: String,
}

impl Offers {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// What the manager needs of one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Need {
    /// The id of its listing, without these paths below it.
    Id { nested: Vec<String> },
    /// The listing with what git tracks; or a patch for it, if there is an image with its outline.
    Tracked { base: Option<(String, Outline)> },
    /// Whether commits have deleted all of these files, where the stored listing does not say what git tracked.
    History { files: Vec<String> },
    /// The files at these positions of the listing. The image `base` has the content of the others.
    Upload {
        base: String,
        positions: Vec<usize>,
        /// What a patch has turned out to change. The upload has these in place of the listing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        changes: Option<Changes>,
    },
}

/// The answer to an upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Uploaded {
    pub image: String,
}
