//! Values by key, as nodes are sent them for pods: of a ConfigMap, a Secret, a pod's metadata, or the identity of a task.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::model::Document;
use crate::model::document::{Cause, Unreadable};
use crate::model::session::FileId;

/// In an identity: the key with which the node signs the task's tokens.
pub const TOKEN_KEY: &str = "key";
/// In an identity: the cluster's roots, as PEM.
pub const ROOTS: &str = "roots";

pub type Values = BTreeMap<String, Bytes>;

type Texts = Option<BTreeMap<String, Option<String>>>;

/// The id of the document at this path, which need not exist.
pub fn id(path: &str) -> FileId {
    let hash = Sha256::digest(path);
    FileId::Data(*hash.first_chunk().expect("a hash has 32 bytes"))
}

/// Whether the document at this path is a ConfigMap or Secret.
pub fn is_data(path: &str) -> bool {
    path.starts_with("configmaps/") || path.starts_with("secrets/")
}

/// Whether the document at this path is a bare pod.
pub fn is_pod(path: &str) -> bool {
    path.starts_with("pods/")
}

/// The labels and annotations of a stored pod by their field paths, as the downward API writes them.
///
/// # Errors
/// [`Unreadable`].
pub fn of_pod(document: &Document) -> Result<Values, Unreadable> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        labels: Texts,
        annotations: Texts,
    }
    let Metadata { labels, annotations } = document.parse::<Object>()?.metadata;
    let mut values = Values::new();
    for (path, texts) in [("metadata.labels", labels), ("metadata.annotations", annotations)] {
        let mut lines = Vec::new();
        for (key, text) in texts.into_iter().flatten() {
            let text = text.unwrap_or_default();
            lines.push(format!("{key}={text:?}\n"));
            values.insert(format!("{path}['{key}']"), text.into());
        }
        values.insert(path.to_owned(), lines.concat().into());
    }
    Ok(values)
}

/// The values of a stored ConfigMap or Secret, without the rest of the object.
///
/// # Errors
/// [`Unreadable`], also for a single value: a pod must not start with a part of them.
pub fn of_document(document: &Document) -> Result<Values, Unreadable> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Object {
        data: Texts,
        binary_data: Texts,
    }
    let object: Object = document.parse()?;
    let decode = |texts: Texts, is_base64: bool| {
        texts.into_iter().flatten().map(move |(key, text)| {
            let text = text.unwrap_or_default();
            let bytes =
                if is_base64 { BASE64_STANDARD.decode(text.replace(char::is_whitespace, "")) } else { Ok(text.into()) };
            bytes.map(|bytes| (key, Bytes::from(bytes))).map_err(|_| document.unreadable(Cause::Damaged))
        })
    };
    decode(object.data, document.resource() == "secrets").chain(decode(object.binary_data, true)).collect()
}
