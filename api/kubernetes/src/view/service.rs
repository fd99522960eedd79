//! Services: names, a virtual address and published ports of the workloads whose pods they select.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::service::{EndpointMode, Protocol, PublishMode};
use skep_proto::model::{Document, Service};

use super::World;
use super::meta::{self, time, uid};
use super::origin::{Origin, service_names};
use super::template::SERVICE_LABEL;
use super::workload::DOCKER;
use crate::kinds::{KINDS, Kind, known};
use crate::selector::selects;

impl World {
    pub fn service(&self, namespace: &str, name: &str) -> Option<Value> {
        if let Some(document) = self.document(known("Service"), namespace, name) {
            return Some(self.stored_service(&document));
        }
        self.services(Some(namespace)).into_iter().find(|service| service["metadata"]["name"] == name)
    }

    pub fn services(&self, namespace: Option<&str>) -> Vec<Value> {
        let kind = known("Service");
        let documents = self.documents(kind, namespace);
        let mut found: Vec<Value> = documents.iter().map(|document| self.stored_service(document)).collect();
        let services = self.0.services().into_iter().map(|service| {
            let origin = Origin::of(&service);
            (service, origin)
        });
        let is_wanted = |(service, origin): &(Arc<Service>, Origin)| {
            origin.is_of_docker()
                && namespace.is_none_or(|namespace| namespace == origin.namespace)
                && !(service.endpoint.virtual_ips.is_empty() && service.endpoint.ports.is_empty())
                && self.document(kind, &origin.namespace, &origin.name).is_none()
        };
        let mut by_docker: Vec<(Arc<Service>, Origin)> = services.filter(is_wanted).collect();
        // A Job and a Deployment may share a name. The Service belongs to the long-running one.
        by_docker.sort_by_key(|(service, _)| (service.spec.mode.is_job(), service.id));
        let mut names = BTreeSet::new();
        by_docker.retain(|(_, origin)| names.insert((origin.namespace.clone(), origin.name.clone())));
        found.extend(by_docker.iter().map(|(service, origin)| of_docker(service, origin)));
        found
    }

    pub fn stored_service(&self, document: &Document) -> Value {
        let mut object = meta::stored(document);
        let mut selected = self.selected(document.namespace(), &object["spec"]["selector"]);
        if Self::needs_address(&object) {
            // The fixed address does not lead to pods of the Docker model.
            let of_docker_model = selected.iter().find(|service| PodDetails::of_task(&service.spec.task).is_none());
            let fixed = Self::address_of(&object).map(|address| address.to_string());
            let address = of_docker_model.and_then(|service| address(service)).or(fixed);
            object["spec"]["clusterIP"] = json!(address.clone().unwrap_or_default());
            object["spec"]["clusterIPs"] = address.iter().map(|address| json!(address)).collect();
        }
        object["status"] = json!({"loadBalancer": {}});
        if object["spec"]["type"] == "LoadBalancer" {
            let namespace = self.planned_namespace(document.namespace());
            let own = namespace.frontends().filter(|(service, _)| service.name == document.name());
            selected.extend(own.filter_map(|(_, frontend)| self.0.service_named(&frontend.owner)));
        }
        let Some(service) = selected.first() else { return object };
        let kind = object["spec"]["type"].as_str().unwrap_or_default().to_owned();
        // A stored Service without node ports has those of its workload. The planner stores what is shown here.
        for port in object["spec"].get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
            let target = port["targetPort"].as_u64().or_else(|| port["port"].as_u64());
            let is_named = port["targetPort"].is_string();
            let published = service.endpoint.ports.iter().find(|published| {
                published.mode == PublishMode::Ingress
                    && if is_named {
                        published.name == port["name"].as_str().unwrap_or_default()
                    } else {
                        Some(u64::from(published.target)) == target
                    }
                    && (kind != "LoadBalancer" || published.published.map(u64::from) != port["port"].as_u64())
            });
            if let Some(number) = published.and_then(|port| port.published)
                && kind == "NodePort"
                && port["nodePort"].as_u64().is_none_or(|asked| asked == 0)
            {
                port["nodePort"] = json!(number);
            }
        }
        let is_published = |port: &Value| {
            let mut published = selected.iter().flat_map(|service| &service.endpoint.ports);
            published
                .any(|own| own.mode == PublishMode::Ingress && own.published.map(u64::from) == port["port"].as_u64())
        };
        // While another has one of its ports it is pending, as in k3s.
        if kind == "LoadBalancer" && object["spec"]["ports"].as_array().into_iter().flatten().all(is_published) {
            // Every node publishes the ports.
            let ready = self.0.nodes().into_iter().filter(|node| node.state == skep_proto::model::NodeState::Ready);
            let ingress =
                ready.filter_map(|node| node.address).map(|ip| json!({"ip": ip.to_string(), "ipMode": "VIP"}));
            object["status"]["loadBalancer"]["ingress"] = ingress.collect();
        }
        object
    }

    /// What the last plan has stored for nodes.
    pub fn planned_namespace(&self, name: &str) -> Namespace {
        self.0.document(&Namespace::path(name)).and_then(|stored| stored.read().ok()).unwrap_or_default()
    }

    /// The service without tasks that holds the published ports and routes of a Service.
    pub fn holder_of(&self, document: &Document) -> Option<Arc<Service>> {
        self.0.service_named(&holder_name(document)).filter(|service| Origin::of(service).document == Some(document.id))
    }

    /// The services of the cluster whose pods a selector selects.
    pub fn selected(&self, namespace: &str, selector: &Value) -> Vec<Arc<Service>> {
        let workloads = KINDS.iter().filter(|kind: &&Kind| kind.is_workload());
        let documents = workloads.flat_map(|kind| self.documents(kind, Some(namespace)));
        let is_selected = |document: &Arc<Document>| {
            let object = meta::content(document);
            let labels =
                if document.resource() == "pods" { "/metadata/labels" } else { "/spec/template/metadata/labels" };
            object.pointer(labels).is_some_and(|labels| selects(selector, labels))
        };
        documents.filter(is_selected).filter_map(|document| self.service_of(&document)).collect()
    }
}

pub fn holder_name(service: &Document) -> String {
    let [_, with_kind] = service_names("Service", service.namespace(), service.name());
    with_kind
}

fn address(service: &Service) -> Option<String> {
    service
        .endpoint
        .virtual_ips
        .iter()
        .map(|vip| vip.address.addr())
        .min_by_key(|ip| ip.is_ipv6())
        .map(|ip| ip.to_string())
}

/// The Service that is implicit in a Docker service.
fn of_docker(service: &Service, origin: &Origin) -> Value {
    let mut has_published = false;
    let ports = service.endpoint.ports.iter().map(|port| {
        let protocol = match port.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        };
        has_published |= port.published.is_some();
        let mut shown = json!({"name": format!("{}-{}", protocol.to_lowercase(), port.target), "protocol": protocol,
            "port": port.target, "targetPort": port.target});
        if let Some(published) = port.published {
            shown["nodePort"] = json!(published);
        }
        shown
    });
    let ports: Vec<Value> = ports.collect();
    let is_headless = service.spec.endpoint.as_ref().is_some_and(|spec| spec.mode == EndpointMode::DnsRoundRobin);
    let address = if is_headless { Some("None".to_owned()) } else { address(service) };
    json!({
        "metadata": {"name": origin.name, "namespace": origin.namespace, "uid": uid(service.id.0 ^ 1),
            "resourceVersion": service.meta.version.0.to_string(), "creationTimestamp": time(service.meta.created_at),
            "annotations": {DOCKER: service.spec.annotations.name}},
        "spec": {"type": if has_published { "NodePort" } else { "ClusterIP" }, "clusterIP": address, "clusterIPs": [address],
            "selector": {SERVICE_LABEL: meta::dns_label(&service.spec.annotations.name)}, "ports": ports},
        "status": {"loadBalancer": {}},
    })
}
