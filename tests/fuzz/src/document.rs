//! A stored document of any kind: its path, a space and its content.

use skep_proto::model::document::Kind;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, DocumentId, Meta};

pub fn check(input: &[u8]) {
    let (path, content) = input.split_at(input.iter().position(|byte| *byte == b' ').unwrap_or_default());
    let path = String::from_utf8_lossy(path).into_owned();
    let content = SecretData(content.to_vec().into());
    let document = Document { id: DocumentId(1), meta: Meta::default(), path, content };
    if document.check().is_ok() && Kind::of(&document).is_some() {
        assert!(document.content.0.trim_ascii().ends_with(b"}"));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let own = include_str!("../../../proto/testdata/documents/version-1.txt").lines();
    let secret = r#"secrets/shop/keys {"metadata":{},"data":{"a":"YWJj"},"binaryData":{"b":null}}"#;
    own.chain([secret]).map(|line| line.as_bytes().to_vec()).collect()
}
