//! `v1` PersistentVolumeClaim: a volume on one node, on which its tasks must run.
//!
//! Claims of one name that follow each other have volumes of different *generations*: `shop_data`, `shop_data.2`. No
//! other claim has such a volume, since a dash replaces a dot in the name of a claim.

use std::collections::BTreeMap;

use skep_proto::model::Labels;
use skep_proto::model::protection::{check, is_reserved};
use skep_proto::settings::{Object, normalise};

use super::build::cluster_name;
use super::meta::Meta;
use super::object::Objects;
use super::pod::quantity;
use super::unread_keys::UnreadKeys;
use crate::decode::{entries, text, texts};
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub meta: Meta,
    /// `storageClassName`.
    class: Option<(String, SourceLocation)>,
    /// `volumeName`.
    volume: Option<(String, SourceLocation)>,
    annotations_location: SourceLocation,
}

const FROM_BACKUP: &str = "the annotation skep.restore-from fills a new claim from a backup";

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a claim",
    known: &["accessModes", "resources", "storageClassName", "volumeMode", "volumeName"],
    refused: &[
        ("dataSource", FROM_BACKUP),
        ("dataSourceRef", FROM_BACKUP),
        ("selector", "volumes are made by the node that needs them: mount an existing path by hostPath"),
    ],
    ignored: &[("volumeAttributesClassName", "all volumes are folders of a node")],
};

/// Reads a claim or a claim template.
pub fn read(node: &Node, mut meta: Meta, problems: &mut Problems) -> Claim {
    let annotations = node.get("metadata").and_then(|metadata| metadata.get("annotations"));
    let annotations_location = annotations.map_or(meta.location, |annotations| annotations.location);
    normalise(&mut meta.annotations, Object::Claim);
    let mut claim = Claim { meta, class: None, volume: None, annotations_location };
    match node.get("spec") {
        Some(spec) => read_spec(spec, &mut claim, problems),
        None => problems.add(claim.meta.location, "the claim has no spec"),
    }
    claim
}

/// The name of a claim's volume.
pub fn volume(stack: &str, namespace: &str, claim: &str, generation: u32) -> String {
    let first = cluster_name(stack, namespace, claim);
    if generation > 1 { format!("{first}.{generation}") } else { first }
}

/// The inverse of the name of a claim's volume; `None` for the volume of another claim.
pub fn generation(stack: &str, namespace: &str, claim: &str, name: &str) -> Option<u32> {
    let number = name.rsplit_once('.').and_then(|(_, number)| number.parse().ok()).unwrap_or(1);
    (volume(stack, namespace, claim, number) == name).then_some(number)
}

/// The ordinal in the name of a claim of a StatefulSet's member: `TEMPLATE-SET-ORDINAL`.
fn ordinal(claim: &str, template: &str, set: &str) -> Option<u32> {
    let number = claim.strip_prefix(template)?.strip_prefix('-')?.strip_prefix(set)?.strip_prefix('-')?;
    number.parse().ok().filter(|ordinal: &u32| ordinal.to_string() == number)
}

impl Claim {
    /// The name of the PersistentVolume that it is bound to; `None` if it has a volume of its own.
    pub fn persistent_volume(&self, stack: &str) -> Option<&str> {
        let (name, _) = self.volume.as_ref()?;
        generation(stack, &self.meta.namespace, &self.meta.name, name).is_none().then_some(name)
    }
}

impl Objects {
    /// The volume of a claim.
    pub fn volume_of(&self, stack: &str, namespace: &str, claim: &str) -> String {
        volume(stack, namespace, claim, self.generation_of(stack, namespace, claim))
    }

    /// The volumes of a claim template, as a template for tasks. Each has Kubernetes' name for its claim.
    pub fn volumes_of_members(&self, stack: &str, set: &Meta, template: &str) -> String {
        let declared = self.claims(&set.namespace).map(|claim| &claim.meta.name);
        let later = declared.chain(self.known.generations.keys()).filter_map(|claim| {
            let ordinal = ordinal(claim, template, &set.name)?;
            Some((ordinal, self.generation_of(stack, &set.namespace, claim))).filter(|(_, number)| *number > 1)
        });
        let first = format!("{}-{}-{{{{.Task.Ordinal}}}}", cluster_name(stack, &set.namespace, template), set.name);
        later.into_iter().collect::<BTreeMap<_, _>>().into_iter().fold(first, |name, (ordinal, generation)| {
            name + &format!("{{{{if eq .Task.Ordinal \"{ordinal}\"}}}}.{generation}{{{{end}}}}")
        })
    }

    /// The labels for the backups and standbys of a claim's volume. Its annotations override its class.
    pub fn protection_of(&self, claim: &Claim) -> Labels {
        let of_class = claim.class.iter().filter_map(|(name, _)| self.classes.get(name)).flatten();
        let own = claim.meta.annotations.iter().filter(|(key, _)| is_reserved(key));
        of_class.chain(own).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn generation_of(&self, stack: &str, namespace: &str, claim: &str) -> u32 {
        let asked = self.claim(namespace, claim).and_then(|claim| claim.volume.as_ref());
        let asked = asked.and_then(|(name, _)| generation(stack, namespace, claim, name));
        asked.or_else(|| self.known.generations.get(claim).copied()).unwrap_or(1)
    }

    /// Checks what depends on other objects.
    pub fn check_claims(&self, stack: &str, problems: &mut Problems) {
        for claim in self.all_claims() {
            let Meta { namespace, name, .. } = &claim.meta;
            self.check_protection(claim, problems);
            if let Some((asked, location)) = &claim.volume
                && generation(stack, namespace, name, asked).is_none()
                && !self.known.binds_volumes()
            {
                let own = cluster_name(stack, namespace, name);
                let text = format!("volumeName is one of {own}, {own}.2 and so on: mount an existing path by hostPath");
                problems.add(*location, text);
            }
        }
        for (set, template) in self.workloads.iter().flat_map(|set| set.claims.iter().map(move |one| (&set.meta, one)))
        {
            self.check_protection(template, problems);
            if let Some((_, location)) = &template.volume {
                problems.add(*location, "a claim template cannot have a volumeName: each member has its own volume");
            }
            // All members have one spec, and so the same labels.
            let name = &template.meta.name;
            for claim in self.claims(&set.namespace).filter(|own| ordinal(&own.meta.name, name, &set.name).is_some()) {
                let Some(key) = claim.meta.annotations.keys().find(|key| is_reserved(key)) else { continue };
                let text = format!(
                    "{key} has no effect on the claim {} of the StatefulSet {}: annotate the claim template {name}, or \
                     use `skep volume set`",
                    claim.meta.name, set.name
                );
                problems.warn(template.meta.location, &text);
                problems.add(claim.annotations_location, text);
            }
        }
    }

    fn check_protection(&self, claim: &Claim, problems: &mut Problems) {
        let is_bound = claim.volume.as_ref().is_some_and(|(name, _)| self.persistent_volumes.contains_key(name));
        if let Some((name, location)) =
            claim.class.as_ref().filter(|(name, _)| !is_bound && !self.classes.contains_key(name))
        {
            problems.warn(*location, format!("no StorageClass {name} has the provisioner skep: the class is left out"));
        }
        let is_annotated = claim.meta.annotations.keys().any(|key| is_reserved(key));
        if is_annotated && let Err(why) = check::read(&self.protection_of(claim)) {
            problems.add(claim.annotations_location, why);
        }
    }
}

/// Also checks for settings that skep cannot provide.
fn read_spec(spec: &Node, claim: &mut Claim, problems: &mut Problems) {
    for field in entries(spec, "a claim", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "accessModes" => {
                let modes = texts(value, "accessModes", problems);
                if modes.iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany") {
                    let text = "a volume is on one node: all tasks that use this one run there";
                    problems.warn(value.location, text);
                }
                let known = ["ReadWriteOnce", "ReadWriteMany", "ReadOnlyMany", "ReadWriteOncePod"];
                if let Some(other) = modes.iter().find(|mode| !known.contains(&mode.as_str())) {
                    problems
                        .add(value.location, format!("an access mode is one of {}, not {other:?}", known.join(", ")));
                }
            }
            "resources" => {
                let mut sizes: BTreeMap<String, ()> = BTreeMap::new();
                for part in entries(value, "resources", problems) {
                    for size in entries(&part.value, "requests", problems) {
                        quantity::read(&size.value, &size.key, problems);
                        sizes.insert(size.key.clone(), ());
                    }
                }
                if sizes.contains_key("storage") {
                    problems.warn(
                        value.location,
                        "the size of a claim is not enforced: a volume grows with its node's disk",
                    );
                }
            }
            "storageClassName" => claim.class = Some((text(value, "storageClassName", problems), field.location)),
            "volumeName" => claim.volume = Some((text(value, "volumeName", problems), field.location)),
            "volumeMode" if value.as_text() == Some("Block") => {
                problems.add(value.location, "a block device cannot be claimed: use Filesystem");
            }
            "volumeMode" => {}
            // The Kubernetes API has bound the claim by it.
            "selector" if spec.get("volumeName").is_some() => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
}
