//! Placeholders of tasks: the available fields, and where they are expanded (swarmkit `template/context.go`,
//! `expand.go`).

use std::collections::BTreeMap;

use super::eval::{self, Budget};
use super::{NoFunctions, TemplateError, Value, parse};
use crate::model::TaskId;
use crate::model::id::uuid;
use crate::model::kube::details::{Folder, PodDetails, ProjectionKind};
use crate::model::service_labels::ServiceLabels;
use crate::model::{Annotations, ContainerSpec, Labels};

/// Limit on an expanded field in bytes.
const MAX_BYTES: usize = 64 * 1024;
/// Limit on the work for all fields of all containers of a task, in bytes.
const MAX_TASK_BYTES: usize = 4 << 20;
/// Characters of a template that an error repeats.
const EXCERPT: usize = 200;

/// Characters of a task's id that distinguish the pods of a service.
pub const SHORT_ID: usize = 10;

/// The values for templates of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TaskContext {
    pub service_id: String,
    pub service_name: String,
    pub service_labels: Labels,
    pub node_id: String,
    pub hostname: String,
    pub architecture: String,
    pub os: String,
    pub task_id: String,
    /// Id of the first task of the pod that the task continues: its own if it continues none.
    pub pod_id: String,
    pub task_name: String,
    /// Slot of the task; the node's id for a global service.
    pub slot: String,
    /// Address of the task on its first network; empty if it has none.
    pub address: String,
    pub node_address: String,
    /// Of the node, like the bytes of `memory`.
    pub nano_cpus: u64,
    pub memory: u64,
}

impl TaskContext {
    /// A context with only the service's name and the slot.
    pub fn of_slot(service_name: &str, slot: u32) -> Self {
        Self { service_name: service_name.to_owned(), slot: slot.to_string(), ..Self::default() }
    }

    fn ordinal(&self) -> String {
        self.slot.parse::<u32>().map_or_else(|_| self.slot.clone(), |slot| slot.saturating_sub(1).to_string())
    }

    /// The value of `.` in templates.
    pub fn root(&self) -> Value {
        let labels: BTreeMap<String, String> = self.service_labels.clone().into_iter().collect();
        let platform =
            Value::record([("Architecture", Value::text(&self.architecture)), ("OS", Value::text(&self.os))]);
        Value::record([
            (
                "Service",
                Value::record([
                    ("ID", Value::text(&self.service_id)),
                    ("Name", Value::text(&self.service_name)),
                    ("Labels", Value::Labels(labels)),
                ]),
            ),
            (
                "Node",
                Value::record([
                    ("ID", Value::text(&self.node_id)),
                    ("Hostname", Value::text(&self.hostname)),
                    // An addition of skep.
                    ("Address", Value::text(&self.node_address)),
                    ("Platform", platform),
                    // Additions of skep: the limits of a pod's container that has none.
                    ("CPUs", Value::text(self.nano_cpus.div_ceil(1_000_000_000).to_string())),
                    ("MilliCPUs", Value::text(self.nano_cpus.div_ceil(1_000_000).to_string())),
                    ("MemoryBytes", Value::text(self.memory.to_string())),
                    ("MemoryMiB", Value::text(self.memory.div_ceil(1 << 20).to_string())),
                ]),
            ),
            (
                "Task",
                Value::record([
                    ("ID", Value::text(&self.task_id)),
                    ("Name", Value::text(&self.task_name)),
                    // An addition of skep: the end of a pod's name, which is a DNS label and stays when the pod's
                    // containers are restarted.
                    ("ShortID", Value::text(self.pod_id.chars().take(SHORT_ID).collect::<String>())),
                    // An addition of skep: the pod's `metadata.uid`.
                    ("UID", Value::text(self.pod_id.parse().map_or_else(|_| String::new(), |TaskId(id)| uuid(id)))),
                    ("Slot", Value::text(&self.slot)),
                    // An addition of skep: slots start at 1, but the ordinals of a Kubernetes StatefulSet at 0.
                    ("Ordinal", Value::text(self.ordinal())),
                    ("Address", Value::text(&self.address)),
                ]),
            ),
        ])
    }
}

/// An error in a template of a container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expanding {field} failed: {source} {text:?}")]
pub struct ExpandError {
    /// `hostname`, `env`, `mounts` or `command`.
    pub field: &'static str,
    /// The start of the template.
    pub text: String,
    source: TemplateError,
}

/// Expands the host name, the environment, and the names, labels and options of volumes.
///
/// # Errors
/// The first error.
pub fn expand(container: &ContainerSpec, context: &TaskContext) -> Result<ContainerSpec, ExpandError> {
    expand_container(container, &context.root(), &mut Budget::new(MAX_TASK_BYTES))
}

/// Expands all containers of a task, with one budget.
///
/// # Errors
/// The first error.
pub fn expand_all(containers: &[ContainerSpec], context: &TaskContext) -> Result<Vec<ContainerSpec>, ExpandError> {
    let root = context.root();
    let mut budget = Budget::new(MAX_TASK_BYTES);
    containers.iter().map(|container| expand_container(container, &root, &mut budget)).collect()
}

fn expand_container(
    container: &ContainerSpec,
    root: &Value,
    budget: &mut Budget,
) -> Result<ContainerSpec, ExpandError> {
    let mut expanded = container.clone();
    let mut texts: Vec<(&'static str, &mut String)> = vec![("hostname", &mut expanded.hostname)];
    texts.extend(expanded.env.iter_mut().map(|line| ("env", line)));
    if container.is_of_pod() {
        // Commands in Kubernetes manifests may refer to variables, whose values may contain placeholders.
        texts.extend(expanded.command.iter_mut().chain(&mut expanded.args).map(|word| ("command", word)));
    }
    let details = expanded.pod.as_mut().and_then(|pod| pod.details.as_deref_mut());
    let is_of_pod = details.is_some();
    if let Some(PodDetails { variables, folders, .. }) = details {
        texts.extend(variables.iter_mut().filter(|one| one.from.is_none()).map(|one| ("env", &mut one.value)));
        for Folder { sub_path, files, .. } in folders {
            let files = files.iter_mut().filter(|file| file.kind == ProjectionKind::Text).map(|file| &mut file.value);
            texts.extend(files.chain([sub_path]).map(|text| ("mounts", text)));
        }
    }
    for mount in &mut expanded.mounts {
        texts.push(("mounts", &mut mount.source));
        if let Some(volume) = &mut mount.volume {
            if is_of_pod {
                texts.push(("mounts", &mut volume.subpath));
            }
            texts.extend(volume.labels.values_mut().map(|value| ("mounts", value)));
            if let Some(driver) = &mut volume.driver {
                texts.extend(driver.options.values_mut().map(|value| ("mounts", value)));
            }
        }
    }
    for (field, text) in texts.into_iter().filter(|(_, text)| is_template(text)) {
        let failed = |source| ExpandError { field, text: text.chars().take(EXCERPT).collect(), source };
        *text = expand_with(text, root, budget).map_err(failed)?;
    }
    Ok(expanded)
}

/// Whether a text contains a template.
pub fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// Expands a text.
///
/// # Errors
/// When the template is malformed or refers to a missing field.
pub fn expand_text(text: &str, context: &TaskContext) -> Result<String, TemplateError> {
    if is_template(text) {
        expand_with(text, &context.root(), &mut Budget::new(MAX_TASK_BYTES))
    } else {
        Ok(text.to_owned())
    }
}

fn expand_with(text: &str, root: &Value, budget: &mut Budget) -> Result<String, TemplateError> {
    eval::expand(&parse(text)?.nodes, root, &NoFunctions, MAX_BYTES, budget)
}

/// Checks the templates of containers as far as possible without a task.
///
/// # Errors
/// As [`expand_all`].
pub fn check(service: &Annotations<ServiceLabels>, containers: &[ContainerSpec]) -> Result<(), ExpandError> {
    let word = || "x".to_owned();
    let context = TaskContext {
        service_id: word(),
        service_name: service.name.clone(),
        service_labels: service.labels.to_labels(),
        node_id: word(),
        hostname: word(),
        architecture: word(),
        os: word(),
        task_id: word(),
        pod_id: word(),
        task_name: word(),
        slot: "1".into(),
        address: word(),
        node_address: word(),
        nano_cpus: 1,
        memory: 1,
    };
    expand_all(containers, &context).map(drop)
}
