//! HorizontalPodAutoscaler of `autoscaling/v1` and `v2`. It becomes labels of its workload's service.

use skep_proto::labels::AUTOSCALE_LABEL;
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::{Labels, ServiceSpec, route};

use super::ingress::{check_keys, list, word};
use super::meta::Meta;
use super::pod::quantity;
use super::workload::Workload;
use crate::problem::Problems;
use crate::yaml::Node;

/// The one metric of the type `Pods`, which the gateway measures.
const REQUESTS: &str = "requests_in_flight";

#[derive(Debug)]
pub struct Autoscaler {
    pub meta: Meta,
    workload_kind: String,
    workload_name: String,
    labels: Labels,
}

pub fn read(node: &Node, meta: Meta, problems: &mut Problems) -> Option<Autoscaler> {
    let before = problems.count();
    let Some((spec, target)) = node.get("spec").and_then(|spec| Some((spec, spec.get("scaleTargetRef")?))) else {
        problems.add(meta.location, "the HorizontalPodAutoscaler has no spec.scaleTargetRef");
        return None;
    };
    let keys =
        ["scaleTargetRef", "minReplicas", "maxReplicas", "targetCPUUtilizationPercentage", "metrics", "behavior"];
    check_keys(spec, "a HorizontalPodAutoscaler", &keys, problems);
    let mut options = vec![("min", word(spec, "minReplicas", problems)), ("max", word(spec, "maxReplicas", problems))];
    if options[1].1.is_empty() {
        problems.add(spec.location, "maxReplicas is required, and must be greater than 0");
        return None;
    }
    let percent = Some(word(spec, "targetCPUUtilizationPercentage", problems)).filter(|percent| !percent.is_empty());
    options.extend(list(spec, "metrics", problems).iter().filter_map(|metric| read_metric(metric, problems)));
    if options.len() == 2 {
        // Kubernetes' default.
        options.push(("cpu", format!("{}%", percent.as_deref().unwrap_or("80"))));
    }
    options.extend(spec.get("behavior").and_then(|behavior| read_behavior(behavior, problems)));
    let set = options.into_iter().filter(|(_, value)| !value.is_empty());
    let labels = set.map(|(option, value)| (format!("{AUTOSCALE_LABEL}.{option}"), value)).collect();
    if let Err(why) = Autoscale::read(&labels) {
        problems.add(spec.location, why);
    }
    let workload_kind = word(target, "kind", problems);
    let workload_name = word(target, "name", problems);
    (problems.count() == before).then_some(Autoscaler { meta, workload_kind, workload_name, labels })
}

fn read_metric(node: &Node, problems: &mut Problems) -> Option<(&'static str, String)> {
    let text = |path: &[&str]| path.iter().try_fold(node, |at, key| at.get(key).map(|below| &**below))?.as_text();
    let amount = |source| quantity::parse(text(&[source, "target", "averageValue"])?);
    let percent = text(&["resource", "target", "averageUtilization"]).map(|percent| format!("{percent}%"));
    let read = match (text(&["type"]), text(&["resource", "name"]), text(&["pods", "metric", "name"])) {
        (Some("Resource"), Some("cpu"), _) => {
            percent.or_else(|| Some(format!("{}m", amount("resource")?))).map(|to| ("cpu", to))
        }
        (Some("Resource"), Some("memory"), _) => {
            percent.or_else(|| Some(quantity::units(amount("resource")?).to_string())).map(|to| ("memory", to))
        }
        (Some("Pods"), _, Some(REQUESTS)) => {
            amount("pods").map(|count| ("requests", quantity::units(count).to_string()))
        }
        _ => None,
    };
    if read.is_none() {
        let kind = text(&["type"]).unwrap_or_default();
        let known =
            format!("the Resources cpu and memory, and the Pods metric {REQUESTS}, each with an average as its target");
        problems.add(node.location, format!("this metric of the type {kind} is not supported by skep; it has {known}"));
    }
    read
}

fn read_behavior(node: &Node, problems: &mut Problems) -> Option<(&'static str, String)> {
    check_keys(node, "behavior", &["scaleUp", "scaleDown"], problems);
    for (name, rules) in ["scaleUp", "scaleDown"].into_iter().filter_map(|name| Some((name, node.get(name)?))) {
        if word(rules, "selectPolicy", problems) == "Disabled" {
            problems
                .add(rules.location, "selectPolicy Disabled is not supported by skep: set minReplicas or maxReplicas");
        }
        let is_delayed =
            name == "scaleUp" && !["", "0"].contains(&&*word(rules, "stabilizationWindowSeconds", problems));
        if is_delayed || rules.get("policies").is_some() || rules.get("tolerance").is_some() {
            problems.warn(rules.location, "under behavior, only scaleDown.stabilizationWindowSeconds has an effect");
        }
    }
    Some(("window", format!("{}s", node.get("scaleDown")?.get("stabilizationWindowSeconds")?.as_text()?)))
}

impl Autoscaler {
    pub fn is_for(&self, workload: &Workload) -> bool {
        workload.kind.as_str() == self.workload_kind
            && workload.meta.name == self.workload_name
            && workload.meta.namespace == self.meta.namespace
    }

    /// One that does not fit its workload is left out, so that the workload is not affected.
    pub fn apply(&self, spec: &mut ServiceSpec, problems: &mut Problems) {
        if Autoscale::of(spec).is_some() {
            return problems.add(self.meta.location, format!("{} is autoscaled already", self.workload_name));
        }
        let mut scaled = spec.clone();
        scaled.annotations.labels.extend(self.labels.clone());
        let needs_route = Autoscale::of(&scaled).is_some_and(|wanted| wanted.min == 0 || wanted.requests.is_some());
        match route::check(&scaled) {
            Ok(()) => *spec = scaled,
            Err(why) if needs_route && !spec.has_routes() => problems.add_missing(self.meta.location, why),
            Err(why) => problems.add(self.meta.location, why),
        }
    }

    pub fn report_missing(&self, problems: &mut Problems) {
        problems.add_missing(
            self.meta.location,
            format!("there is no {} {} to scale", self.workload_kind, self.workload_name),
        );
    }
}
