//! What client and manager say about files. The client repeats its request until the answer needs nothing more.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_proto::model::sent_files::Listing;

/// The client's side. All keys are relative paths, as the checkout has them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offers {
    pub paths: BTreeMap<String, Offer>,
    /// `--send-files`.
    pub send: BTreeSet<String>,
    /// `--keep-data`.
    pub keep: BTreeSet<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    /// [`Listing::id`]; empty if the user leaves the path unsent.
    pub id: String,
    pub listing: Option<Listing>,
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
    Id {
        nested: Vec<String>,
    },
    Listing,
    /// The files at these positions of the listing. The image `base` has the content of the others.
    Upload {
        base: String,
        positions: Vec<usize>,
    },
}

/// The answer to an upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Uploaded {
    pub image: String,
}
