//! The core's rules for a spec, compared with those of the Docker API.

use std::path::Path;

use skep_core::apply::specs;
use skep_docker_json::RequestError;
use skep_docker_json::as_json::AsJson;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::model::{NetworkSpec, ServiceSpec};

use crate::Request;
use crate::testing::Cluster;

fn service(spec: &ServiceSpec, request: &Request) -> Result<ServiceSpec, RequestError> {
    Ok(specs::service(spec, &request.proposal())?)
}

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
    assert_eq!(specs::network(back).map_err(RequestError::from), NetworkSpec::from_json(back.to_json()));
}

#[test]
fn the_services_of_all_recorded_files_are_stored_as_the_docker_api_would_store_them() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manifest/src");
    let mut compared = 0;
    for file in ["compose", "kube"].iter().flat_map(|kind| samples.join(kind).join("testdata").read_dir().unwrap()) {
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
