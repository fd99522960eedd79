//! Volumes of a pod.

mod mounts;

use std::collections::BTreeMap;
use std::rc::Rc;

use skep_proto::model::FileKind;
use skep_proto::model::container::{BindOptions, Driver, Mount, MountKind, TmpfsOptions, VolumeOptions};
use skep_proto::model::kube::details::Projection;
use skep_proto::model::kube::selector::Selector;

pub use self::mounts::MountInputs;
use super::files::{File, MODE, downward, of_data, projected};
use super::{Context, folder, placement, quantity};
use crate::decode::{boolean, entries, items, text, unknown_key};
use crate::kube::claim::Claim;
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::stack::DeclaredVolume;
use crate::yaml::{Node, Value};

/// The volumes of a pod, by name.
#[derive(Debug, Default)]
pub struct Volumes {
    volumes: BTreeMap<String, Volume>,
    /// Volumes that outlive a task.
    pub declared: Vec<DeclaredVolume>,
    /// The node affinity of each PersistentVolume that has one.
    pub affinity: Vec<Vec<Selector>>,
}

#[derive(Debug, Clone)]
enum Volume {
    /// The target is set by each container.
    Mount(Box<Mount>),
    /// Files in a directory.
    Files(Rc<[File]>),
    /// The same for a pod with details.
    Folder(Rc<[Projection]>),
    /// Not readable, or an absent optional object.
    Nothing,
}

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a volume",
    known: &[
        "name",
        "emptyDir",
        "hostPath",
        "configMap",
        "secret",
        "projected",
        "persistentVolumeClaim",
        "downwardAPI",
        "nfs",
        "ephemeral",
    ],
    refused: &[
        ("csi", "use a claim, hostPath or nfs"),
        ("awsElasticBlockStore", "use a claim, hostPath or nfs"),
        ("azureDisk", "use a claim, hostPath or nfs"),
        ("azureFile", "use a claim, hostPath or nfs"),
        ("cephfs", "use a claim, hostPath or nfs"),
        ("gcePersistentDisk", "use a claim, hostPath or nfs"),
        ("gitRepo", "fetch it in an init container"),
        ("glusterfs", "use a claim, hostPath or nfs"),
        ("image", "copy from the image in an init container"),
        ("iscsi", "use a claim, hostPath or nfs"),
        ("local", "use a claim, hostPath or nfs"),
        ("rbd", "use a claim, hostPath or nfs"),
    ],
    ignored: &[],
};

pub fn read(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Volumes {
    let mut volumes = Volumes::default();
    for item in items(node, "volumes", problems) {
        // `volumeClaimTemplates` override volumes with the same name (apps/v1).
        if item.get("name").and_then(|name| name.as_text()).is_some_and(|name| context.own_claim(name).is_some()) {
            continue;
        }
        let mut name = String::new();
        let mut found = None;
        for field in entries(item, "a volume", problems) {
            let value = &field.value;
            let read = match field.key.as_str() {
                "name" => {
                    name = text(value, "name", problems);
                    continue;
                }
                _ if folder::is_folder(field, context) => {
                    Volume::Folder(folder::read(field, MODE, context, problems).into())
                }
                "emptyDir" => empty_dir(value, context, problems),
                "hostPath" => host_path(value, problems),
                "configMap" => Volume::Files(of_data(FileKind::Config, value, context, problems).into()),
                "secret" => Volume::Files(of_data(FileKind::Secret, value, context, problems).into()),
                "downwardAPI" => Volume::Files(downward(value, MODE, context, problems).into()),
                "projected" => Volume::Files(projected(value, context, problems).into()),
                "persistentVolumeClaim" => claim(value, context, &mut volumes, problems),
                "nfs" => nfs(value, context, &mut volumes.declared, problems),
                "ephemeral" => scratch(None),
                _ => {
                    UNREAD_KEYS.report(field, problems);
                    Volume::Nothing
                }
            };
            if found.replace(read).is_some() {
                problems.add(field.location, "a volume is of one kind");
            }
        }
        // The API server's default is `emptyDir`.
        let found = found.unwrap_or_else(|| {
            empty_dir(&Node::new(item.location, Value::Mapping(Vec::new()), None), context, problems)
        });
        volumes.volumes.insert(name, found);
    }
    volumes
}

fn mount(kind: MountKind, source: String) -> Mount {
    Mount {
        kind,
        source,
        target: String::new(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }
}

fn scratch(driver: Option<Driver>) -> Volume {
    let options = VolumeOptions { no_copy: true, scratch: true, driver, ..VolumeOptions::default() };
    Volume::Mount(Box::new(Mount { volume: Some(options), ..mount(MountKind::Volume, String::new()) }))
}

fn empty_dir(node: &Node, context: &Context<'_>, problems: &mut Problems) -> Volume {
    let mut in_memory = false;
    let mut limit = None;
    for field in entries(node, "emptyDir", problems) {
        match field.key.as_str() {
            "medium" => match text(&field.value, "medium", problems).as_str() {
                "" => {}
                "Memory" => in_memory = true,
                other => problems.add(field.value.location, format!("a medium is Memory or nothing, not {other:?}")),
            },
            "sizeLimit" => limit = quantity::read(&field.value, "sizeLimit", problems).map(quantity::units),
            _ => unknown_key(field, "emptyDir", &["medium", "sizeLimit"], problems),
        }
    }
    if context.owner.is_docker() {
        let size = limit.and_then(|bytes| u64::try_from(bytes).ok());
        let kind = if in_memory { MountKind::Tmpfs } else { MountKind::Volume };
        let tmpfs = if in_memory { size.map(|size| TmpfsOptions { size, ..TmpfsOptions::default() }) } else { None };
        return Volume::Mount(Box::new(Mount { tmpfs, ..mount(kind, String::new()) }));
    }
    if !in_memory {
        if limit.is_some() {
            problems.warn(node.location, "sizeLimit is not enforced on disk: medium: Memory has a limit");
        }
        return scratch(None);
    }
    let size = limit.map(|bytes| format!("size={bytes},")).unwrap_or_default();
    let options =
        [("type", "tmpfs".to_owned()), ("device", "tmpfs".to_owned()), ("o", format!("{size}mode=1777,nosuid,nodev"))];
    let options = options.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    scratch(Some(Driver { name: "local".to_owned(), options }))
}

fn host_path(node: &Node, problems: &mut Problems) -> Volume {
    let mut path = String::new();
    let mut kind = String::new();
    for field in entries(node, "hostPath", problems) {
        match field.key.as_str() {
            "path" => path = text(&field.value, "path", problems),
            "type" => kind = field.value.as_text().unwrap_or_default().to_owned(),
            _ => unknown_key(field, "hostPath", &["path", "type"], problems),
        }
    }
    if !path.starts_with('/') {
        problems.add(node.location, format!("a path of the node is absolute, not {path:?}"));
    }
    match kind.as_str() {
        "" | "DirectoryOrCreate" | "Directory" | "File" | "Socket" | "CharDevice" | "BlockDevice" => {}
        "FileOrCreate" => problems
            .add(node.location, "FileOrCreate is not supported by skep: make the file on the nodes, and use File"),
        other => problems.add(node.location, format!("{other:?} is not a type of a hostPath")),
    }
    // Kubernetes creates a missing directory only for `DirectoryOrCreate`; Docker's runtime also did so without a type.
    let create_mountpoint = matches!(kind.as_str(), "" | "DirectoryOrCreate");
    let bind = BindOptions { create_mountpoint, ..BindOptions::default() };
    Volume::Mount(Box::new(Mount { bind: Some(bind), ..mount(MountKind::Bind, path) }))
}

fn claim(node: &Node, context: &Context<'_>, volumes: &mut Volumes, problems: &mut Problems) -> Volume {
    let mut name = String::new();
    let mut read_only = false;
    for field in entries(node, "persistentVolumeClaim", problems) {
        match field.key.as_str() {
            "claimName" => name = text(&field.value, "claimName", problems),
            "readOnly" => read_only = boolean(&field.value, "readOnly", problems),
            _ => unknown_key(field, "persistentVolumeClaim", &["claimName", "readOnly"], problems),
        }
    }
    let Some(claim) = context.objects.claim(&context.owner.namespace, &name) else {
        problems.add_missing(
            node.location,
            format!("there is no PersistentVolumeClaim {name:?}: apply it together with this"),
        );
        return Volume::Nothing;
    };
    if let Some(bound) = claim.persistent_volume(context.stack)
        && context.objects.known.binds_volumes()
    {
        let spec = if context.has_details() { context.objects.persistent_volumes.get(bound) } else { None };
        let Some(spec) = spec else {
            problems.add_missing(node.location, format!("there is no PersistentVolume {bound:?} for the claim {name}"));
            return Volume::Nothing;
        };
        let mut volume = persistent(spec, context, volumes, problems);
        if let Volume::Mount(mount) = &mut volume {
            mount.read_only |= read_only;
        }
        return volume;
    }
    let source = context.objects.volume_of(context.stack, &context.owner.namespace, &name);
    let (mut mount, volume) = of_claim(claim, source, context);
    mount.read_only = read_only;
    volumes.declared.push(volume);
    Volume::Mount(Box::new(mount))
}

/// Checks a PersistentVolume, and returns its `spec`.
pub fn check_persistent_volume(node: &Node, problems: &mut Problems) -> Option<Rc<Node>> {
    let spec = node.get("spec");
    let source = ["hostPath", "local", "nfs"].into_iter().find_map(|key| Some((key, spec?.get(key)?)));
    let (Some(spec), Some((key, source))) = (spec, source) else {
        problems.add(node.location, "a PersistentVolume is a hostPath, local or nfs");
        return None;
    };
    if key != "nfs" {
        host_path(source, problems);
    }
    match spec.get("nodeAffinity").and_then(|affinity| affinity.get("required")) {
        Some(required) => drop(placement::node_terms(required, problems)),
        None if key == "local" => problems.add(source.location, "a local volume needs a nodeAffinity"),
        None => {}
    }
    if let Some(mode) = spec.get("volumeMode").filter(|mode| mode.as_text() == Some("Block")) {
        problems.add(mode.location, "a block device cannot be claimed: use Filesystem");
    }
    if let Some(options) = spec.get("mountOptions") {
        problems.warn(options.location, "mountOptions is left out: NFS is mounted with version 4 and its defaults");
    }
    Some(spec.clone())
}

/// The volume of a `spec` that [`check_persistent_volume`] has returned.
fn persistent(spec: &Node, context: &Context<'_>, volumes: &mut Volumes, problems: &mut Problems) -> Volume {
    let required = spec.get("nodeAffinity").and_then(|affinity| affinity.get("required"));
    volumes.affinity.extend(required.map(|required| placement::node_terms(required, problems)));
    match (spec.get("hostPath"), spec.get("local"), spec.get("nfs")) {
        (Some(path), ..) => host_path(path, problems),
        // Its path is not created: a disk may be missing there.
        (_, Some(local), _) => {
            let path = local.get("path").and_then(|path| path.as_text()).unwrap_or_default();
            Volume::Mount(Box::new(mount(MountKind::Bind, path.to_owned())))
        }
        (.., Some(share)) => nfs(share, context, &mut volumes.declared, problems),
        (None, None, None) => Volume::Nothing,
    }
}

/// The mount of a claim, and its volume.
fn of_claim(claim: &Claim, volume: String, context: &Context<'_>) -> (Mount, DeclaredVolume) {
    let mut labels = context.objects.protection_of(claim);
    labels.insert(crate::stack::STACK_LABEL.to_owned(), context.stack.to_owned());
    let options = VolumeOptions {
        labels,
        // In Docker, a volume of the same name is a different one on each node.
        pinned: !context.owner.is_docker(),
        ..VolumeOptions::default()
    };
    let mount = Mount { volume: Some(options.clone()), ..mount(MountKind::Volume, volume.clone()) };
    (mount, DeclaredVolume { key: claim.meta.name.clone(), name: volume, options: Some(options) })
}

fn nfs(node: &Node, context: &Context<'_>, declared: &mut Vec<DeclaredVolume>, problems: &mut Problems) -> Volume {
    let mut server = String::new();
    let mut path = String::new();
    let mut read_only = false;
    for field in entries(node, "nfs", problems) {
        match field.key.as_str() {
            "server" => server = text(&field.value, "server", problems),
            "path" => path = text(&field.value, "path", problems),
            "readOnly" => read_only = boolean(&field.value, "readOnly", problems),
            _ => unknown_key(field, "nfs", &["server", "path", "readOnly"], problems),
        }
    }
    let options = [("type", "nfs4".to_owned()), ("device", format!(":{path}")), ("o", format!("addr={server},rw"))];
    let driver = Driver {
        name: "local".to_owned(),
        options: options.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
    };
    let word: String =
        format!("nfs-{server}{path}").chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let options = VolumeOptions {
        no_copy: true,
        labels: [(crate::stack::STACK_LABEL.to_owned(), context.stack.to_owned())].into(),
        driver: Some(driver),
        ..VolumeOptions::default()
    };
    let name = format!("{}_{}", context.stack, word.trim_end_matches('-'));
    declared.push(DeclaredVolume { key: word, name: name.clone(), options: Some(options.clone()) });
    Volume::Mount(Box::new(Mount { read_only, volume: Some(options), ..mount(MountKind::Volume, name) }))
}
