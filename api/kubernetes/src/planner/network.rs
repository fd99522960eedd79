//! Stores what nodes need for the Services and policies of a namespace, and gives an address to each Service without one.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_backend::stacks::{Draft, Step};
use skep_proto::model::document::Stored;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::secret::SecretData;

use super::inputs::Inputs;
use super::plan::Plan;
use crate::kinds::known;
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
            .filter(|(_, object)| object["kind"] == "Service" && World::needs_address(object))
            .peekable();
        let holders = services.peek().map(|_| inputs.world.address_holders()).unwrap_or_default();
        for (document, object) in services {
            let own = World::address_of(object);
            let chosen = World::choose_address(subnet, &holders, &document.path, own);
            if let Some(address) = chosen.filter(|_| chosen != own) {
                let mut object = object.clone();
                object["spec"]["clusterIP"] = json!(address);
                self.steps.push(Step::Put(Draft::new(
                    Some(document),
                    document.path.clone(),
                    SecretData(object.to_string().into()),
                )));
            }
        }
        let path = Namespace::path(inputs.namespace);
        let stored = inputs.world.0.document(&path);
        if self.steps.len() > before {
            return false;
        }
        // Pods whose workload was deleted with `--cascade=orphan` keep their labels, and so their policies.
        let earlier = stored.as_ref().and_then(|stored| stored.read::<Namespace>().ok()).unwrap_or_default();
        let planned = BTreeSet::from_iter(namespace.workloads.iter().map(|workload| workload.service.clone()));
        let is_left = |name: &String| !planned.contains(name) && inputs.world.0.service_named(name).is_some();
        namespace.workloads.extend(earlier.workloads.into_iter().filter(|workload| is_left(&workload.service)));
        if namespace == Namespace::default() {
            self.steps.extend(stored.map(|stored| Step::RemoveDocument(stored.id, stored.meta.version)));
            return true;
        }
        let budgets = inputs.world.documents(known("PodDisruptionBudget"), Some(inputs.namespace));
        namespace.budgets =
            budgets.iter().filter_map(|one| budget::read(one.name(), &meta::content(one)["spec"])).collect();
        let record = inputs.record.as_ref().map(|record| meta::content(record)["metadata"]["labels"].take());
        inputs.namespace.clone_into(&mut namespace.name);
        let labels = record.iter().filter_map(Value::as_object).flatten();
        namespace.labels =
            labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect();
        namespace.labels.insert("kubernetes.io/metadata.name".to_owned(), namespace.name.clone());
        let content = namespace.content();
        if stored.as_ref().is_none_or(|stored| stored.content != content) {
            self.steps.push(Step::Put(Draft::new(stored.as_deref(), path, content)));
        }
        self.steps.len() == before
    }
}
