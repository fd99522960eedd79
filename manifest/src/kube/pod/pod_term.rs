//! The terms of an affinity or anti-affinity to pods (core/v1, `PodAffinityTerm`).

use skep_proto::model::kube::placement::{PodTerm, WeightedTerm};
use skep_proto::model::kube::selector::{Operator, Requirement};

use super::{Context, placement};
use crate::decode::{entries, items, text, texts, unknown_key};
use crate::kube::selector;
use crate::problem::Problems;
use crate::yaml::{Entry, Node};

const KEYS: [&str; 6] =
    ["labelSelector", "namespaces", "namespaceSelector", "topologyKey", "matchLabelKeys", "mismatchLabelKeys"];
/// The labels by which Kubernetes' controllers mark the template of a pod.
const REVISION_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

pub fn read_all(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Vec<PodTerm> {
    items(node, "a required affinity", problems).iter().map(|item| read(item, context, problems)).collect()
}

/// The preferred anti-affinity in `affinity`.
pub fn avoided(affinity: &Node, context: &Context<'_>) -> Vec<WeightedTerm> {
    let list = affinity.get("podAntiAffinity").and_then(|node| node.get(placement::PREFERRED));
    let Some(list) = list else { return Vec::new() };
    if !context.has_details() {
        return Vec::new();
    }
    items(list, "podAntiAffinity", &mut Problems::default())
        .iter()
        .filter_map(|item| preference(item, context))
        .collect()
}

/// `None` for one that cannot be read. That is no error, because stored workloads may have such a term.
pub fn preference(item: &Node, context: &Context<'_>) -> Option<WeightedTerm> {
    let mut problems = Problems::default();
    let term = read(item.get("podAffinityTerm")?, context, &mut problems);
    let weight = item.get("weight").and_then(|node| node.as_text()?.parse::<u32>().ok()).unwrap_or(1).clamp(1, 100);
    (problems.count() == 0).then_some(WeightedTerm { weight, term })
}

fn read(node: &Node, context: &Context<'_>, problems: &mut Problems) -> PodTerm {
    let mut term = PodTerm::default();
    let fields = entries(node, "a term", problems);
    for field in fields {
        let key = field.key.as_str();
        let value = &field.value;
        match key {
            "labelSelector" => term.pods = Some(selector::read(value, problems)),
            "namespaces" => {
                term.namespaces = texts(value, key, problems).iter().map(|name| context.namespace_of(name)).collect()
            }
            "namespaceSelector" => term.namespace_selector = Some(selector::read(value, problems)),
            "topologyKey" => placement::present_label(&text(value, key, problems)).clone_into(&mut term.topology_key),
            "matchLabelKeys" | "mismatchLabelKeys" => {}
            _ => unknown_key(field, "a term", &KEYS, problems),
        }
    }
    for field in fields.iter().filter(|field| field.key.ends_with("matchLabelKeys")) {
        add_own_labels(field, context, &mut term, problems);
    }
    if term.topology_key.is_empty() {
        problems.add(node.location, "a term needs a topologyKey, such as kubernetes.io/hostname");
    }
    if term.namespaces.is_empty() && term.namespace_selector.is_none() {
        term.namespaces.push(context.namespace());
    }
    term
}

/// Narrows the selector to pods that have, or have not, the pod's own values of some labels. Those that it lacks are
/// ignored.
fn add_own_labels(field: &Entry, context: &Context<'_>, term: &mut PodTerm, problems: &mut Problems) {
    let operator = if field.key == "matchLabelKeys" { Operator::In } else { Operator::NotIn };
    let Some(pods) = &mut term.pods else {
        return problems.add(field.location, format!("{} needs a labelSelector", field.key));
    };
    for key in texts(&field.value, &field.key, problems) {
        let is_revision = REVISION_LABELS.contains(&key.as_str());
        let value = context.meta.labels.get(&key).or_else(|| context.added_labels.get(&key));
        if is_revision && operator == Operator::In {
            term.same_revision = true;
        } else if is_revision || value.is_some_and(|value| value.contains("{{")) {
            problems.add(field.location, format!("{} cannot have {key}: use a label of the template", field.key));
        } else if let Some(value) = value {
            pods.requirements.push(Requirement { key, operator, values: vec![value.clone()] });
        }
    }
}
