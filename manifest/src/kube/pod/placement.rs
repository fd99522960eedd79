//! Converts node selectors, affinity and spread constraints to placement constraints and preferences.

use std::collections::BTreeMap;

use skep_proto::labels::MAX_SKEW_LABEL;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::placement::{PodTerm, WeightedTerm};
use skep_proto::model::kube::selector::{Operator, Requirement, Selector};
use skep_proto::model::task::Placement;

use super::{Context, pod_term};
use crate::decode::{entries, items, parsed, text, text_map, unknown_key};
use crate::kube::known::NEEDS_DETAILS;
use crate::kube::selector;
use crate::problem::Problems;
use crate::yaml::Node;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// The attribute for constraints that corresponds to a Kubernetes label.
fn subject(label: &str) -> String {
    match label {
        HOSTNAME => "node.hostname".to_owned(),
        "kubernetes.io/os" | "beta.kubernetes.io/os" => "node.platform.os".to_owned(),
        "kubernetes.io/arch" | "beta.kubernetes.io/arch" => "node.platform.arch".to_owned(),
        other => format!("node.labels.{other}"),
    }
}

fn is_manager(label: &str) -> bool {
    matches!(label, "node-role.kubernetes.io/control-plane" | "node-role.kubernetes.io/master")
}

pub fn node_selector(node: &Node, placement: &mut Placement, problems: &mut Problems) {
    select_nodes(text_map(node, "nodeSelector", problems), node, placement, problems);
}

/// Adds a constraint for each of the labels of `node`.
pub fn select_nodes(labels: BTreeMap<String, String>, node: &Node, placement: &mut Placement, problems: &mut Problems) {
    for (label, value) in labels {
        if is_manager(&label) {
            placement.constraints.push("node.role==manager".to_owned());
        } else if value.is_empty() {
            problems.add(
                node.location,
                format!("constraints cannot match the label {label} without a value: give the nodes a value"),
            );
        } else {
            placement.constraints.push(format!("{}=={value}", subject(&label)));
        }
    }
}

/// The selector with the present names of labels that Kubernetes has renamed.
pub fn with_present_labels(mut selector: Selector) -> Selector {
    for Requirement { key, .. } in &mut selector.requirements {
        *key = present_label(key).to_owned();
    }
    selector
}

pub fn present_label(label: &str) -> &str {
    match label {
        "metadata.name" => HOSTNAME,
        "beta.kubernetes.io/os" | "beta.kubernetes.io/arch" => &label["beta.".len()..],
        _ if is_manager(label) => "node-role.kubernetes.io/control-plane",
        _ => label,
    }
}

/// Reads a `NodeSelector`: terms of which a node must match one.
pub fn node_terms(node: &Node, problems: &mut Problems) -> Vec<Selector> {
    let mut terms = Vec::new();
    for term in node.get("nodeSelectorTerms").map(|list| items(list, "nodeSelectorTerms", problems)).unwrap_or_default()
    {
        let mut requirements = Vec::new();
        for field in entries(term, "a term", problems) {
            if !["matchExpressions", "matchFields"].contains(&field.key.as_str()) {
                unknown_key(field, "a term", &["matchExpressions", "matchFields"], problems);
            }
            let list = items(&field.value, &field.key, problems);
            requirements.extend(list.iter().filter_map(|item| selector::expression(item, problems)));
        }
        // An empty term matches no node.
        if !requirements.is_empty() {
            terms.push(with_present_labels(Selector { requirements }));
        }
    }
    if terms.is_empty() {
        problems.add(node.location, "nodeSelectorTerms needs a term with an expression");
    }
    terms
}

/// Reads `affinity`. What is required becomes part of the `details` if the pod has them, and constraints otherwise.
/// Returns the preferred anti-affinity.
pub fn affinity(
    node: &Node,
    context: &Context<'_>,
    placement: &mut Placement,
    mut details: Option<&mut PodDetails>,
    problems: &mut Problems,
) -> Vec<WeightedTerm> {
    for field in entries(node, "affinity", problems) {
        let value = &field.value;
        let details = details.as_deref_mut();
        match field.key.as_str() {
            "nodeAffinity" => node_affinity(value, placement, details.map(|pod| &mut pod.affinity), problems),
            "podAffinity" => pod_affinity(value, context, details.map(|pod| &mut pod.pod_affinity), problems),
            "podAntiAffinity" => {
                anti_affinity(value, context, placement, details.map(|pod| &mut pod.pod_anti_affinity), problems);
            }
            _ => unknown_key(field, "affinity", &["nodeAffinity", "podAffinity", "podAntiAffinity"], problems),
        }
    }
    pod_term::avoided(node, context)
}

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
pub const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

fn node_affinity(
    node: &Node,
    placement: &mut Placement,
    mut terms: Option<&mut Vec<Selector>>,
    problems: &mut Problems,
) {
    for field in entries(node, "nodeAffinity", problems) {
        if let Some(terms) = terms.take_if(|_| field.key == REQUIRED) {
            *terms = node_terms(&field.value, problems);
            continue;
        }
        match field.key.as_str() {
            REQUIRED => {
                let terms = field.value.get("nodeSelectorTerms").cloned();
                let terms =
                    terms.as_deref().map(|terms| items(terms, "nodeSelectorTerms", problems)).unwrap_or_default();
                if terms.len() != 1 {
                    problems.add(
                        field.location,
                        "nodeSelectorTerms can have only one term, because all constraints of a service must hold",
                    );
                }
                terms.iter().for_each(|term| node_term(term, placement, problems));
            }
            PREFERRED => {
                problems.warn(field.location, "a preferred nodeAffinity is left out: tasks may run on any node");
            }
            _ => unknown_key(field, "nodeAffinity", &[REQUIRED, PREFERRED], problems),
        }
    }
}

fn node_term(node: &Node, placement: &mut Placement, problems: &mut Problems) {
    for field in entries(node, "a term", problems) {
        if field.key != "matchExpressions" {
            unknown_key(field, "a term", &["matchExpressions"], problems);
            continue;
        }
        for item in items(&field.value, "matchExpressions", problems) {
            let term = selector::expression(item, problems).map(|term| (term.operator, term.key, term.values));
            let constraints = &mut placement.constraints;
            match term {
                Some((Operator::In, label, values)) if values.len() == 1 => {
                    constraints.push(format!("{}=={}", subject(&label), values[0]));
                }
                Some((Operator::NotIn, label, values)) => {
                    constraints.extend(values.iter().map(|value| format!("{}!={value}", subject(&label))));
                }
                Some((Operator::Exists, label, _)) if is_manager(&label) => {
                    constraints.push("node.role==manager".to_owned())
                }
                Some((Operator::Absent, label, _)) if is_manager(&label) => {
                    constraints.push("node.role==worker".to_owned())
                }
                Some(_) => {
                    let text = "a constraint compares a label with one value: give the nodes a label that one \
                     comparison can match";
                    problems.add(item.location, text);
                }
                None => {}
            }
        }
    }
}

fn pod_affinity(node: &Node, context: &Context<'_>, mut terms: Option<&mut Vec<PodTerm>>, problems: &mut Problems) {
    for field in entries(node, "podAffinity", problems) {
        match (field.key.as_str(), terms.as_deref_mut()) {
            (REQUIRED, Some(terms)) => *terms = pod_term::read_all(&field.value, context, problems),
            (REQUIRED, None) => {
                problems.add(field.location, format!("a required podAffinity is not supported here: {NEEDS_DETAILS}"));
            }
            (PREFERRED, _) => {
                problems.warn(field.location, "a preferred podAffinity is left out: tasks are spread evenly");
            }
            _ => unknown_key(field, "podAffinity", &[REQUIRED, PREFERRED], problems),
        }
    }
}

fn anti_affinity(
    node: &Node,
    context: &Context<'_>,
    placement: &mut Placement,
    mut terms: Option<&mut Vec<PodTerm>>,
    problems: &mut Problems,
) {
    let own = &context.meta.labels;
    for field in entries(node, "podAntiAffinity", problems) {
        let is_required = field.key == REQUIRED;
        if let Some(terms) = terms.take_if(|_| is_required) {
            *terms = pod_term::read_all(&field.value, context, problems);
            continue;
        }
        if !is_required && field.key != PREFERRED {
            unknown_key(field, "podAntiAffinity", &[REQUIRED, PREFERRED], problems);
            continue;
        }
        for item in items(&field.value, "podAntiAffinity", problems) {
            let term = if is_required { Some(item) } else { item.get("podAffinityTerm") };
            let Some(term) = term else {
                problems.add(item.location, "a preference needs a podAffinityTerm");
                continue;
            };
            let means_itself =
                term.get("labelSelector").is_some_and(|node| selector::read(node, problems).matches(own));
            let topology = term.get("topologyKey").and_then(|node| node.as_text()).unwrap_or_default();
            match (means_itself, topology, is_required) {
                (true, HOSTNAME, true) => placement.max_replicas = 1,
                // Tasks of a service are always spread over nodes. `pod_term::avoided` adds those of other services.
                (true, HOSTNAME, false) => {}
                (true, zone, false) if !zone.is_empty() => placement.preferences.push(subject(zone)),
                (_, _, false) if context.has_details() && pod_term::preference(item, context).is_some() => {}
                (_, _, false) => problems
                    .warn(item.location, "this preference is left out: tasks keep no distance to other services"),
                (_, _, true) => {
                    let text = "here tasks can only keep distance to those of their own service, one on each node";
                    problems.add(item.location, format!("{text}: {NEEDS_DETAILS}"));
                }
            }
        }
    }
}

/// Only the first constraint that is not about single nodes can be strict.
pub fn spread(node: &Node, pod: &mut super::Pod, problems: &mut Problems) {
    for item in items(node, "topologySpreadConstraints", problems) {
        let mut topology = String::new();
        let mut must = true;
        let mut max_skew = 1;
        for field in entries(item, "a spread constraint", problems) {
            match field.key.as_str() {
                "topologyKey" => topology = text(&field.value, "topologyKey", problems),
                "whenUnsatisfiable" => match &*text(&field.value, "whenUnsatisfiable", problems) {
                    "DoNotSchedule" => must = true,
                    "ScheduleAnyway" => must = false,
                    _ => {
                        must = false;
                        problems.warn(
                            field.location,
                            "this is neither DoNotSchedule nor ScheduleAnyway: it counts as the latter",
                        );
                    }
                },
                "maxSkew" => max_skew = parsed::<u32>(&field.value, "maxSkew", "a number", problems).unwrap_or(1),
                // A service is spread by its own tasks.
                "labelSelector" | "minDomains" | "nodeAffinityPolicy" | "nodeTaintsPolicy" | "matchLabelKeys" => {}
                _ => unknown_key(
                    field,
                    "a spread constraint",
                    &["topologyKey", "whenUnsatisfiable", "maxSkew", "labelSelector"],
                    problems,
                ),
            }
        }
        let is_of_zones = !topology.is_empty() && topology != HOSTNAME;
        if must && is_of_zones && pod.placement.preferences.is_empty() {
            pod.placement_labels.insert(MAX_SKEW_LABEL.to_owned(), max_skew.clamp(1, 1_000_000).to_string());
        } else if must {
            problems.warn(
                item.location,
                "tasks are spread as evenly as nodes allow, and run unevenly rather than not at all",
            );
        }
        if is_of_zones {
            pod.placement.preferences.push(subject(&topology));
        }
    }
}
