//! Pod Security for the workloads of manifests. The standards judge fields that a service's spec no longer has.

use std::collections::BTreeMap;

use skep_proto::model::kube::namespace::dns_label;
use skep_proto::model::kube::pod_security::Policy;
use skep_proto::model::stack::plan::{Plan, PlanStep, Refusal};
use skep_proto::model::stack::wanted::Wanted;

use crate::view::View;

/// Judges the workloads that get new pods, by their namespace's labels in the cluster and in the files.
/// Returns warnings.
pub fn check(plan: &mut Plan, wanted: &Wanted, state: &View) -> Vec<String> {
    let manifests: BTreeMap<_, _> =
        wanted.objects.iter().filter_map(|one| Some((one.service.as_ref()?, &one.document))).collect();
    let mut warnings = Vec::new();
    for step in &plan.steps {
        let name = match step {
            PlanStep::MakeService { name, .. } | PlanStep::ChangeService { name, replaces_tasks: true, .. } => name,
            _ => continue,
        };
        let Some(manifest) = manifests.get(name) else { continue };
        let own =
            wanted.namespaces.iter().flatten().find(|(_, pods)| pods.workloads.iter().any(|one| one.service == *name));
        let namespace = own.map_or_else(|| dns_label(&wanted.name), |(namespace, _)| namespace.clone());
        let stored = state.document(&Policy::path(&namespace)).map(|document| Policy::of_document(&document));
        let policies = || stored.into_iter().chain(own.map(|(_, pods)| Policy::of_labels(&pods.labels)));
        if let Some(text) = policies().find_map(|policy| policy.enforce.judge(manifest)) {
            let message = format!("the namespace {namespace} forbids the service {name}: it violates {text}");
            plan.refusals.push(Refusal { about: name.clone(), message });
        } else if let Some(text) = policies().find_map(|policy| policy.warn.judge(manifest)) {
            warnings.push(format!("service {name} would violate {text}"));
        }
    }
    warnings
}
