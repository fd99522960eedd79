//! `x-route`, `deploy.x-autoscale` and `deploy.x-canary`. Each becomes labels of the service.

use std::rc::Rc;

use skep_proto::labels::{AUTOSCALE_LABEL, CANARY_LABEL, ROUTE_LABEL};
use skep_proto::model::autoscale::{self, Autoscale};
use skep_proto::model::canary::{self, CanaryRules};
use skep_proto::model::{Labels, route};

use crate::compose::files::Files;
use crate::decode::{boolean, entries, items, text, texts, unknown_key};
use crate::problem::Problems;
use crate::yaml::{Node, Value};

/// Reads a route or a list of them. Each is a text like the label's, or a mapping with options.
pub fn routes(node: &Rc<Node>, files: &mut Files<'_>, problems: &mut Problems) -> Labels {
    let all =
        if let Value::Sequence(_) = node.value { items(node, "x-route", problems) } else { std::slice::from_ref(node) };
    let mut labels = Labels::new();
    for (at, one) in all.iter().enumerate() {
        let label = if at == 0 { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{}", at + 1) };
        let own = match one.value {
            Value::Mapping(_) => long_form(one, &label, files, problems),
            Value::Scalar { .. } | Value::Sequence(_) => [(label, text(one, "a route", problems))].into(),
        };
        labels.extend(checked(own, |labels| route::read(labels).map(drop), one, problems));
    }
    labels
}

/// Reads `MIN-MAX`, or a mapping.
pub fn autoscale(node: &Node, problems: &mut Problems) -> Labels {
    let labels = if let Value::Mapping(_) = node.value {
        options(node, AUTOSCALE_LABEL, &autoscale::OPTIONS, problems)
    } else {
        let bounds = text(node, "x-autoscale", problems);
        let (min, max) = bounds.split_once('-').unwrap_or(("1", &bounds));
        [("min", min), ("max", max)]
            .map(|(key, count)| (format!("{AUTOSCALE_LABEL}.{key}"), count.trim().to_owned()))
            .into()
    };
    checked(labels, |labels| Autoscale::read(labels).map(drop), node, problems)
}

/// Reads `true`, or a mapping.
pub fn canary(node: &Node, problems: &mut Problems) -> Labels {
    let mut labels = match node.value {
        Value::Mapping(_) => options(node, CANARY_LABEL, &canary::OPTIONS, problems),
        _ if boolean(node, "x-canary", problems) => Labels::new(),
        _ => return Labels::new(),
    };
    labels.entry(format!("{CANARY_LABEL}.steps")).or_insert_with(|| "10,50".into());
    checked(labels, |labels| CanaryRules::read(labels).map(drop), node, problems)
}

fn long_form(node: &Node, label: &str, files: &mut Files<'_>, problems: &mut Problems) -> Labels {
    let mut labels = options(node, label, &[&["host", "path"][..], &route::OPTIONS].concat(), problems);
    let [host, path] = ["host", "path"].map(|key| labels.remove(&format!("{label}.{key}")).unwrap_or_default());
    for (key, value) in labels.iter_mut().filter(|(key, value)| route::secret_in(key, value).is_some()) {
        let Some(name) = key.rsplit('.').next().and_then(|option| node.get(option)) else { continue };
        let used = files.secrets(&Node::new(name.location, Value::Sequence(vec![Rc::clone(name)]), None), problems);
        used.into_iter().for_each(|secret| *value = secret.name);
    }
    let slash = if path.is_empty() || path.starts_with('/') { "" } else { "/" };
    labels.insert(label.to_owned(), format!("{host}{slash}{path}"));
    labels
}

fn options(node: &Node, family: &str, known: &[&str], problems: &mut Problems) -> Labels {
    let mut labels = Labels::new();
    for field in entries(node, family, problems) {
        if known.contains(&field.key.as_str()) {
            labels.insert(format!("{family}.{}", field.key), texts(&field.value, &field.key, problems).join(","));
        } else {
            unknown_key(field, family, known, problems);
        }
    }
    labels
}

/// None of the labels if they are wrong, so that the mistake is reported once, with its line.
fn checked(labels: Labels, check: fn(&Labels) -> Result<(), String>, node: &Node, problems: &mut Problems) -> Labels {
    check(&labels).map(|()| labels).map_err(|why| problems.add(node.location, why)).unwrap_or_default()
}
