use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::kind::TargetOutline;
use super::records::*;
use super::*;
use crate::model::certificate::{AcmeAccount, CertificateRecord};
use crate::model::kube::data;
use crate::model::kube::namespace::Namespace;

fn document(path: &str, content: &str) -> Document {
    Document {
        id: DocumentId(1),
        meta: Meta::default(),
        path: path.into(),
        content: SecretData(content.to_owned().into()),
    }
}

fn samples(kind: Kind) -> Vec<Document> {
    let lines = include_str!("../../../testdata/documents/version-1.txt").lines();
    let all = lines.map(|line| line.split_once(' ').unwrap()).map(|(path, content)| document(path, content));
    let found: Vec<Document> = all.filter(|document| Kind::of(document) == Some(kind)).collect();
    assert!(!found.is_empty(), "{kind:?} has no sample");
    found
}

fn cause(document: &Document) -> Option<Cause> {
    document.check().err().map(|error| error.cause)
}

#[test]
fn what_the_last_release_stored_is_read_whole_and_written_alike() {
    fn again<T: Stored>(document: &Document) -> SecretData {
        document.read::<T>().unwrap().content()
    }
    let json = |content: &SecretData| serde_json::from_slice::<Value>(&content.0).unwrap();
    for kind in Kind::ALL {
        for sample in samples(kind) {
            let written = match kind {
                Kind::AcmeAccount => again::<AcmeAccount>(&sample),
                Kind::Activity => again::<Activity>(&sample),
                Kind::Applied => again::<crate::model::kube::applied::AppliedPods>(&sample),
                Kind::Follow => again::<crate::model::follow::Follow>(&sample),
                Kind::Logins => again::<crate::model::registry_auth::Logins>(&sample),
                Kind::SealingKey => again::<SealingKey>(&sample),
                Kind::Images => again::<crate::model::image_transfer::LocalImages>(&sample),
                Kind::Points => again::<crate::model::stack::points::Points>(&sample),
                Kind::Policy => again::<crate::model::stack::policy::Policy>(&sample),
                Kind::Previews => again::<crate::model::stack::previews::Previews>(&sample),
                Kind::Apply => again::<ApplyRecord>(&sample),
                Kind::Certificate => again::<CertificateRecord>(&sample),
                Kind::Claim => again::<ClaimRecord>(&sample),
                Kind::ClosedRoute => again::<crate::model::route::closed::ClosedRoute>(&sample),
                Kind::HostRecords => again::<crate::model::way_in::HostRecords>(&sample),
                Kind::SessionKey => again::<SessionKey>(&sample),
                Kind::Namespace => again::<Namespace>(&sample),
                Kind::Pod => again::<crate::model::kube::record::PodRecord>(&sample),
                Kind::Problem => again::<WorkloadProblem>(&sample),
                Kind::Routes => again::<crate::model::route::ingress::IngressRoutes>(&sample),
                Kind::Setting => again::<ApiSetting>(&sample),
                Kind::Stack => again::<crate::model::stack::Stack>(&sample),
                Kind::Target => again::<TargetOutline>(&sample),
                Kind::Release => again::<crate::model::stack::release::Release>(&sample),
                Kind::ReleasePart => again::<crate::model::stack::packed::Part>(&sample),
                Kind::Undo => again::<super::kind::UndoOutline>(&sample),
                Kind::Token => again::<TokenRecord>(&sample),
                Kind::WayIn => again::<crate::model::way_in::WayIn>(&sample),
                Kind::Webhook => again::<Webhook>(&sample),
            };
            assert_eq!((json(&written), cause(&sample)), (json(&sample.content), None), "{}", sample.path);
        }
    }
}

#[test]
fn damage_and_a_later_version_are_told_apart_for_every_kind() {
    for kind in Kind::ALL {
        let sample = samples(kind).remove(0);
        let text = std::str::from_utf8(&sample.content.0).unwrap();
        let with = |key: &str, value: Value| {
            let mut object: Value = serde_json::from_str(text).unwrap();
            object[key] = value;
            cause(&document(&sample.path, &object.to_string()))
        };
        assert_eq!(with("format", 2.into()), Some(Cause::LaterVersion(2)), "{kind:?}");
        assert_eq!([with("format", 1.into()), with("added", true.into())], [None; 2], "{kind:?}");
        assert_eq!([with("format", 0.into()), with("format", "1".into())], [Some(Cause::Damaged); 2], "{kind:?}");
        let empty = (kind != Kind::Setting).then_some("{}");
        for damaged in [&text[..text.len() - 1], "", "[]", "null"].into_iter().chain(empty) {
            assert_eq!(cause(&document(&sample.path, damaged)), Some(Cause::Damaged), "{kind:?} {damaged}");
        }
    }
}

#[test]
fn a_next_version_is_written_with_its_number_and_refused_by_this_one() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Next {
        key: u8,
    }
    impl Stored for Next {
        const KIND: Kind = Kind::SessionKey;
        const VERSION: u32 = 2;
    }
    let stored = Document { content: Next { key: 7 }.content(), ..document("keys.skep//sessions", "") };
    assert_eq!((stored.read(), cause(&stored)), (Ok(Next { key: 7 }), Some(Cause::LaterVersion(2))));
}

#[test]
fn an_error_does_not_quote_the_content() {
    let error = document("tokens.skep//ci", r#"{"hash":"x","role":"hidden"}"#).check().unwrap_err();
    assert_eq!(error.to_string(), "the stored document tokens.skep//ci is damaged: `skep doctor` says what to do");
}

#[test]
fn the_data_of_a_secret_is_read_whole_or_not_at_all() {
    let secret = |data: &str| document("secrets/shop/keys", &format!(r#"{{"metadata":{{}},"data":{data}}}"#));
    let expected = data::Values::from([("a".to_owned(), "abc".into()), ("b".to_owned(), "".into())]);
    assert_eq!(data::of_document(&secret(r#"{"a":"YW\n Jj","b":null}"#)), Ok(expected));
    for damaged in [r#"{"a":"YWJj","b":"?"}"#, r#"{"a":1}"#, "[]", "{"] {
        assert!(data::of_document(&secret(damaged)).is_err() && secret(damaged).check().is_err(), "{damaged}");
    }
}

#[test]
fn the_manual_lists_every_kind() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/formats.md")).unwrap();
    for kind in Kind::ALL {
        assert!(page.contains(&format!("| `{}", kind.prefix())), "{kind:?}");
    }
}
