//! Refuses the applies of a `skep` before 0.6.0, which reads the same files with other defaults.
//!
//! Clients send a version header since 0.7.0. Earlier clients can be distinguished only by an apply request, which
//! includes the text of the Compose files since 0.6.0, unless they have more than 1 MiB.

use http::HeaderMap;
use http::header::HOST;
use skep_docker::error::ApiError;
use skep_proto::model::stack::wanted::Wanted;

const ADVICE: &str = "this `skep` is of a release before 0.6.0, which does not work with this cluster; nothing was \
                      changed: upgrade it to the release of the cluster (docs/operate/upgrade.md)";

pub(super) fn check(headers: &HeaderMap, wanted: &Wanted) -> Result<(), ApiError> {
    let is_skep = headers.get(HOST).is_some_and(|host| host == "skep") && headers.contains_key("skep-user");
    let has_manifests = !wanted.objects.is_empty() || wanted.namespaces.is_some();
    let is_from_compose = !(wanted.services.is_empty() || has_manifests || wanted.is_rollback || wanted.is_amendment);
    if is_skep && !headers.contains_key("skep-version") && is_from_compose && wanted.sources.is_none() {
        return Err(ApiError::bad_request(ADVICE));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use skep_core::world::sample::Sample;

    use super::*;

    const SKEP: [(&str, &str); 2] = [("host", "skep"), ("skep-user", "alice")];

    fn is_refused(headers: &[(&'static str, &'static str)], wanted: &Wanted) -> bool {
        let headers =
            headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        check(&headers.collect::<HeaderMap>(), wanted).is_err()
    }

    fn without_files() -> Wanted {
        let mut world = Sample::new(&["m1"]);
        let spec = world.add_service("shop_web", 1).spec().spec.clone();
        Wanted { services: [("shop_web".to_owned(), spec)].into(), ..Wanted::default() }
    }

    #[test]
    fn a_skep_that_sends_neither_its_version_nor_its_files_is_refused() {
        assert!(is_refused(&SKEP, &without_files()));
        assert!(!is_refused(&[SKEP[0], SKEP[1], ("skep-version", "0.7.0")], &without_files()));
        assert!(!is_refused(&SKEP, &Wanted { sources: Some(Box::default()), ..without_files() }));
    }

    #[test]
    fn scripts_rollbacks_and_manifests_need_no_files() {
        assert!(!is_refused(&[("host", "localhost")], &without_files()));
        assert!(!is_refused(&[("host", "skep")], &without_files()));
        assert!(!is_refused(&SKEP, &Wanted { is_rollback: true, ..without_files() }));
        assert!(!is_refused(&SKEP, &Wanted { namespaces: Some([].into()), ..without_files() }));
    }
}
