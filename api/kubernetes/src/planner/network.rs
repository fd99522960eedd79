//! Stores what nodes need for the Services and policies of a namespace, and gives each Service the address and the
//! node ports that it lacks.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_core::stacks::{Draft, Step};
use skep_proto::model::document::Stored;
use skep_proto::model::kube::backends::Listener;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Document, Labels, Task};

use super::inputs::Inputs;
use super::plan::Plan;
use crate::kinds::known;
use crate::view::origin::Origin;
use crate::view::ports::{self, Holders};
use crate::view::record::Record;
use crate::view::{World, budget, meta};

impl Plan {
    /// Returns whether the stored document is up to date. Until then no pod may be created, since it would lack its
    /// policies.
    pub fn network(&mut self, inputs: &Inputs<'_>, mut namespace: Namespace) -> bool {
        let Some(subnet) = inputs.world.pod_subnet() else { return true };
        let before = self.steps.len();
        let mut services = inputs
            .manifests
            .iter()
            .filter(|(_, manifest)| manifest.is("Service") && World::needs_address(&manifest.object))
            .peekable();
        let holders = services.peek().map(|_| inputs.world.address_holders()).unwrap_or_default();
        let has_node_ports = inputs.manifests.iter().any(|(_, manifest)| manifest.has_node_ports());
        let port_holders = if has_node_ports { inputs.world.port_holders() } else { Holders::new() };
        for (document, manifest) in services {
            let stored = &manifest.object;
            let mut object = stored.clone();
            let own = World::address_of(stored);
            if let Some(address) = World::choose_address(subnet, &holders, &document.path, own) {
                object["spec"]["clusterIP"] = json!(address);
            }
            if manifest.has_node_ports() {
                keep_shown_ports(inputs.world, document, &mut object);
                inputs.world.choose_node_ports(&port_holders, &document.path, &mut object);
            }
            namespace.node_ports.extend(ports::of_service(&object));
            if object != *stored {
                self.steps.push(Step::Put(Draft::new(
                    Some(document),
                    document.path.clone(),
                    SecretData(object.to_string().into()),
                )));
            }
        }
        self.add_applied(inputs, subnet, &mut namespace);
        for RelabelledPod { task, labels, .. } in relabelled(inputs.world, Some(inputs.namespace)) {
            let workload = namespace.workloads.iter_mut().find(|workload| workload.service == task.service_name);
            workload.map(|workload| workload.relabelled.insert(task.id.to_string(), labels));
        }
        let path = Namespace::path(inputs.namespace);
        let stored = inputs.world.0.document(&path);
        if self.steps.len() > before {
            return false;
        }
        // Pods whose workload was deleted with `--cascade=orphan` keep their labels, and so their policies.
        let earlier = stored.as_ref().and_then(|stored| stored.read::<Namespace>().ok()).unwrap_or_default();
        let planned: BTreeSet<_> = namespace.workloads.iter().map(|workload| workload.service.clone()).collect();
        let is_left = |name: &String| !planned.contains(name) && inputs.world.0.service_named(name).is_some();
        // The ports of a deleted workload lead to their Service's backends until they are handed over.
        for (before, frontend) in earlier.frontends().filter(|(_, one)| matches!(one.listener, Listener::Port(_))) {
            if is_left(&frontend.owner)
                && earlier.workloads.iter().any(|workload| workload.service == frontend.owner)
                && let Some(service) = namespace.services.iter_mut().find(|service| service.name == before.name)
                && !service.frontends.contains(frontend)
            {
                service.frontends.push(frontend.clone());
            }
        }
        namespace.workloads.extend(earlier.workloads.into_iter().filter(|workload| is_left(&workload.service)));
        if namespace == Namespace::default() {
            self.steps.extend(stored.map(|stored| Step::RemoveDocument(stored.id, stored.meta.version)));
            return true;
        }
        inputs.add_backends(&mut namespace);
        let budgets = inputs.world.documents(known("PodDisruptionBudget"), Some(inputs.namespace));
        namespace.budgets =
            budgets.iter().filter_map(|one| budget::read(one.name(), &meta::content(one)["spec"])).collect();
        let record = inputs.record.as_ref().map(|record| meta::content(record)["metadata"]["labels"].take());
        inputs.namespace.clone_into(&mut namespace.name);
        let labels = record.iter().filter_map(Value::as_object).flatten();
        namespace
            .labels
            .extend(labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())));
        namespace.labels.insert("kubernetes.io/metadata.name".to_owned(), namespace.name.clone());
        let content = namespace.content();
        if stored.as_ref().is_none_or(|stored| stored.content != content) {
            self.steps.extend(inputs.prepare_frontends(&namespace));
            self.steps.push(Step::Put(Draft::new(stored.as_deref(), path, content)));
        }
        self.steps.len() == before
    }
}

/// A stored Service may lack its node ports. It then keeps those that its workload has published.
fn keep_shown_ports(world: &World, document: &Document, object: &mut Value) {
    let ports = object.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
    let Some(ports) = ports.filter(|all| all.iter().any(|port| ports::of_port(port).is_none())) else { return };
    let shown = world.stored_service(document);
    for (at, port) in ports.iter_mut().enumerate().filter(|(_, port)| port.is_object()) {
        ports::of_port(&shown["spec"]["ports"][at]).inspect(|(_, number)| port["nodePort"] = json!(number));
    }
}

pub struct RelabelledPod {
    pub namespace: String,
    /// Its present task.
    pub task: Task,
    pub labels: Labels,
}

/// Each pod that has a record.
pub fn relabelled(world: &World, namespace: Option<&str>) -> Vec<RelabelledPod> {
    let of_record = |record: Record| {
        let task = world.pod_task(record.document.namespace(), record.document.name())?.task;
        let labels = Labels::deserialize(&record.pod["metadata"]["labels"]).unwrap_or_default();
        let is_same = meta::uid(Origin::of_task(&task).pod_id(&task)) == record.uid;
        is_same.then(|| RelabelledPod { namespace: record.document.namespace().to_owned(), task, labels })
    };
    world.records(namespace).into_iter().filter_map(of_record).collect()
}
