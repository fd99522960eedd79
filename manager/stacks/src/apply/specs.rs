//! What the Docker API demands of each spec that an apply writes. Pure.
//!
//! The reader of a file or of a request has checked each value by itself. A merge with manual changes can still combine
//! values that exclude each other, so the rules between fields are checked here.

use std::collections::BTreeMap;
use std::fmt::Display;

use skep_core::apply::SpecRules;
use skep_docker_json::RequestError;
use skep_docker_json::credentials::Credentials;
use skep_docker_json::spec::validate;
use skep_proto::model::network::IpamConfig;
use skep_proto::model::service::UpdateConfig;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::{NetworkSpec, ServiceSpec, TaskSpec, addressing};
use skep_wire::convert::{WireForm, encode};

use crate::Request;

const OVERLAY: &str = "overlay";

impl SpecRules for Request {
    fn service(&self, spec: &ServiceSpec) -> Result<ServiceSpec, Refusal> {
        service(spec, self).map_err(|why| invalid("service", &spec.annotations.name, &why))
    }

    fn network(&self, spec: &NetworkSpec) -> Result<NetworkSpec, Refusal> {
        network(spec).map_err(|why| invalid("network", &spec.annotations.name, &why))
    }
}

fn invalid(kind: &str, name: &str, why: &dyn Display) -> Refusal {
    Refusal { about: name.to_owned(), message: format!("the {kind} {name}: {why}") }
}

/// Checks a spec as `POST /services/create` does. Each container gets the credentials for its own image only.
fn service(spec: &ServiceSpec, request: &Request) -> Result<ServiceSpec, RequestError> {
    let mut spec = as_from_client(spec);
    for mount in spec.mounts() {
        if let Some(options) = &mount.bind {
            validate::bind_options(options, mount.read_only)?;
        }
    }
    check_containers(&spec.task)?;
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

/// Drops what only the cluster sets, which a merge carries over from the present spec, and fills in the API's defaults.
fn as_from_client(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = ServiceSpec { order: None, ..spec.clone() };
    for update in spec.update.iter_mut().chain(&mut spec.rollback) {
        update.awaited_ports.clear();
        update.awaited_pages.clear();
        if update.monitor.is_zero() {
            update.monitor = UpdateConfig::default().monitor;
        }
    }
    match &mut spec.task.containers[..] {
        [only] if only.pod.is_none() => only.name.clear(),
        [first, _, ..] => {
            first.pod.get_or_insert_default();
        }
        _ => {}
    }
    spec
}

fn check_containers(task: &TaskSpec) -> Result<(), RequestError> {
    let Some(first) = task.containers.first() else { return validate::image_reference("") };
    validate::swap(first.swap, task.resources.limits.as_ref())
}

/// Checks a spec as `POST /networks/create` does. One that replaces a bridge has passed no reader.
fn network(spec: &NetworkSpec) -> Result<NetworkSpec, RequestError> {
    // A revision stores neither of the two.
    let mut spec = NetworkSpec { ingress: false, ipam_options: BTreeMap::new(), ..spec.clone() };
    if !["", OVERLAY].contains(&spec.driver.name.as_str()) {
        return Err(RequestError::bad_request("a network of a stack is an overlay"));
    }
    OVERLAY.clone_into(&mut spec.driver.name);
    spec.ipam.retain(|config| *config != IpamConfig::default());
    for config in &mut spec.ipam {
        config.subnet = config.subnet.map(|subnet| subnet.trunc());
    }
    if let Some(text) = addressing::contradiction(spec.ipv6, &spec.ipam) {
        return Err(RequestError::bad_request(text));
    }
    validate::dns_name("network", &spec.annotations.name)?;
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use skep_docker_json::as_json::AsJson;
    use skep_manifest::reader::Isolated;
    use skep_manifest::{Input, Options};

    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn a_spec_is_stored_as_the_docker_api_would_store_it() {
        let request = Cluster::new().request(
            "services: {web: {image: x, ports: ['80:80'], networks: [back], \
             deploy: {update_config: {monitor: 0s}}}}\n\
             networks: {back: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}",
        );
        let mut spec = request.wanted.services["demo_web"].clone();
        spec.update.as_mut().unwrap().awaited_ports = vec![80];
        assert_eq!(service(&spec, &request), ServiceSpec::from_json(spec.to_json()));
        let back = &request.wanted.networks["demo_back"];
        assert_eq!(network(back), NetworkSpec::from_json(back.to_json()));
    }

    #[test]
    fn the_services_of_all_recorded_files_are_stored_as_the_docker_api_would_store_them() {
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manifest/src");
        let mut compared = 0;
        for file in ["compose", "kube"].iter().flat_map(|kind| samples.join(kind).join("testdata").read_dir().unwrap())
        {
            let path = file.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "yml") {
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let input = Input { name: "compose.yml".into(), text, directory: "/".into() };
            let options = Options { stack: Some("demo".into()), env_files: Some(Vec::new()), ..Options::default() };
            // Some samples need further files or variables.
            let Ok(stack) = skep_manifest::read(&[input], &options, &Isolated) else { continue };
            let mut request = Request::of(&stack, "test".into(), None);
            // The Docker API takes them from a header, which is no part of the JSON.
            request.credentials.clear();
            for spec in request.wanted.services.values() {
                assert_eq!(service(spec, &request), ServiceSpec::from_json(spec.to_json()), "{}", path.display());
                compared += 1;
            }
        }
        assert!(compared >= 20, "{compared}");
    }

    #[test]
    fn a_container_gets_only_the_credentials_for_its_own_registry() {
        let manifests = r#"
apiVersion: v1
kind: Secret
metadata: {name: pull}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: '{"auths": {"own.example.org": {"username": "u", "password": "p"}}}'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      imagePullSecrets: [{name: pull}]
      containers: [{name: web, image: own.example.org/web}, {name: proxy, image: other.example.org/proxy}]
"#;
        let request = Cluster::new().request_of("web.yml", manifests);
        let stored = service(&request.wanted.services["demo_web"], &request).unwrap();
        let with_credentials = stored.task.containers.iter().filter(|container| container.registry_auth.is_some());
        let names: Vec<_> = with_credentials.map(|container| container.name.as_str()).collect();
        assert_eq!(names, ["web"]);
    }

    #[test]
    fn swap_without_a_memory_limit_is_refused_as_by_the_docker_api() {
        let request = Cluster::new().request("services: {web: {image: x}}");
        let mut spec = request.wanted.services["demo_web"].clone();
        spec.task.containers[0].swap = Some(1 << 30);
        assert_eq!(service(&spec, &request).unwrap_err(), ServiceSpec::from_json(spec.to_json()).unwrap_err());
    }
}
