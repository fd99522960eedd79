//! Entry points for fuzzers. None panics, and each has bounded work for any input.

use serde_json::Value;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::text::decode;

use crate::compose::interpolate::{Interpolation, Variables};
use crate::kube::known::ClusterContext;
use crate::kube::objects::read_with;
use crate::problem::{Problems, SourceLocation};
use crate::reader::{self, Input, NoDisk, Options};

/// Reads a Compose file or Kubernetes manifests. Returns the stack, for the caller to plan it.
pub fn file(bytes: &[u8]) -> Option<Wanted> {
    let text = decode(bytes).ok()?;
    let input = Input { name: "file.yml".to_owned(), text, directory: "/".into() };
    let options = Options { stack: Some("demo".to_owned()), environment: variables(), ..Options::default() };
    let stack = reader::read(&[input], &options, &NoDisk).map_err(|problems| problems.to_string());
    Some(Wanted::from(&stack.ok()?))
}

/// Reads a list of objects in JSON, as the planner of the Kubernetes API does.
pub fn objects(bytes: &[u8]) {
    let Ok(objects) = serde_json::from_slice::<Vec<Value>>(bytes) else { return };
    for subnet in [None, "10.42.0.0/15".parse().ok()] {
        read_with("demo", &objects.iter().collect::<Vec<_>>(), ClusterContext { subnet, ..ClusterContext::default() });
    }
}

/// Interpolates a value of a Compose file, and reads the same text as a `.env` file.
pub fn interpolation(bytes: &[u8]) {
    let Ok(text) = decode(bytes) else { return };
    let variables = variables();
    let mut problems = Problems::new();
    let file = problems.file(".env", &text);
    Interpolation::new(&variables).text(&text, SourceLocation::default(), &mut problems);
    crate::compose::dotenv::read(file, &text, &variables, &mut Variables::new(), &mut problems);
    drop(problems.into_error().to_string());
}

fn variables() -> Variables {
    [("A", "a"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use skep_core::apply::plan::{Observed, plan};
    use skep_docker_json::plan::Shown;
    use skep_proto::model::stack::plan::How;

    const VALID: [&str; 4] = [
        include_str!("compose/testdata/shared-middleware.yml"),
        include_str!("compose/testdata/traefik.yml"),
        include_str!("kube/testdata/pod-sidecar.yml"),
        r#"[{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"},"spec":{"containers":[{"name":"a","image":"x",
            "env":[{"name":"A","value":"$(A)"}]}]}}]"#,
    ];

    fn planned(bytes: &[u8]) {
        drop(super::file(bytes).map(|wanted| Shown(&plan(&wanted, &Observed::default(), How::default())).to_string()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            [planned, super::objects, super::interpolation].iter().for_each(|read| read(&bytes));
        }

        #[test]
        fn changed_files_never_panic(
            text in prop::sample::select(&VALID[..]),
            changes in prop::collection::vec((any::<Index>(), "[-0-9${}:,&*!\\[\\]\"' \né]{0,3}", 0..4_usize), 1..4),
        ) {
            let mut bytes = text.as_bytes().to_vec();
            for (at, inserted, removed) in changes {
                let at = at.index(bytes.len());
                bytes.splice(at..(at + removed).min(bytes.len()), inserted.bytes());
            }
            [planned, super::objects, super::interpolation].iter().for_each(|read| read(&bytes));
        }
    }
}
