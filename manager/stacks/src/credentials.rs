//! The credentials with which an apply looks up an image.

use skep_core::view::View;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::credentials::Credentials;
use skep_proto::reference::split_registry;

use crate::Request;

/// Those that the service's tasks will pull with: the stored logins, and what the request sends or the service has.
pub fn for_image(request: &Request, service: &str, image: &str, state: &View) -> Option<RegistryAuth> {
    let stack = &request.wanted.name;
    let mut headers = request.credentials.get(service).into_iter().chain([&request.user_credentials]);
    let own = headers.find_map(|header| Credentials::from_header(header)?.for_image(image)).or_else(|| {
        let present = state.service_named(service).filter(|found| found.spec.annotations.is_of(stack))?;
        present.spec.task.containers.iter().find_map(|container| container.auth_for(image))
    });
    skep_operations::logins::stored(state).for_registry(stack, split_registry(image).0, own)
}
