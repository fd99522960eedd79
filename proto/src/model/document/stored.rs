//! The one way between a document's JSON and its type.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Document, Kind};
use crate::model::secret::SecretData;

/// The content of the documents of one kind: a JSON object.
///
/// A field may be added if it has a default and an earlier release may ignore it. Any other change, such as a new
/// variant of an enum, needs the next [`Self::VERSION`]. That may be written only from a new cluster version on.
pub trait Stored: Serialize + DeserializeOwned {
    const KIND: Kind;
    /// The key `format` of the object. Version 1 has none.
    const VERSION: u32 = 1;

    fn content(&self) -> SecretData {
        content_of(self, Self::VERSION)
    }
}

pub(crate) fn content_of(value: &impl Serialize, version: u32) -> SecretData {
    #[derive(Serialize)]
    struct Versioned<'a, T> {
        #[serde(skip_serializing_if = "Option::is_none")]
        format: Option<u32>,
        #[serde(flatten)]
        value: &'a T,
    }
    let versioned = Versioned { format: (version > 1).then_some(version), value };
    SecretData(serde_json::to_vec(&versioned).expect("a stored type is an object whose keys are text").into())
}

/// The text never quotes the content, which may be secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the stored document {path} {cause}: `skep doctor` says what to do")]
pub struct Unreadable {
    pub path: String,
    pub cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("is damaged")]
    Damaged,
    #[error("has version {0}, which only a later release can read")]
    LaterVersion(u32),
}

impl Document {
    /// # Errors
    /// [`Unreadable`]. The caller neither takes a default for the document nor overwrites it.
    pub fn read<T: Stored>(&self) -> Result<T, Unreadable> {
        #[derive(Deserialize)]
        struct Head {
            format: Option<u32>,
        }
        match self.parse::<Head>()?.format {
            _ if Kind::of(self) != Some(T::KIND) => Err(self.unreadable(Cause::Damaged)),
            Some(0) => Err(self.unreadable(Cause::Damaged)),
            Some(version) if version > T::VERSION => Err(self.unreadable(Cause::LaterVersion(version))),
            Some(_) | None => self.parse(),
        }
    }

    /// The content of a document that holds an object of Kubernetes.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn object(&self) -> Result<Value, Unreadable> {
        let object: Value = self.parse()?;
        if object["metadata"].is_object() { Ok(object) } else { Err(self.unreadable(Cause::Damaged)) }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Unreadable> {
        // serde would also fill a struct from an array.
        let json = Some(&self.content.0).filter(|json| json.trim_ascii_start().starts_with(b"{"));
        json.and_then(|json| serde_json::from_slice(json).ok()).ok_or_else(|| self.unreadable(Cause::Damaged))
    }

    pub(crate) fn unreadable(&self, cause: Cause) -> Unreadable {
        Unreadable { path: self.path.clone(), cause }
    }
}
