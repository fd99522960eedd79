//! What the Docker API demands of each spec that an apply writes. Pure.

use std::fmt::Display;

use skep_backend::apply::SpecRules;
use skep_docker_json::RequestError;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::credentials::Credentials;
use skep_docker_json::spec::validate;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::{NetworkSpec, ServiceSpec};
use skep_wire::convert::{WireForm, encode};

use crate::Request;

impl SpecRules for Request {
    fn service(&self, spec: &ServiceSpec) -> Result<ServiceSpec, Refusal> {
        service(spec, self).map_err(|why| invalid("service", &spec.annotations.name, &why))
    }

    fn network(&self, spec: &NetworkSpec) -> Result<NetworkSpec, Refusal> {
        NetworkSpec::from_json(spec.to_json()).map_err(|why| invalid("network", &spec.annotations.name, &why))
    }
}

fn invalid(kind: &str, name: &str, why: &dyn Display) -> Refusal {
    Refusal { about: name.to_owned(), message: format!("the {kind} {name}: {why}") }
}

/// Reads a spec as `POST /services/create` does. Each container gets the credentials for its own image only.
fn service(spec: &ServiceSpec, request: &Request) -> Result<ServiceSpec, RequestError> {
    let mut spec = ServiceSpec::from_json(spec.to_json())?;
    validate::service(&spec)?;
    let headers = request.credentials.get(&spec.annotations.name).into_iter().chain([&request.user_credentials]);
    let all: Vec<Credentials> = headers.filter_map(|header| Credentials::from_header(header)).collect();
    for container in &mut spec.task.containers {
        container.registry_auth = all.iter().find_map(|credentials| credentials.for_image(&container.image));
    }
    match encode(&spec).len() {
        bytes if bytes > ServiceSpec::MAX_BYTES => {
            Err(RequestError::bad_request(format_args!("its spec has {bytes} bytes: put large data into a config")))
        }
        _ => Ok(spec),
    }
}
