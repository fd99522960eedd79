//! Lists, whole or paginated. Objects are serialized one at a time, so a large list needs little more memory than its
//! response.

use std::fmt::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_proto::model::{Document, Timestamp};

use crate::kinds::Kind;
use crate::request::Form;
use crate::selector::Selector;
use crate::table;
use crate::view::pod::PodNames;
use crate::view::{Key, LEASES, World, finished, key};

pub struct List {
    pub kind: Kind,
    pub namespace: Option<String>,
    pub selector: Selector,
    /// The last object of the previous page.
    pub after: Option<Key>,
    pub limit: usize,
    pub form: Form,
}

/// Caches the pod names of the latest list, so that the next page starts where the previous one ended.
#[derive(Default)]
pub struct Parts(Mutex<Option<Listed>>);

struct Listed {
    version: u64,
    namespace: Option<String>,
    names: Arc<PodNames>,
}

impl Parts {
    fn names(&self, world: &World, namespace: Option<&String>) -> Arc<PodNames> {
        let mut last = self.0.lock();
        let version = world.0.index();
        let known = last.as_ref().filter(|last| last.version == version && last.namespace.as_ref() == namespace);
        if let Some(known) = known {
            return Arc::clone(&known.names);
        }
        let names = Arc::new(world.pod_names(namespace.map(String::as_str)));
        *last = Some(Listed { version, namespace: namespace.cloned(), names: Arc::clone(&names) });
        names
    }
}

impl List {
    /// The answer as JSON: a table, or the objects themselves.
    pub fn show(&self, world: &World, parts: &Parts, now: Timestamp) -> String {
        let kind = &self.kind;
        let after = self.after.as_ref();
        let namespace = self.namespace.as_deref();
        let is_of_all = self.selector.name().is_none();
        let is_of_pods = kind.kind == "Pod" && is_of_all;
        let names = if is_of_pods { parts.names(world, self.namespace.as_ref()) } else { Arc::default() };
        let mut objects: Box<dyn Iterator<Item = Value> + '_> = if is_of_pods {
            let pods = world.each_pod(&names, after).map(|pod| finished(kind, pod));
            Box::new(pods.filter(|pod| self.selector.matches(pod)))
        } else if is_of_all && kind.is_plain() && namespace != Some(LEASES) {
            // In the order of their paths, which differs from that of keys where a namespace's name begins with another's.
            let last = after.map(|(namespace, name)| Document::path(&kind.stored_as(), namespace, name));
            let later = world
                .documents(kind, namespace)
                .into_iter()
                .filter(move |document| last.as_ref().is_none_or(|last| document.path > *last));
            Box::new(later.map(|document| world.show(kind, &document)).filter(|object| self.selector.matches(object)))
        } else {
            let objects = world.matching(kind, namespace, &self.selector).into_iter();
            Box::new(objects.filter(|object| after.is_none_or(|after| key(object) > *after)))
        };
        let mut text = String::new();
        let mut last = None;
        for object in objects.by_ref().take(self.limit) {
            last = Some(key(&object));
            let object = self.form.reduce(kind, object);
            let shown = match self.form.table {
                Some(include) => table::row(kind, &object, include, now),
                None => object,
            };
            let comma = if text.is_empty() { "" } else { "," };
            write!(text, "{comma}{shown}").expect("writing to a text");
        }
        let version = world.0.index();
        let mut metadata = json!({"resourceVersion": version.to_string()});
        if let Some((namespace, name)) = last
            && objects.next().is_some()
        {
            metadata["continue"] = json!(format!("{version}/{namespace}/{name}"));
        }
        match self.form.table {
            None if self.form.is_metadata => format!(
                r#"{{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{metadata},"items":[{text}]}}"#
            ),
            Some(_) => format!(
                r#"{{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{metadata},"columnDefinitions":{},"rows":[{text}]}}"#,
                table::titles(kind)
            ),
            None => format!(
                r#"{{"kind":"{}","apiVersion":"{}","metadata":{metadata},"items":[{text}]}}"#,
                kind.list_name(),
                kind.api_version()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::known;
    use crate::testing::Cluster;

    #[test]
    fn the_parts_of_a_list_are_the_whole() {
        let mut cluster = Cluster::default();
        for name in ["a", "b", "c", "d", "e"] {
            cluster.put(
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": []}}),
            );
        }
        let mut found = Vec::new();
        let mut after = None;
        let parts = Parts::default();
        loop {
            let list = List {
                kind: known("Pod").clone(),
                namespace: None,
                selector: Selector::default(),
                after,
                limit: 2,
                form: Form { table: None, is_metadata: false, role: skep_proto::model::role::Role::Admin },
            };
            let part: Value = serde_json::from_str(&list.show(&cluster.world(), &parts, Timestamp(0))).unwrap();
            found.extend(part["items"].as_array().unwrap().iter().map(key));
            let Some(place) = part["metadata"]["continue"].as_str() else { break };
            let (namespace, name) = place.split_once('/').unwrap().1.split_once('/').unwrap();
            after = Some((namespace.to_owned(), name.to_owned()));
        }
        let names: Vec<&str> = found.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "c", "d", "e"]);
    }
}
