//! Gives the builds of a stack the logins that the cluster stores.

use axum::extract::Request;
use http::HeaderValue;
use skep_docker_json::types::image::STACK_HEADER;
use skep_proto::model::credentials::Credentials;
use skep_proto::model::registry_auth::Logins;
use skep_stack::StackLimit;

use super::build_query::credentials;

/// Adds them to the client's own in `X-Registry-Config`.
pub(crate) fn add(request: &mut Request, logins: &Logins) {
    let Some(stack) = request.headers().get(STACK_HEADER).and_then(|value| value.to_str().ok()) else { return };
    if request.extensions().get::<StackLimit>().is_some_and(|limit| !limit.has(stack)) {
        return;
    }
    let own = credentials(request.headers());
    let mut all = Credentials::default();
    for registry in own.keys().chain(logins.logins.iter().map(|login| &login.registry)) {
        if let Some(auth) = logins.for_registry(stack, registry, own.get(registry).cloned()) {
            all.insert_under(registry.clone(), &auth);
        }
    }
    let header = HeaderValue::from_str(&all.header()).expect("base64 is valid in a header");
    request.headers_mut().insert("x-registry-config", header);
}

#[cfg(test)]
mod tests {
    use skep_proto::model::registry_auth::Login;

    use super::*;

    #[test]
    fn a_build_gets_the_logins_of_its_own_stack_beside_those_of_its_client() {
        let login = |stack: &str| Login { stack: stack.into(), registry: "a.test".into(), ..Login::default() };
        let logins = Logins { logins: vec![login(""), login("shop"), login("blog")] };
        let count = |stack: &str| {
            let mut own = Credentials::default();
            own.insert_under("https://a.test/v2/".into(), &login("").auth());
            let request = Request::builder().header("x-registry-config", own.header()).header(STACK_HEADER, stack);
            let request = request.extension(StackLimit::of_token(["shop".to_owned()]));
            let mut request = request.body(axum::body::Body::empty()).unwrap();
            add(&mut request, &logins);
            credentials(request.headers())["a.test"].candidates().len()
        };
        assert_eq!([count("shop"), count("blog")], [3, 1]);
    }
}
