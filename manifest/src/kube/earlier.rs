//! Objects of files that were applied earlier. Like with `kubectl apply`, files that are applied one after the other
//! share their objects.
//!
//! A revision of a stack stores its objects. Those that the given files do not declare are read together with the
//! files, so that a pod finds the Secret of another file, and a Service its pods. If this changes a workload of another
//! file, the result has a [`Follower`]; other workloads stay unchanged.
//!
//! ```text
//! before = objects of the last revision         -> earlier services
//! whole  = objects not in the files + the files -> new services
//! ```
//! The content of Secrets is not stored, except for values that the Docker model copies into variables of services,
//! where they are visible anyway. Instead, an object names the secrets in the cluster that have its content (`skep.files`).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::{Map, Value, json};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::stack::wanted::object::{Object, ObjectKey, namespace_of};
use skep_proto::model::{FileKind, ServiceSpec};

use super::build;
use super::extension::{DEFAULTS, FILES};
use super::known::{ClusterContext, Model};
use super::meta::DEFAULT;
use super::object::Objects;
use super::pod;
use super::uses::{self, declared_file};
use crate::problem::{FileId, Problems, SourceLocation};
use crate::reader::Scope;
use crate::stack::{Content, DeclaredFile, Follower, Parts, StackService};
use crate::yaml::{self, Entry, Node};

/// The result of reading files together with the objects of earlier ones.
#[derive(Debug, Default)]
pub struct Read {
    /// The objects of the given files.
    pub parts: Parts,
    /// Workloads of earlier files that the given files change.
    pub followers: Vec<Follower>,
    /// All objects of the stack.
    pub objects: Vec<Object>,
    /// `None` if the cluster cannot have any.
    pub namespaces: Option<BTreeMap<String, AppliedPods>>,
}

pub fn read(
    documents: &[Rc<Node>],
    earlier: &[Object],
    cluster: &ClusterContext,
    scope: &Scope<'_>,
    problems: &mut Problems,
) -> Read {
    let mut given = Vec::new();
    documents.iter().for_each(|document| flatten(document, &mut given));
    let mut keys: BTreeSet<ObjectKey> = given.iter().map(|node| key_of(node)).collect();
    let is_of_others = |object: &&Object| !keys.contains(&object.key()) && !scope.covers(&object.file);
    let mut others: Vec<&Object> = earlier.iter().filter(is_of_others).collect();
    let again = reread_secrets(&given, &others, scope, cluster, problems);
    keys.extend(again.iter().map(|node| key_of(node)));
    others.retain(|object| !keys.contains(&object.key()));
    given.extend(again);

    let mut pseudo = BTreeMap::new();
    let documents_of_others: Vec<Rc<Node>> =
        others.iter().map(|object| to_document(object, &mut pseudo, problems)).collect();
    let objects = objects_of(documents_of_others.iter().chain(&given), cluster, problems);
    let build::Converted { parts: whole, workloads: pods, frontends, .. } =
        build::with_workloads(&objects, scope.stack, problems);
    let namespaces = cluster
        .has_pod_network()
        .then(|| super::namespace::applied(&objects, scope.stack, &whole.services, pods, frontends));
    if !objects.policies.is_empty() {
        let nodes: Vec<_> = earlier.iter().map(|object| of_json(&object.document, SourceLocation::default())).collect();
        let before = objects_of(nodes.iter(), cluster, &mut Problems::new());
        super::caveats::warn_of_new_labels(&before, &objects, problems);
    }
    let mut known = Problems::new();
    let before =
        if others.is_empty() { Parts::default() } else { parts_before(earlier, scope.stack, cluster, &mut known) };
    let pseudo: BTreeSet<FileId> = pseudo.into_values().collect();
    problems.remove_known(&pseudo, &known);

    let kept = keep(&given, &others, &whole, scope, problems);
    let (own, others): (Vec<StackService>, Vec<StackService>) =
        whole.services.iter().cloned().partition(|service| !pseudo.contains(&service.location.file));
    let followers: Vec<Follower> = others.into_iter().filter_map(|now| follower(now, &whole, &before)).collect();
    let specs = || own.iter().map(|service| &service.spec).chain(followers.iter().map(|follower| &follower.now));
    let networks: BTreeSet<&str> = specs().flat_map(|spec| &spec.task.networks).map(|n| n.target.as_str()).collect();
    let mut files: BTreeMap<(FileKind, String), DeclaredFile> = BTreeMap::new();
    for file in specs().flat_map(references).filter_map(|(kind, name)| find(&whole, kind, name)) {
        files.insert((file.kind, file.name.clone()), file.clone());
    }
    let secrets = declared_secrets(&given, &objects, &kept, scope.stack, problems);
    files.extend(secrets.into_iter().map(|file| ((file.kind, file.name.clone()), file)));
    let parts = Parts {
        checkout: None,
        networks: whole.networks.iter().filter(|n| networks.contains(n.annotations.name.as_str())).cloned().collect(),
        external_networks: whole.external_networks.clone(),
        files: files.into_values().collect(),
        volumes: whole.volumes.clone(),
        services: own,
        ..Parts::default()
    };
    Read { parts, followers, objects: kept, namespaces }
}

/// Replaces a `List` by its items.
fn flatten(document: &Rc<Node>, into: &mut Vec<Rc<Node>>) {
    let is_list = document.get("kind").and_then(|kind| kind.as_text()) == Some("List");
    match document.get("items").map(|items| &items.value) {
        Some(yaml::Value::Sequence(items)) if is_list => into.extend(items.iter().cloned()),
        _ => into.push(document.clone()),
    }
}

/// A name may look like a number.
fn text_of(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned).or_else(|| value.is_number().then(|| value.to_string()))
}

/// Whether it has registry credentials.
pub(super) fn is_login(object: &Object) -> bool {
    object.document["type"].as_str().is_some_and(pod::is_credentials)
}

fn key_of(node: &Node) -> ObjectKey {
    let text = |node: Option<&Rc<Node>>| node?.as_text().filter(|text| !text.is_empty()).map(str::to_owned);
    let meta = |key: &str| text(node.get("metadata").and_then(|meta| meta.get(key)));
    ObjectKey {
        kind: text(node.get("kind")).unwrap_or_default(),
        namespace: meta("namespace").unwrap_or_else(|| DEFAULT.to_owned()),
        name: meta("name").unwrap_or_default(),
    }
}

fn objects_of<'a>(
    nodes: impl Iterator<Item = &'a Rc<Node>>,
    cluster: &ClusterContext,
    problems: &mut Problems,
) -> Objects {
    let mut objects = Objects::default();
    objects.known = cluster.clone();
    nodes.for_each(|node| objects.read(node, problems));
    objects
}

/// Converts an earlier object to a document. Its location is the file as a whole.
fn to_document(object: &Object, files: &mut BTreeMap<String, FileId>, problems: &mut Problems) -> Rc<Node> {
    let name = if object.file.is_empty() { "an earlier file" } else { &object.file };
    let file = *files.entry(name.to_owned()).or_insert_with(|| problems.file(name, ""));
    of_json(&object.document, SourceLocation { file, line: 0, column: 0 })
}

fn parts_before(earlier: &[Object], stack: &str, cluster: &ClusterContext, problems: &mut Problems) -> Parts {
    let mut files = BTreeMap::new();
    let nodes: Vec<Rc<Node>> = earlier.iter().map(|object| to_document(object, &mut files, problems)).collect();
    let objects = objects_of(nodes.iter(), cluster, problems);
    build::parts(&objects, stack, problems)
}

fn references(spec: &ServiceSpec) -> impl Iterator<Item = (FileKind, &str)> {
    spec.task.containers.iter().flat_map(|container| {
        let secrets = container.secrets.iter().map(|secret| (FileKind::Secret, secret.name.as_str()));
        secrets.chain(container.configs.iter().map(|config| (FileKind::Config, config.name.as_str())))
    })
}

fn find<'a>(parts: &'a Parts, kind: FileKind, name: &str) -> Option<&'a DeclaredFile> {
    parts.files.iter().find(|file| file.kind == kind && file.name == name)
}

/// A workload of an earlier file whose spec, or the content of a file that it mounts, has changed.
fn follower(now: StackService, whole: &Parts, before: &Parts) -> Option<Follower> {
    let then = before.services.iter().find(|then| then.spec.annotations.name == now.spec.annotations.name)?;
    let contents = |parts: &Parts, spec: &ServiceSpec| -> Vec<Option<Content>> {
        references(spec).map(|(kind, name)| find(parts, kind, name).and_then(|file| file.content.clone())).collect()
    };
    let before_spec = then.whole_spec();
    let now_spec = now.whole_spec();
    let is_same = before_spec == now_spec && contents(before, &before_spec) == contents(whole, &now_spec);
    (!is_same).then_some(Follower { before: before_spec, now: now_spec })
}

/// All objects, for the next revision.
fn keep(given: &[Rc<Node>], others: &[&Object], whole: &Parts, scope: &Scope<'_>, problems: &Problems) -> Vec<Object> {
    let service_of = |node: &Rc<Node>| {
        let name_location = node.get("metadata").and_then(|meta| meta.get("name")).map(|name| name.location);
        whole.services.iter().find(|service| Some(service.location) == name_location)
    };
    let named =
        |object: &Object| whole.services.iter().find(|s| Some(&s.spec.annotations.name) == object.service.as_ref());
    let copies = |service: Option<&StackService>| service.is_none_or(|s| PodDetails::of_task(&s.spec.task).is_none());
    let of_given = given.iter().filter(|node| copies(service_of(node))).map(|node| to_json(node));
    let of_others = others.iter().filter(|object| copies(named(object))).map(|object| object.document.clone());
    let shown = shown_in_variables(of_given.chain(of_others));
    let keep = |node: &Rc<Node>| {
        let service = service_of(node);
        let mut object = Object {
            // Files that were not given have their absolute path as name.
            file: scope
                .origins
                .get(&node.location.file)
                .map_or_else(|| problems.name(node.location.file), String::as_str)
                .to_owned(),
            service: service.map(|service| service.spec.annotations.name.clone()),
            document: to_json(node),
        };
        if object.document["kind"] == "Secret" {
            remove_content(&mut object, &shown, scope.stack);
        }
        if let Some(spec) = node.get("spec")
            && object.document.is_object()
        {
            object.document["spec"] = to_typed_json("spec", spec);
        }
        object
    };
    others.iter().map(|object| (*object).clone()).chain(given.iter().map(keep)).collect()
}

/// A Secret that a service has in variables.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ShownSecret {
    namespace: String,
    name: String,
    /// `None` for all keys.
    key: Option<String>,
}

type Shown = BTreeSet<ShownSecret>;

fn shown_in_variables(documents: impl Iterator<Item = Value>) -> Shown {
    fn walk(value: &Value, namespace: &str, shown: &mut Shown) {
        match value {
            Value::Object(map) => {
                for (key, inner) in map {
                    let text = |key: &str| text_of(&inner[key]);
                    match (key.as_str(), text("name")) {
                        ("secretKeyRef", Some(name)) => {
                            shown.insert(ShownSecret { namespace: namespace.to_owned(), name, key: text("key") });
                        }
                        ("secretRef", Some(name)) => {
                            shown.insert(ShownSecret { namespace: namespace.to_owned(), name, key: None });
                        }
                        _ => walk(inner, namespace, shown),
                    }
                }
            }
            Value::Array(list) => list.iter().for_each(|inner| walk(inner, namespace, shown)),
            _ => {}
        }
    }
    let mut shown = Shown::new();
    for document in documents {
        walk(&document["spec"], namespace_of(&document), &mut shown);
    }
    shown
}

/// Removes the content of a Secret, except for values that services show, and stores the names of the secrets in the
/// cluster.
fn remove_content(object: &mut Object, shown: &Shown, stack: &str) {
    let ObjectKey { namespace, name, .. } = object.key();
    let mut names = object.secrets();
    let is_login = is_login(object);
    let is_shown = |key: &str| {
        let has = |key| shown.contains(&ShownSecret { namespace: namespace.clone(), name: name.clone(), key });
        has(None) || has(Some(key.to_owned()))
    };
    for part in ["data", "stringData"] {
        let Some(values) = object.document.get_mut(part).and_then(Value::as_object_mut) else { continue };
        // An empty value hides nothing.
        let stays = |key: &String, value: &Value| is_shown(key) || value.as_str().is_none_or(str::is_empty);
        for (key, _) in values.iter().filter(|(key, value)| !stays(key, value) && !is_login) {
            names.entry(key.clone()).or_insert_with(|| uses::name_of_file(stack, &namespace, &name, key));
        }
        values.retain(|key, value| stays(key, value));
    }
    if !names.is_empty() {
        annotate(&mut object.document, FILES, json!(names).to_string());
    }
}

/// Does nothing where the metadata or its annotations are not a mapping, which is reported when they are read.
fn annotate(document: &mut Value, key: &str, value: String) {
    let mut place = document;
    for part in ["metadata", "annotations"] {
        let Some(map) = place.as_object_mut() else { return };
        place = map.entry(part).or_insert(Value::Null);
        if place.is_null() {
            *place = json!({});
        }
    }
    if let Some(annotations) = place.as_object_mut() {
        annotations.insert(key.to_owned(), value.into());
    }
}

/// The content of the given files' Secrets. Unused ones are created as well, because a later file may need them.
fn declared_secrets(
    given: &[Rc<Node>],
    objects: &Objects,
    kept: &[Object],
    stack: &str,
    problems: &mut Problems,
) -> Vec<DeclaredFile> {
    let names: BTreeMap<ObjectKey, BTreeMap<String, String>> =
        kept.iter().map(|object| (object.key(), object.secrets())).collect();
    let mut files = Vec::new();
    for node in given {
        let key = key_of(node);
        let ObjectKey { kind, namespace, name: object } = &key;
        if kind != "Secret" {
            continue;
        }
        let Some(data) = objects.data(FileKind::Secret, namespace, object) else { continue };
        for name in names.get(&key).into_iter().flat_map(BTreeMap::keys) {
            let Some((content, location)) = data.values.get(name).filter(|(content, _)| !content.0.is_empty()) else {
                continue;
            };
            uses::check_size(FileKind::Secret, content, object, name, *location, problems);
            let own = data.names.get(name).cloned();
            let file = declared_file(FileKind::Secret, stack, namespace, object, name, own, *location);
            files.push(DeclaredFile { content: Some(Content::clone(content)), ..file });
        }
    }
    files
}

/// Reads Secrets of earlier files again if the given files need their content in a variable or as registry credentials.
/// The cluster does not return the content of secrets, but the file may still exist.
fn reread_secrets(
    given: &[Rc<Node>],
    others: &[&Object],
    scope: &Scope<'_>,
    cluster: &ClusterContext,
    problems: &mut Problems,
) -> Vec<Rc<Node>> {
    let documents: Vec<Value> = given.iter().map(|node| to_json(node)).collect();
    let has_docker_model =
        !cluster.has_pod_network() || cluster.present.values().any(|pods| pods.model == Model::Docker);
    let may_copy = |document: &&Value| has_docker_model || document["metadata"]["annotations"].get(DEFAULTS).is_some();
    let mut wanted: BTreeSet<(String, String)> = shown_in_variables(documents.iter().filter(may_copy).cloned())
        .into_iter()
        .map(|shown| (shown.namespace, shown.name))
        .collect();
    for document in &documents {
        let namespace = namespace_of(document);
        let pod = [&document["spec"], &document["spec"]["template"]["spec"]];
        let names = pod.into_iter().filter_map(|spec| spec["imagePullSecrets"].as_array()).flatten();
        wanted.extend(names.filter_map(|secret| Some((namespace.to_owned(), text_of(&secret["name"])?))));
    }
    let mut found = Vec::new();
    for object in others {
        let key = object.key();
        let ObjectKey { kind, namespace, name } = &key;
        let is_wanted = kind == "Secret" && wanted.contains(&(namespace.clone(), name.clone()));
        if !is_wanted || object.file.is_empty() || (object.secrets().is_empty() && !is_login(object)) {
            continue;
        }
        let path = std::path::Path::new(&object.file);
        let Some(text) = scope.disk.read(path, yaml::MOST_BYTES).ok().and_then(|bytes| String::from_utf8(bytes).ok())
        else {
            continue;
        };
        let file = problems.file(&object.file, &text);
        let mut all = Vec::new();
        let parsed = yaml::parse(file, &text, &mut Problems::new());
        parsed.iter().for_each(|document| flatten(document, &mut all));
        if let Some(node) = all.into_iter().find(|node| key_of(node) == key) {
            let text = format!(
                "the Secret {name} is read from this file again, because the cluster does not return its content"
            );
            problems.warn(node.location, text);
            found.push(node);
        }
    }
    found
}

fn to_json(node: &Node) -> Value {
    match &node.value {
        _ if node.is_null() => Value::Null,
        yaml::Value::Scalar { text, .. } => Value::from(text.clone()),
        yaml::Value::Sequence(items) => items.iter().map(|item| to_json(item)).collect(),
        yaml::Value::Mapping(entries) => {
            Value::Object(entries.iter().map(|entry| (entry.key.clone(), to_json(&entry.value))).collect::<Map<_, _>>())
        }
    }
}

/// As [`to_json`], but with numbers and booleans, so that an export is valid in Kubernetes too.
pub(super) fn to_typed_json(key: &str, node: &Node) -> Value {
    match &node.value {
        yaml::Value::Scalar { text, quoted: false } if !node.is_null() => {
            let octal = if matches!(key, "mode" | "defaultMode") { text.strip_prefix('0') } else { None };
            let mode = octal.and_then(|digits| u32::from_str_radix(digits.trim_start_matches('o'), 8).ok());
            let number = text.parse::<i64>().ok().filter(|number| number.to_string() == *text);
            let typed =
                mode.map(Value::from).or(number.map(Value::from)).or(text.parse::<bool>().ok().map(Value::from));
            typed.unwrap_or_else(|| text.clone().into())
        }
        yaml::Value::Scalar { .. } => to_json(node),
        yaml::Value::Sequence(items) => items.iter().map(|item| to_typed_json("", item)).collect(),
        yaml::Value::Mapping(entries) => {
            Value::Object(entries.iter().map(|one| (one.key.clone(), to_typed_json(&one.key, &one.value))).collect())
        }
    }
}

fn of_json(value: &Value, location: SourceLocation) -> Rc<Node> {
    let value = match value {
        Value::Null => yaml::Value::Scalar { text: String::new(), quoted: false },
        Value::String(text) => yaml::Value::Scalar { text: text.clone(), quoted: true },
        Value::Bool(_) | Value::Number(_) => yaml::Value::Scalar { text: value.to_string(), quoted: false },
        Value::Array(items) => yaml::Value::Sequence(items.iter().map(|item| of_json(item, location)).collect()),
        Value::Object(map) => {
            let entry =
                |(key, value): (&String, &Value)| Entry { key: key.clone(), location, value: of_json(value, location) };
            yaml::Value::Mapping(map.iter().map(entry).collect())
        }
    };
    Rc::new(Node::new(location, value, None))
}
