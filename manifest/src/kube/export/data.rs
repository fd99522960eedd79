//! Writes ConfigMaps and Secrets for the configs and secrets that containers mount.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use skep_proto::model::FileKind;
use skep_proto::model::stack::wanted::version_of;

use super::{InCluster, Object, metadata, names};
use crate::export::Export;
use crate::kube::build::cluster_name;
use crate::kube::extension::FILES;
use crate::kube::object::DataName;
use crate::kube::uses::file_name;
use crate::stack::Content;

/// The ConfigMaps and Secrets of an export.
#[derive(Debug, Default)]
pub struct Data {
    objects: BTreeMap<DataName, BTreeMap<String, DataEntry>>,
    /// The location of each config and secret, by its name in the cluster.
    locations: BTreeMap<DataName, DataLocation>,
    /// Names in the cluster, by the names that the manifests give them.
    pub in_cluster: InCluster,
}

/// A key of a ConfigMap or Secret.
#[derive(Debug, Clone)]
pub struct DataLocation {
    pub object: String,
    pub key: String,
}

#[derive(Debug, Clone)]
struct DataEntry {
    /// Name in the cluster, if it does not follow from the object's name.
    name: Option<String>,
    content: Option<Content>,
}

impl Data {
    /// The object and key for a config or secret.
    pub fn location(
        &mut self,
        from: &Export<'_>,
        kind: FileKind,
        namespace: &str,
        name: &str,
        path: &str,
    ) -> DataLocation {
        let whole = DataName::new(kind, namespace, name);
        if let Some(location) = self.locations.get(&whole) {
            return location.clone();
        }
        let seen = from.files.get(&(kind, name.to_owned())).cloned().unwrap_or_default();
        let label = seen.key.as_deref().unwrap_or_default();
        let content = if seen.is_template { None } else { seen.content };
        // A config or secret from a Kubernetes manifest has object and key in its name.
        let made = label.split_once('/').map(|(object, key)| (object.to_owned(), key.to_owned()));
        let made = made.filter(|(object, key)| {
            let base = file_name(&format!("{}.{key}", cluster_name(from.stack, namespace, object)));
            version_of(name, &base).is_some()
        });
        let (object, key, base) = match made {
            Some((object, key)) => {
                let base = file_name(&format!("{}.{key}", cluster_name(from.stack, namespace, &object)));
                (object, key, base)
            }
            None => {
                let of_label = format!("{}_{label}", from.stack);
                let base =
                    if !label.is_empty() && version_of(name, &of_label).is_some() { of_label } else { name.to_owned() };
                let own = base.strip_prefix(&format!("{}_", from.stack)).unwrap_or(&base);
                let key = names::data_key(path.rsplit('/').next().unwrap_or_default());
                (names::object_name(own), key, base)
            }
        };
        let follows = file_name(&format!("{}.{key}", cluster_name(from.stack, namespace, &object))) == base;
        // Of two versions with the same content, only one can have the default name.
        let is_other = self.in_cluster.get(&(kind, base.clone())).is_some_and(|known| known != name);
        let entry = if content.is_some() && !is_other {
            self.in_cluster.insert((kind, base.clone()), name.to_owned());
            DataEntry { name: (!follows).then_some(base), content }
        } else {
            DataEntry { name: Some(name.to_owned()), content: None }
        };
        let location = self.insert(kind, namespace, object, key, entry);
        self.locations.insert(whole, location.clone());
        location
    }

    fn insert(
        &mut self,
        kind: FileKind,
        namespace: &str,
        object: String,
        key: String,
        entry: DataEntry,
    ) -> DataLocation {
        let mut name = object.clone();
        let mut number = 2;
        loop {
            let keys = self.objects.entry(DataName::new(kind, namespace, &name)).or_default();
            if !keys.contains_key(&key) {
                keys.insert(key.clone(), entry);
                return DataLocation { object: name, key };
            }
            name = format!("{object}-{number}");
            number += 1;
        }
    }

    /// The documents, with warnings.
    pub fn documents(&self, from: &Export<'_>) -> (Vec<Value>, Vec<String>) {
        let mut documents = Vec::new();
        let mut warnings = Vec::new();
        for (DataName { kind, namespace, name: object }, keys) in &self.objects {
            let word = if *kind == FileKind::Secret { "Secret" } else { "ConfigMap" };
            let mut metadata = metadata(namespace, object);
            let names: Object =
                keys.iter().filter_map(|(key, entry)| Some((key.clone(), json!(entry.name.as_ref()?)))).collect();
            if !names.is_empty() {
                metadata["annotations"][FILES] = json!(Value::Object(names).to_string());
            }
            let mut document = json!({"apiVersion": "v1", "kind": word, "metadata": metadata});
            for (key, entry) in keys {
                match &entry.content {
                    Some(Content(content)) => match std::str::from_utf8(content) {
                        Ok(text) => document["data"][key] = json!(text),
                        Err(_) => document["binaryData"][key] = json!(BASE64_STANDARD.encode(content)),
                    },
                    None => {
                        let name = entry.name.as_deref().unwrap_or_default();
                        let why = match (kind, from.files.get(&(*kind, name.to_owned()))) {
                            (FileKind::Secret, _) => "the content of a secret is shown to nobody",
                            (FileKind::Config, Some(_)) => "a template has no word in Kubernetes",
                            (FileKind::Config, None) => "it is not the stack's",
                        };
                        warnings.push(format!("{} {name}: it must exist where this is applied: {why}", kind.word()));
                    }
                }
            }
            documents.push(document);
        }
        (documents, warnings)
    }
}
