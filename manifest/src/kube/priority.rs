//! PriorityClasses (scheduling.k8s.io/v1), which become labels of the services whose pods name them.

use std::collections::BTreeMap;

use skep_proto::labels::{DISPLACE_LABEL, PRIORITY_LABEL};
use skep_proto::model::Labels;

use crate::decode::{boolean, parsed};
use crate::problem::Problems;
use crate::yaml::Node;

/// The classes that every cluster of Kubernetes has.
const BUILT_IN: [(&str, i32); 2] =
    [("system-cluster-critical", 2_000_000_000), ("system-node-critical", 2_000_001_000)];

#[derive(Debug, Default)]
pub struct PriorityClasses {
    by_name: BTreeMap<String, Priority>,
    default: Option<Priority>,
}

#[derive(Debug, Clone, Copy)]
struct Priority {
    value: i32,
    displaces: bool,
}

impl PriorityClasses {
    pub fn read(&mut self, class: &Node, problems: &mut Problems) {
        let name = class.get("metadata").and_then(|metadata| metadata.get("name")?.as_text()).unwrap_or_default();
        let value =
            class.get("value").and_then(|value| parsed(value, "value", "a whole number", problems)).unwrap_or(0);
        let displaces = class.get("preemptionPolicy").and_then(|policy| policy.as_text()) != Some("Never");
        let priority = Priority { value, displaces };
        self.by_name.insert(name.to_owned(), priority);
        let is_default = class.get("globalDefault").is_some_and(|flag| boolean(flag, "globalDefault", problems));
        // Of several defaults, Kubernetes takes the lowest.
        if is_default && self.default.is_none_or(|other| value < other.value) {
            self.default = Some(priority);
        }
    }

    /// The labels for the service of a pod with this `spec`.
    pub fn labels(&self, spec: &Node, problems: &mut Problems) -> Labels {
        let named = spec.get("priorityClassName").and_then(|name| Some((name.as_text()?, name.location)));
        let priority = match named {
            None | Some(("", _)) => self.default,
            Some((name, location)) => self.named(name).or_else(|| {
                problems.warn(location, format!("there is no PriorityClass {name:?}, so the priority is 0"));
                None
            }),
        };
        let mut labels = Labels::new();
        if let Some(Priority { value, displaces }) = priority {
            labels.insert(PRIORITY_LABEL.to_owned(), value.to_string());
            if !displaces {
                labels.insert(DISPLACE_LABEL.to_owned(), false.to_string());
            }
        }
        labels
    }

    fn named(&self, name: &str) -> Option<Priority> {
        let built_in = BUILT_IN.into_iter().find(|(own, _)| *own == name);
        self.by_name.get(name).copied().or(built_in.map(|(_, value)| Priority { value, displaces: true }))
    }
}
