//! Endpoints and EndpointSlices: the pods behind each Service, or what clients have written for it.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::model::Labels;
use skep_proto::model::kube::selector::Selector;

use super::{World, key, meta};
use crate::kinds::known;
use crate::types::endpoints::{Conditions, Endpoint, Port, Server, Slice, Subset};
use crate::types::{self, pod::Pod};

/// The label of a slice with the name of its Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    r#type: String,
    selector: Labels,
    ports: Vec<ServicePort>,
    publish_not_ready_addresses: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServicePort {
    #[serde(flatten)]
    own: Port,
    target_port: Option<TargetPort>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum TargetPort {
    Number(u16),
    Name(String),
}

impl World {
    pub fn endpoints(&self, namespace: Option<&str>) -> Vec<Value> {
        let show = |(service, slices): (Value, Vec<Slice>)| {
            let subsets: Vec<_> = slices.into_iter().filter_map(Subset::of).collect();
            json!({"metadata": self.metadata(&service, &key(&service).1), "subsets": subsets})
        };
        self.computed_slices(namespace).into_iter().map(show).collect()
    }

    /// Without those that are stored.
    pub fn endpoint_slices(&self, namespace: Option<&str>) -> Vec<Value> {
        let mirrored = self.documents(known("Endpoints"), namespace).into_iter().filter_map(|document| {
            let service = meta::stored(&*self.document(known("Service"), document.namespace(), document.name())?);
            let slices = Slice::all_of(&meta::stored(&document));
            (!slices.is_empty() && ServiceSpec::of(&service).selector.is_empty()).then_some((service, slices))
        });
        let mut all = Vec::new();
        for (service, mut slices) in self.computed_slices(namespace).into_iter().chain(mirrored) {
            slices.resize(slices.len().max(1), Slice::default());
            let (_, name) = key(&service);
            for (at, Slice { endpoints, ports }) in slices.into_iter().enumerate() {
                let own = if at == 0 { format!("{name}-skep") } else { format!("{name}-skep{at}") };
                let mut metadata = self.metadata(&service, &own);
                metadata["labels"][SERVICE_NAME] = json!(name);
                metadata["labels"][MANAGED_BY] = json!("endpointslice-controller.k8s.io");
                all.push(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": ports}));
            }
        }
        all
    }

    /// The backends of one Service.
    pub fn slices_of(&self, service: &Value) -> Vec<Slice> {
        let (namespace, name) = key(service);
        let spec = ServiceSpec::of(service);
        match spec.selects_pods() {
            true => spec.slices(&name, self.typed_pods(Some(&namespace)).iter()),
            false => self.written_slices(&namespace).remove(&name).unwrap_or_default(),
        }
    }

    /// What clients have written, by the name of its Service.
    pub fn written_slices(&self, namespace: &str) -> BTreeMap<String, Vec<Slice>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for kind in ["Endpoints", "EndpointSlice"] {
            for document in self.documents(known(kind), Some(namespace)) {
                let object = meta::content(&document);
                let name = if kind == "Endpoints" {
                    Some(document.name())
                } else {
                    object["metadata"]["labels"][SERVICE_NAME].as_str()
                };
                all.entry(name.unwrap_or_default().to_owned()).or_default().extend(Slice::all_of(&object));
            }
        }
        all
    }

    fn computed_slices(&self, namespace: Option<&str>) -> Vec<(Value, Vec<Slice>)> {
        let services = self.services(namespace).into_iter().map(|service| (ServiceSpec::of(&service), service));
        let services: Vec<_> = services.filter(|(spec, _)| spec.selects_pods()).collect();
        let pods = if services.is_empty() { Vec::new() } else { self.typed_pods(namespace) };
        let of_pods = services.into_iter().map(|(spec, service)| {
            let (namespace, name) = key(&service);
            (service, spec.slices(&name, pods.iter().filter(|pod| pod.metadata.namespace == namespace)))
        });
        // The API's certificate names the Service's address, which leads to any manager that is up.
        let of_api = self.builtin(known("Service"), namespace).into_iter().map(|service| {
            let subset =
                json!({"addresses": [{"ip": service["spec"]["clusterIP"]}], "ports": service["spec"]["ports"]});
            (service, Slice::all_of(&json!({"subsets": [subset]})))
        });
        of_pods.chain(of_api).collect()
    }

    fn typed_pods(&self, namespace: Option<&str>) -> Vec<Pod> {
        self.each_pod(&self.pod_names(namespace), None).map(|pod| Pod::of(&pod)).collect()
    }

    /// It has the version of the state, since a pod that is gone leaves none.
    fn metadata(&self, service: &Value, name: &str) -> Value {
        let meta = &service["metadata"];
        json!({"name": name, "namespace": meta["namespace"], "uid": meta["uid"], "labels": meta["labels"],
            "resourceVersion": self.0.index().to_string(), "creationTimestamp": meta["creationTimestamp"]})
    }
}

impl ServiceSpec {
    fn of(service: &Value) -> Self {
        types::read(&service["spec"]).unwrap_or_default()
    }

    fn selects_pods(&self) -> bool {
        !self.selector.is_empty() && self.r#type != "ExternalName"
    }

    fn slices<'a>(&self, name: &str, pods: impl Iterator<Item = &'a Pod>) -> Vec<Slice> {
        let selector = Selector::of_labels(self.selector.clone());
        let mut by_ports = BTreeMap::<_, Vec<_>>::new();
        for pod in pods.filter(|pod| !pod.has_ended() && selector.matches(&pod.metadata.labels)) {
            let ports: Vec<_> = self.ports.iter().filter_map(|port| port.in_pod(pod)).collect();
            let (Some(address), true) = (&pod.status.pod_ip, ports.is_empty() == self.ports.is_empty()) else {
                continue;
            };
            let conditions = Conditions {
                ready: Some((pod.is_ready() && !pod.is_terminating()) || self.publish_not_ready_addresses),
                serving: Some(pod.is_ready()),
                terminating: Some(pod.is_terminating()),
            };
            let meta = &pod.metadata;
            let server = Server {
                hostname: if pod.spec.subdomain == name { pod.spec.hostname.clone() } else { None },
                node_name: pod.spec.node_name.clone(),
                target_ref: Some(
                    json!({"kind": "Pod", "name": meta.name, "namespace": meta.namespace, "uid": meta.uid}),
                ),
            };
            by_ports.entry(ports).or_default().push(Endpoint { addresses: vec![address.clone()], conditions, server });
        }
        by_ports.into_iter().map(|(ports, endpoints)| Slice { endpoints, ports }).collect()
    }
}

impl ServicePort {
    fn in_pod(&self, pod: &Pod) -> Option<Port> {
        let port = match &self.target_port {
            Some(TargetPort::Name(name)) => pod.ports().find(|own| own.name == *name)?.port,
            Some(TargetPort::Number(number)) => *number,
            None => self.own.port,
        };
        Some(Port { port, ..self.own.clone() })
    }
}
