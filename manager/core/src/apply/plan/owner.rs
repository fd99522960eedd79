//! Decides whether the given files own an object of the stack that they do not declare.

use skep_proto::model::Dialect;
use skep_proto::model::stack::wanted::{DECLARATION, covers, file_key, origin_key};

use super::Wanted;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// The files that declared it are given again, without it.
    Owned,
    /// It may come from the given files: they have moved, or its origin is unknown.
    Uncertain,
    /// It comes from other files, or no apply created it.
    Foreign,
}

/// Whether the given files may remove a `service` or `network`.
pub fn ownership(kind: &str, name: &str, wanted: &Wanted, last: Option<&Wanted>) -> Ownership {
    let is_of = |last: &&Wanted| {
        if kind == "service" { last.services.contains_key(name) } else { last.networks.contains_key(name) }
    };
    let Some(last) = last.filter(is_of) else { return Ownership::Foreign };
    // A stored revision may have no origins.
    let Some(files) = last.origins.get(&origin_key(kind, name)) else { return Ownership::Uncertain };
    let declaring = if kind == "service" { declaration(last, name).unwrap_or(files) } else { files };
    if !declaring.is_empty() && declaring.iter().all(|file| covers(&wanted.scope, file)) {
        return Ownership::Owned;
    }
    // A file was renamed if it is gone, and the given files have another of its services.
    let is_gone = |file: &String| wanted.checkout.as_ref().is_some_and(|own| own.missing_files.contains(file));
    let has_sibling = wanted.services.keys().any(|other| declaration(last, other) == Some(declaring));
    if declaring.iter().all(is_gone) && has_sibling {
        return Ownership::Owned;
    }
    // A file with the same name in another directory was either moved or is another file.
    let is_alike = |file: &String| wanted.scope.iter().any(|given| file_key(given) == file_key(file));
    // Files of the same names count as the same files in another checkout if they still declare another service that
    // came from the earlier files.
    let is_theirs = |other: &String| last.origins.get(&origin_key("service", other)) == Some(files);
    let is_of_compose = wanted.checkout.is_some() || wanted.has(Dialect::Compose);
    let is_of_project =
        is_of_compose && !files.contains(&String::new()) && (has_sibling || wanted.services.keys().any(is_theirs));
    match declaring.iter().all(is_alike) {
        true if is_of_project => Ownership::Owned,
        false if !wanted.is_rollback => Ownership::Foreign,
        _ => Ownership::Uncertain,
    }
}

/// The file that has declared a service. Without that record, any of the files that it was made from may have.
fn declaration<'a>(last: &'a Wanted, service: &str) -> Option<&'a Vec<String>> {
    last.origins.get(&origin_key(DECLARATION, service)).or_else(|| last.origins.get(&origin_key("service", service)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_that_declared_an_object_remove_it() {
        let last = |files: &[&str]| Wanted {
            services: [(
                "s".to_owned(),
                crate::world::sample::Sample::new(&[]).add_service("s", 1).spec().spec.clone(),
            )]
            .into(),
            origins: [(origin_key("service", "s"), files.iter().map(|f| (*f).to_owned()).collect())].into(),
            ..Wanted::default()
        };
        let given =
            |scope: &[&str]| Wanted { scope: scope.iter().map(|f| (*f).to_owned()).collect(), ..Wanted::default() };
        for (files, scope, expected) in [
            (&["/a/x.yml"][..], &["/a/x.yml"][..], Ownership::Owned),
            (&["/a/x.yml"], &["/a/x.yml", "/a/y.yml"], Ownership::Owned),
            (&["/a/x.yml", "/a/y.yml"], &["/a/x.yml"], Ownership::Foreign),
            (&["/a/x.yml"], &["/a/y.yml"], Ownership::Foreign),
            (&["/a/x.yml"], &["/a/y.yml", "/a/"], Ownership::Owned),
            (&["/a/b/x.yml"], &["/a/"], Ownership::Foreign),
            (&["/a/x.yml"], &["/b/x.yml"], Ownership::Uncertain),
            (&[""], &[""], Ownership::Uncertain),
            (&[""], &["/a/x.yml"], Ownership::Foreign),
        ] {
            assert_eq!(ownership("service", "s", &given(scope), Some(&last(files))), expected, "{files:?} {scope:?}");
        }
        let unknown = Wanted { origins: [].into(), ..last(&[]) };
        assert_eq!(ownership("service", "s", &given(&["/a/x.yml"]), Some(&unknown)), Ownership::Uncertain);
        assert_eq!(
            ownership("service", "other", &given(&["/a/x.yml"]), Some(&last(&["/a/x.yml"]))),
            Ownership::Foreign
        );
        let back = Wanted { is_rollback: true, ..given(&["/a/x.yml"]) };
        assert_eq!(ownership("service", "s", &back, Some(&last(&["/a/y.yml"]))), Ownership::Uncertain);
    }
}
