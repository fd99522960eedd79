//! Reports mistakes in skep's own labels and annotations, in all `metadata` of an object.

use skep_proto::settings::Object::{
    self, Claim, ConfigMapOrSecret, Ingress, KubernetesLabel, KubernetesService, OtherAnnotation, PodTemplate, Service,
    Workload,
};
use skep_proto::settings::mistakes;
use skep_proto::text::{clip, printable};

use super::workload::Kind;
use crate::problem::Problems;
use crate::yaml::{Node, Value};

pub fn check(object: &Node, kind: &str, problems: &mut Problems) {
    let is_workload = Kind::of(kind).is_some();
    // A workload's labels and annotations become labels of its service.
    let labels: &[Object] = if is_workload { &[KubernetesLabel, Service] } else { &[KubernetesLabel] };
    let annotations: &[Object] = match kind {
        _ if is_workload => &[Workload, Service],
        "PersistentVolumeClaim" => &[Claim],
        "Ingress" => &[Ingress],
        "Service" => &[KubernetesService],
        "ConfigMap" | "Secret" => &[ConfigMapOrSecret],
        _ => &[OtherAnnotation],
    };
    metadata(object, [labels, annotations], matches!(kind, "Ingress" | "Service"), problems);
    let below = |path: &[&str]| path.iter().try_fold(object, |node, key| node.get(key).map(|node| &**node));
    for (path, annotations) in [
        (&["spec", "template"][..], PodTemplate),
        (&["spec", "jobTemplate"], OtherAnnotation),
        (&["spec", "jobTemplate", "spec", "template"], PodTemplate),
    ] {
        if let Some(node) = below(path) {
            metadata(node, [&[KubernetesLabel], &[annotations]], false, problems);
        }
    }
    if let Some(Value::Sequence(claims)) = below(&["spec", "volumeClaimTemplates"]).map(|node| &node.value) {
        claims.iter().for_each(|claim| metadata(claim, [&[KubernetesLabel], &[Claim]], false, problems));
    }
}

/// `places` are those of the labels and of the annotations. The guards of a workload are checked with its routes.
fn metadata(object: &Node, places: [&[Object]; 2], leads_to_pods: bool, problems: &mut Problems) {
    for (field, here) in ["labels", "annotations"].into_iter().zip(places) {
        let keys = object.get("metadata").and_then(|metadata| metadata.get(field));
        let Some(Value::Mapping(entries)) = keys.map(|keys| &keys.value) else { continue };
        for entry in entries {
            match mistakes::of_key(&entry.key, here) {
                Some(mistake) if leads_to_pods && mistake.is_about_guard() => {
                    problems.refuse_if_new(entry.location, mistake.to_string());
                }
                Some(mistake) => problems.warn(entry.location, mistake.to_string()),
                None if entry.key.starts_with("nginx.ingress.kubernetes.io/") && !here.contains(&Ingress) => {
                    let key = printable(clip(&entry.key));
                    problems
                        .warn(entry.location, format!("{key} has no effect there: it is an annotation of an Ingress"));
                }
                None => {}
            }
        }
    }
}
