//! `storage.k8s.io/v1` StorageClass with the provisioner `skep`: the backups and standbys of its claims.

use skep_proto::model::Labels;
use skep_proto::model::protection::{check, is_label, label_names};
use skep_proto::settings::{Object, normalise};

use super::meta::Meta;
use super::unread_keys::UnreadKeys;
use crate::decode::{entries, text, text_map};
use crate::problem::Problems;
use crate::yaml::Node;

pub const PROVISIONER: &str = "skep";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a StorageClass",
    known: &["provisioner", "parameters", "reclaimPolicy", "volumeBindingMode", "allowVolumeExpansion"],
    refused: &[("allowedTopologies", "a volume is where its pods run: give them a nodeSelector")],
    ignored: &[("mountOptions", "all volumes are folders of a node")],
};

/// Returns the labels that the class gives to volumes.
pub fn read(node: &Node, meta: &Meta, problems: &mut Problems) -> Labels {
    let mut labels = Labels::new();
    for field in entries(node, "a StorageClass", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "parameters" => {
                labels = text_map(value, "parameters", problems);
                for key in labels.keys().filter(|key| !is_label(key)) {
                    let text = format!("the parameter {key} is unknown; these exist: {}", label_names());
                    problems.add(value.get(key).map_or(value.location, |own| own.location), text);
                }
                labels.retain(|key, _| is_label(key));
                normalise(&mut labels, Object::Volume);
                if let Err(why) = check::read(&labels) {
                    problems.add(value.location, why);
                }
            }
            "reclaimPolicy" => match text(value, "reclaimPolicy", problems).as_str() {
                "Retain" => {}
                "Delete" => problems.warn(value.location, "the volume of a deleted claim stays until it is removed"),
                other => problems.add(value.location, format!("reclaimPolicy is Retain or Delete, not {other:?}")),
            },
            // A volume is created for its first pod, and has no size.
            "apiVersion" | "kind" | "metadata" | "provisioner" | "volumeBindingMode" | "allowVolumeExpansion" => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    if meta.annotations.get(DEFAULT_CLASS).is_some_and(|value| value == "true") {
        problems.warn(meta.location, "there is no default class: name this one in the storageClassName of claims");
    }
    labels
}
