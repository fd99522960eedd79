//! Writes a stack of the cluster as Kubernetes manifests. Applying them changes nothing.
//!
//! Settings that Kubernetes can express are written as such. The result is read again, and remaining differences to the
//! cluster become annotations of skep (`extension.rs`), which a second reading verifies: nothing is lost
//! silently. Services that do not come from a Kubernetes manifest have `skep.defaults`, so that missing
//! settings keep Docker's defaults.

mod applied;
mod container;
mod data;
mod names;
mod pod;
mod reach;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use skep_docker_json::as_json::AsJson;
use skep_docker_json::fields::canonical;
use skep_docker_json::requests;
use skep_proto::model::stack::wanted::object::ObjectKey;
use skep_proto::model::stack::wanted::{Wanted, with_names};
use skep_proto::model::{FileKind, Labels, ServiceSpec};
use skep_proto::reference::{full_image, without_digest};

use super::extension;
use super::meta::DEFAULT;
use super::workload::Kind;
use crate::export::{Export, ExportError, Exported, Obstacle};
use crate::reader::{self, Input, NoDisk, Options};
use crate::stack::IMAGE_LABEL;
use crate::yaml_text::{self, Dollar};

/// Writes all documents as one text.
///
/// # Errors
/// One line for each setting that cannot be written.
pub fn export(from: &Export<'_>) -> Result<Exported, ExportError> {
    let mut services = Vec::new();
    let mut problems = Vec::new();
    for (name, seen) in &from.services {
        let shown = as_written(seen);
        match requests::read_service_spec(shown.clone()) {
            Ok(spec) if name.starts_with(&format!("{}_", from.stack)) => services.push((spec, shown)),
            Ok(_) => problems.push(Obstacle::ForeignName { name: name.clone(), stack: from.stack.to_owned() }),
            Err(reason) => problems.push(Obstacle::InvalidSpec { name: name.clone(), reason }),
        }
    }
    if !problems.is_empty() {
        return Err(ExportError::Obstacles(problems));
    }
    let mut writer = Writer::new(from, &services);
    for (spec, _) in &services {
        match writer.applied(spec) {
            Some(workload) => writer.objects.push(workload),
            None => writer.service(spec),
        }
    }
    let mut documents = writer.documents();
    let found = read_again(from, &documents)?;
    let mut notes = Vec::new();
    for (index, (spec, shown)) in services.iter().enumerate() {
        let name = &spec.annotations.name;
        let Some(found) = found.services.get(name) else {
            return Err(ExportError::NoService { name: name.clone() });
        };
        let Some(patch) = extension::difference(&writer.seen(found), &canonical(shown)) else { continue };
        let mut members = Vec::new();
        leaves(&patch, &mut Vec::new(), &mut members);
        notes.push(format!(
            "service {name}: kept in the annotation {}, as Kubernetes has no word for it: {}",
            extension::SPEC,
            members.join(", ")
        ));
        let workload = &mut documents[writer.workloads[index]];
        workload["metadata"]["annotations"][extension::SPEC] = json!(patch.to_string());
    }
    let found = read_again(from, &documents)?;
    for (spec, shown) in &services {
        let name = &spec.annotations.name;
        let again = found.services.get(name).map(|found| writer.seen(found));
        let left = extension::difference(&again.unwrap_or_default(), &canonical(shown));
        let mut members = Vec::new();
        leaves(&left.unwrap_or_default(), &mut Vec::new(), &mut members);
        problems.extend(members.iter().map(|path| Obstacle::ManifestField { name: name.clone(), path: path.clone() }));
    }
    if !problems.is_empty() {
        return Err(ExportError::Obstacles(problems));
    }
    let mut text = yaml_text::comment(&format!("skep apply --stack {} -f FILE", from.stack));
    text.extend(writer.warnings.iter().chain(&notes).map(|line| yaml_text::comment(line)));
    if !notes.is_empty() {
        let count = notes.len();
        writer.warnings.push(format!(
            "{count} of {} services have what Kubernetes has no word for, kept in annotations: the comments at the top name it",
            services.len()
        ));
    }
    if documents.iter().any(|document| document["kind"] == "PersistentVolumeClaim") {
        text.push_str("# Kubernetes wants sizes of claims, which volumes of skep do not have\n");
    }
    if documents.iter().any(|document| document["kind"] == "Service" && document["spec"]["ports"].is_null()) {
        text.push_str("# Kubernetes wants ports of Services, of which skep needs only those that are published or led elsewhere\n");
    }
    for document in &documents {
        text.push_str("---\n");
        text.push_str(&yaml_text::write(document, Dollar::Plain));
    }
    Ok(Exported { text, warnings: writer.warnings })
}

fn read_again(from: &Export<'_>, documents: &[Value]) -> Result<Wanted, ExportError> {
    let texts: Vec<String> = documents.iter().map(|document| yaml_text::write(document, Dollar::Plain)).collect();
    let input = Input { name: "export".to_owned(), text: texts.join("---\n"), directory: "/".into() };
    let options = Options { stack: Some(from.stack.to_owned()), ..Options::default() };
    let inputs = [input];
    let opened = reader::open(&inputs, &options, &NoDisk).of_cluster().within(from.cluster.clone());
    let stack = opened.read(&[])?;
    Ok(Wanted::from(&stack))
}

/// Removes values that clients add to a spec: the digest of an image, and platforms.
fn as_written(seen: &Value) -> Value {
    let mut spec = seen.clone();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let image = text(&spec["TaskTemplate"]["ContainerSpec"]["Image"]);
    let written = text(&spec["Labels"][IMAGE_LABEL]);
    let tagged = without_digest(&image);
    if full_image(&written) == full_image(tagged) && image.contains('@') {
        spec["TaskTemplate"]["Placement"]["Platforms"] = Value::Null;
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(written);
    } else if full_image(&written) == full_image(&image) {
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(written);
    }
    spec
}

/// The paths of the fields in a patch.
fn leaves(value: &Value, path: &mut Vec<String>, found: &mut Vec<String>) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            for (key, value) in map {
                path.push(key.clone());
                leaves(value, path, found);
                path.pop();
            }
        }
        Value::Null if path.is_empty() => {}
        _ => found.push(path.join(".")),
    }
}

/// The documents written so far.
struct Writer<'a> {
    from: &'a Export<'a>,
    /// Objects that workloads refer to.
    data: data::Data,
    claims: BTreeSet<(String, String)>,
    reach: reach::Services,
    /// In the order of the services.
    objects: Vec<Value>,
    /// Their positions among the documents.
    workloads: Vec<usize>,
    /// Used names.
    taken: BTreeSet<ObjectKey>,
    namespaces: BTreeSet<String>,
    warnings: Vec<String>,
    /// Some workloads are written as they were applied.
    has_applied: bool,
}

impl<'a> Writer<'a> {
    fn new(from: &'a Export<'a>, services: &[(ServiceSpec, Value)]) -> Self {
        let namespaces = services.iter().map(|(spec, _)| names::Origin::of(spec, from.stack).namespace).collect();
        Self {
            from,
            data: data::Data::default(),
            claims: BTreeSet::new(),
            reach: reach::Services::default(),
            objects: Vec::new(),
            workloads: Vec::new(),
            taken: BTreeSet::new(),
            namespaces,
            warnings: Vec::new(),
            has_applied: false,
        }
    }

    fn service(&mut self, spec: &ServiceSpec) {
        let origin = names::Origin::of(spec, self.from.stack);
        let name = self.free("workload", &origin.namespace, &origin.name);
        let origin = origin.renamed(name, spec, self.from.stack);
        let mut labels = spec.annotations.labels.to_labels();
        let workload = self.workload(&origin, spec, &mut labels);
        self.objects.push(workload);
    }

    /// Returns a name that is unused for this kind in the namespace.
    fn free(&mut self, kind: &'static str, namespace: &str, name: &str) -> String {
        let mut is_free = |free: &String| {
            self.taken.insert(ObjectKey { kind: kind.to_owned(), namespace: namespace.to_owned(), name: free.clone() })
        };
        names::numbered(name).find(|name| is_free(name)).unwrap_or_else(|| name.to_owned())
    }

    /// All documents, each after those that it refers to.
    fn documents(&mut self) -> Vec<Value> {
        let mut documents = Vec::new();
        for namespace in self.namespaces.iter().filter(|name| *name != DEFAULT) {
            documents.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}));
        }
        let (data, warnings) = self.data.documents(self.from);
        documents.extend(data);
        self.warnings.extend(warnings);
        for (namespace, name) in &self.claims {
            documents.push(json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata(namespace, name),
                "spec": {"accessModes": ["ReadWriteOnce"]},
            }));
        }
        documents.extend(self.reach.documents(&mut self.objects));
        self.add_applied(&mut documents);
        let first = documents.len();
        self.workloads = (first..first + self.objects.len()).collect();
        documents.append(&mut self.objects);
        documents
    }

    /// Converts a spec that was read again to the names in the cluster.
    fn seen(&self, spec: &ServiceSpec) -> Value {
        canonical(&with_names(spec, &self.data.in_cluster).to_json())
    }
}

fn metadata(namespace: &str, name: &str) -> Value {
    let mut metadata = json!({"name": name});
    if namespace != DEFAULT {
        metadata["namespace"] = json!(namespace);
    }
    metadata
}

/// Adds pairs as `labels` if Kubernetes allows it, otherwise as `annotations`.
fn put_labels(metadata: &mut Value, pairs: &Labels) {
    for (key, value) in pairs {
        if names::is_label(key, value) {
            metadata["labels"][key] = json!(value);
        } else if names::is_qualified(key) {
            metadata["annotations"][key] = json!(value);
        }
    }
}

/// The kind of workload for a service.
fn kind_of(spec: &ServiceSpec, is_scheduled: bool) -> Kind {
    use skep_proto::model::ServiceMode;
    match spec.mode {
        ServiceMode::Replicated { .. } => Kind::Deployment,
        ServiceMode::Global => Kind::DaemonSet,
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob if is_scheduled => Kind::CronJob,
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => Kind::Job,
    }
}

/// The duration in seconds, if it is a whole number.
fn seconds(time: std::time::Duration) -> Option<u64> {
    (time.subsec_nanos() == 0).then_some(time.as_secs())
}

/// Sets a key, unless the value is an empty mapping.
fn put(value: &mut Value, key: &str, member: Value) {
    let is_empty = match &member {
        Value::Null => true,
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    };
    if !is_empty {
        value[key] = member;
    }
}

/// Names in the cluster of secrets and configs that are read from data, by their names without a number.
type InCluster = BTreeMap<(FileKind, String), String>;
/// A mapping under construction.
type Object = Map<String, Value>;
