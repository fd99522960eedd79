//! Variables: `env`, `envFrom`, and references with `$(NAME)`.

use skep_proto::model::FileKind;
use skep_proto::model::kube::details::{DataRef, Variable};
pub use skep_proto::model::kube::variables::Environment;
use skep_proto::model::kube::variables::is_variable;

use super::context::COMPLETION_INDEX;
use super::quantity;
use super::resources::Amounts;
use super::{Context, escaped};
use crate::decode::{boolean, entries, items, text, unknown_key};
use crate::problem::{Problems, SourceLocation};
use crate::yaml::{Entry, Node, Value};

/// Reads `envFrom`, which `env` overrides regardless of their order.
pub fn from(node: &Node, context: &Context<'_>, environment: &mut Environment, problems: &mut Problems) {
    for item in items(node, "envFrom", problems) {
        let mut prefix = String::new();
        let mut found = None;
        for field in entries(item, "envFrom", problems) {
            match field.key.as_str() {
                "prefix" => prefix = text(&field.value, "prefix", problems),
                "configMapRef" => found = reference(FileKind::Config, &field.value, context, false, problems),
                "secretRef" => found = reference(FileKind::Secret, &field.value, context, false, problems),
                _ => unknown_key(field, "envFrom", &["prefix", "configMapRef", "secretRef"], problems),
            }
        }
        let Some((data, _)) = found else { continue };
        let values = data.values.iter().map(|(key, (content, _))| prefix.len() + key.len() + content.0.len());
        if !context.spend(values.sum::<usize>() + data.names.len(), item.location, problems) {
            return;
        }
        if data.kind == FileKind::Secret {
            warn_of_secret(item.location, problems);
        }
        for key in data.names.keys().filter(|key| !data.values.contains_key(*key)) {
            problems.add(item.location, needs_content(data, key));
        }
        for (key, (content, location)) in &data.values {
            let name = format!("{prefix}{key}");
            // Like the kubelet, ignores invalid names.
            if !is_variable(&name) {
                problems.warn(item.location, format!("{name:?} is not a valid name of a variable: it is left out"));
                continue;
            }
            if let Some(value) = as_text(&content.0, key, *location, problems) {
                environment.set(&name, escaped(&value));
            }
        }
    }
}

pub fn read(
    node: &Node,
    context: &Context<'_>,
    amounts: &Amounts,
    environment: &mut Environment,
    problems: &mut Problems,
) {
    for item in items(node, "env", problems) {
        let mut name = String::new();
        let mut value = String::new();
        let mut is_left_out = false;
        for field in entries(item, "a variable", problems) {
            match field.key.as_str() {
                "name" => name = self::name(&field.value, problems),
                "value" if field.value.is_null() => {}
                "value" => {
                    let written = escaped(&text(&field.value, "value", problems));
                    value = environment.expand(&written, |bytes| context.spend(bytes, field.value.location, problems));
                }
                "valueFrom" => match value_from(&field.value, context, amounts, problems) {
                    Some(found) => value = found,
                    None => is_left_out = true,
                },
                _ => unknown_key(field, "a variable", &["name", "value", "valueFrom"], problems),
            }
        }
        if !is_left_out && !name.is_empty() {
            environment.set(&name, value);
        }
    }
}

fn value_from(node: &Node, context: &Context<'_>, amounts: &Amounts, problems: &mut Problems) -> Option<String> {
    let mut value = None;
    for field in entries(node, "valueFrom", problems) {
        let of = &field.value;
        value = match field.key.as_str() {
            "configMapKeyRef" => key_of(FileKind::Config, of, context, problems),
            "secretKeyRef" => {
                warn_of_secret(of.location, problems);
                key_of(FileKind::Secret, of, context, problems)
            }
            "fieldRef" => field_of(of, context, problems),
            "resourceFieldRef" => resource_of(of, Some(amounts), context, problems),
            _ => {
                let known = ["configMapKeyRef", "secretKeyRef", "fieldRef", "resourceFieldRef"];
                unknown_key(field, "valueFrom", &known, problems);
                None
            }
        };
    }
    value
}

fn warn_of_secret(location: SourceLocation, problems: &mut Problems) {
    let text = "a secret in a variable is part of the service's spec, where inspection shows it: mount it as a file to keep it sealed";
    problems.warn(location, text);
}

/// Finds the ConfigMap or Secret of a reference, and its key if it has one. A missing optional one is `None` without a
/// problem.
fn reference<'a>(
    kind: FileKind,
    node: &Node,
    context: &Context<'a>,
    needs_key: bool,
    problems: &mut Problems,
) -> Option<(&'a super::super::data::Data, String)> {
    let mut name = String::new();
    let mut key = String::new();
    let mut optional = false;
    for field in entries(node, "a reference", problems) {
        match field.key.as_str() {
            "name" => name = text(&field.value, "name", problems),
            "key" if needs_key => key = text(&field.value, "key", problems),
            "optional" => optional = boolean(&field.value, "optional", problems),
            _ => unknown_key(field, "a reference", &["name", "key", "optional"], problems),
        }
    }
    let found = context.objects.data(kind, &context.owner.namespace, &name);
    if found.is_none() && !optional {
        context.lacks_data(node.location, missing(kind, &name, context), problems);
    }
    found.map(|data| (data, key)).filter(|(data, key)| {
        let is_there = !needs_key || data.values.contains_key(key);
        if !is_there && data.names.contains_key(key) {
            problems.add(node.location, needs_content(data, key));
        } else if !is_there && !optional {
            context.lacks_data(node.location, format!("{name} has no key {key:?}"), problems);
        }
        is_there
    })
}

/// The message for a value that only the cluster has.
fn needs_content(data: &super::super::data::Data, key: &str) -> String {
    let name = &data.meta.name;
    format!(
        "a variable needs the content of {name}/{key}, which the cluster does not return: add its file with another -f"
    )
}

/// The message for a missing ConfigMap or Secret.
pub fn missing(kind: FileKind, name: &str, context: &Context<'_>) -> String {
    let word = if kind == FileKind::Secret { "Secret" } else { "ConfigMap" };
    format!(
        "there is no {word} {name:?} in the namespace {}: apply it before this or together with it",
        context.namespace()
    )
}

fn key_of(kind: FileKind, node: &Node, context: &Context<'_>, problems: &mut Problems) -> Option<String> {
    let (data, key) = reference(kind, node, context, true, problems)?;
    let (content, _) =
        data.values.get(&key).filter(|(content, _)| context.spend(content.0.len(), node.location, problems))?;
    as_text(&content.0, &key, node.location, problems).map(|value| escaped(&value))
}

fn as_text(content: &[u8], key: &str, location: SourceLocation, problems: &mut Problems) -> Option<String> {
    match std::str::from_utf8(content) {
        Ok(text) if !text.contains('\0') => Some(text.to_owned()),
        _ => {
            problems.add(location, format!("the value of {key} is not text, so a variable cannot have it"));
            None
        }
    }
}

/// A field of the pod (core/v1, `ObjectFieldSelector`).
pub fn field_of(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Option<String> {
    let mut path = String::new();
    for field in entries(node, "fieldRef", problems) {
        match field.key.as_str() {
            "fieldPath" => path = text(&field.value, "fieldPath", problems),
            "apiVersion" => {}
            _ => unknown_key(field, "fieldRef", &["fieldPath"], problems),
        }
    }
    let in_brackets = |prefix: &str| path.strip_circumfix(prefix, "']");
    let key = in_brackets("metadata.labels['")
        .or(in_brackets("metadata.annotations['").filter(|key| *key == COMPLETION_INDEX));
    if let Some(added) = key.and_then(|key| context.added_labels.get(key)) {
        return Some(added.clone());
    }
    let spec = context.workload.template.spec.as_ref();
    let is_on_host = spec.and_then(|spec| spec.get("hostNetwork")?.as_text()) == Some("true");
    let value = match path.as_str() {
        "metadata.name" => context.pod_name.clone(),
        "metadata.namespace" => context.namespace(),
        "metadata.uid" if context.has_details() => "{{.Task.UID}}".to_owned(),
        "metadata.uid" => "{{.Task.ID}}".to_owned(),
        "spec.nodeName" => "{{.Node.Hostname}}".to_owned(),
        "spec.serviceAccountName" => context.account().to_owned(),
        "status.podIP" | "status.podIPs" if context.has_details() && is_on_host => "{{.Node.Address}}".to_owned(),
        "status.podIP" | "status.podIPs" => "{{.Task.Address}}".to_owned(),
        "status.hostIP" | "status.hostIPs" => "{{.Node.Address}}".to_owned(),
        _ => {
            let label = in_brackets("metadata.labels['").map(|key| context.meta.labels.get(key));
            let annotation = in_brackets("metadata.annotations['").map(|key| context.meta.annotations.get(key));
            match label.or(annotation) {
                Some(Some(found)) if !context.spend(found.len(), node.location, problems) => return None,
                Some(found) => escaped(found.map_or("", String::as_str)),
                None => {
                    problems.add(node.location, format!("a pod does not know its {path:?}"));
                    return None;
                }
            }
        }
    };
    Some(value)
}

/// A request or limit (core/v1, `ResourceFieldSelector`), of the container with `own` amounts unless it names another.
pub fn resource_of(
    node: &Node,
    own: Option<&Amounts>,
    context: &Context<'_>,
    problems: &mut Problems,
) -> Option<String> {
    let mut resource = String::new();
    let mut divisor = 1000;
    let mut amounts = own.cloned();
    for field in entries(node, "resourceFieldRef", problems) {
        match field.key.as_str() {
            "resource" => resource = text(&field.value, "resource", problems),
            "divisor" => divisor = quantity::read(&field.value, "divisor", problems).filter(|d| *d > 0).unwrap_or(1000),
            "containerName" => amounts = amounts_of(&text(&field.value, "containerName", problems), context, problems),
            _ => unknown_key(field, "resourceFieldRef", &["resource", "divisor", "containerName"], problems),
        }
    }
    let Some(Amounts { requests, limits }) = amounts else {
        problems.add(node.location, "containerName must name a container of the pod");
        return None;
    };
    let thousandths = match resource.as_str() {
        "limits.cpu" => i128::from(limits.nano_cpus) / 1_000_000,
        "requests.cpu" => i128::from(requests.nano_cpus) / 1_000_000,
        "limits.memory" => i128::from(limits.memory) * 1000,
        "requests.memory" => i128::from(requests.memory) * 1000,
        other => {
            let known = "limits.cpu, limits.memory, requests.cpu and requests.memory";
            problems.add(node.location, format!("a container knows its {known}, not {other:?}"));
            return None;
        }
    };
    if thousandths > 0 || (context.has_details() && resource.starts_with("requests.")) {
        return Some((thousandths / divisor + i128::from(thousandths % divisor != 0)).to_string());
    }
    // Without a limit, that of the node holds.
    let of_node = match (resource.as_str(), divisor) {
        _ if !context.has_details() => None,
        ("limits.cpu", 1000) => Some("CPUs"),
        ("limits.cpu", 1) => Some("MilliCPUs"),
        ("limits.memory", 1000) => Some("MemoryBytes"),
        ("limits.memory", 1_048_576_000) => Some("MemoryMiB"),
        _ => None,
    };
    if of_node.is_none() {
        problems.add(node.location, format!("the container has no {resource}: set it, or write the value"));
    }
    of_node.map(|field| format!("{{{{.Node.{field}}}}}"))
}

fn amounts_of(container: &str, context: &Context<'_>, problems: &mut Problems) -> Option<Amounts> {
    let spec = context.workload.template.spec.as_ref()?;
    let lists = ["containers", "initContainers"].into_iter().filter_map(|key| spec.get(key));
    let all: Vec<_> = lists.flat_map(|list| items(list, "containers", problems)).collect();
    let found = all.into_iter().find(|one| one.get("name").and_then(|name| name.as_text()) == Some(container))?;
    // Its problems are reported when the container is read.
    let read = |node: &std::rc::Rc<Node>| super::resources::read(node, false, &mut Problems::default());
    let resources = found.get("resources");
    let bytes = resources.map_or(0, |node| node.bytes());
    context.spend(bytes, found.location, problems).then(|| resources.map(read).unwrap_or_default())
}

/// Whether a container with this `envFrom` and `env` takes values from ConfigMaps or Secrets.
pub fn has_references(from: Option<&Node>, env: Option<&Node>) -> bool {
    let is_reference = |item: &std::rc::Rc<Node>| {
        item.get("valueFrom").is_some_and(|of| of.get("configMapKeyRef").or(of.get("secretKeyRef")).is_some())
    };
    from.is_some() || env.is_some_and(|env| matches!(&env.value, Value::Sequence(all) if all.iter().any(is_reference)))
}

/// Reads `envFrom` and `env` for the node to resolve. `literals` gets the variables whose values are written out.
pub fn unresolved(
    from: Option<&Node>,
    env: Option<&Node>,
    context: &Context<'_>,
    amounts: &Amounts,
    literals: &mut Environment,
    problems: &mut Problems,
) -> Vec<Variable> {
    let mut variables = Vec::new();
    for item in from.map(|list| items(list, "envFrom", problems)).unwrap_or_default() {
        let mut variable = Variable::default();
        for field in entries(item, "envFrom", problems) {
            match field.key.as_str() {
                "prefix" => variable.name = text(&field.value, "prefix", problems),
                "configMapRef" | "secretRef" => refer(&mut variable, field, context, problems),
                _ => unknown_key(field, "envFrom", &["prefix", "configMapRef", "secretRef"], problems),
            }
        }
        if variable.from.is_some() {
            variables.push(variable);
        }
    }
    for item in env.map(|list| items(list, "env", problems)).unwrap_or_default() {
        let mut variable = Variable::default();
        for field in entries(item, "a variable", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "name" => variable.name = name(value, problems),
                "value" => variable.value = escaped(&text(value, "value", problems)),
                "valueFrom" => match entries(value, "valueFrom", problems) {
                    [source] if source.key.ends_with("KeyRef") => refer(&mut variable, source, context, problems),
                    // The value of a field has no references.
                    _ => {
                        variable.value =
                            value_from(value, context, amounts, problems).unwrap_or_default().replace('$', "$$")
                    }
                },
                _ => unknown_key(field, "a variable", &["name", "value", "valueFrom"], problems),
            }
        }
        if item.get("valueFrom").is_none() {
            literals.set(&variable.name, variable.value.clone());
        }
        if !variable.name.is_empty() {
            variables.push(variable);
        }
    }
    variables
}

/// Reads a reference like `secretKeyRef` or `configMapRef`, and reports it if it cannot be resolved now.
fn refer(variable: &mut Variable, field: &Entry, context: &Context<'_>, problems: &mut Problems) {
    let is_secret = field.key.starts_with("secret");
    let needs_key = field.key.ends_with("KeyRef");
    let kind = if is_secret { FileKind::Secret } else { FileKind::Config };
    let written = |key| field.value.get(key).and_then(|value| value.as_text()).unwrap_or_default().to_owned();
    // The node reads an attached value from the cluster's secret, so the files need not have it.
    let data = context.objects.data(kind, &context.owner.namespace, &written("name"));
    if !(context.attaches_data() && data.is_some_and(|data| data.names.contains_key(&written("key")))) {
        reference(kind, &field.value, context, needs_key, problems);
    }
    if needs_key && written("key").is_empty() {
        problems.add(field.location, "a reference to a value needs a key");
    }
    variable.value = written("key");
    variable.from =
        Some(DataRef { is_secret, name: written("name"), optional: written("optional") == "true", is_attached: false });
}

fn name(node: &Node, problems: &mut Problems) -> String {
    let name = text(node, "name", problems);
    if !is_variable(&name) {
        problems.add(node.location, format!("{name:?} is not a valid name of a variable"));
    }
    name
}
