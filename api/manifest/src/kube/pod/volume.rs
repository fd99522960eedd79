//! Volumes of a pod, and their mounts in containers.

use std::collections::BTreeMap;
use std::rc::Rc;

use skep_proto::model::ContainerSpec;
use skep_proto::model::FileKind;
use skep_proto::model::container::{BindOptions, Driver, FileTarget, Mount, MountKind, TmpfsOptions, VolumeOptions};

use super::files::{File, downward, of_data, projected, relative};
use super::{Context, quantity};
use crate::decode::{boolean, entries, items, text, unknown_key};
use crate::kube::build::Uses;
use crate::kube::claim::Claim;
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::{Problems, SourceLocation};
use crate::stack::DeclaredVolume;
use crate::yaml::{Node, Value};

/// The volumes of a pod, by name.
#[derive(Debug, Default)]
pub struct Volumes {
    volumes: BTreeMap<String, Volume>,
    /// Volumes that outlive a task.
    pub declared: Vec<DeclaredVolume>,
}

#[derive(Debug, Clone)]
enum Volume {
    /// The target is set by each container.
    Mount(Box<Mount>),
    /// Files in a directory.
    Files(Rc<[File]>),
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
        let (mut name, mut found) = (String::new(), None);
        for field in entries(item, "a volume", problems) {
            let value = &field.value;
            let read = match field.key.as_str() {
                "name" => {
                    name = text(value, "name", problems);
                    continue;
                }
                "emptyDir" => empty_dir(value, context, problems),
                "hostPath" => host_path(value, problems),
                "configMap" => Volume::Files(of_data(FileKind::Config, value, context, problems).into()),
                "secret" => Volume::Files(of_data(FileKind::Secret, value, context, problems).into()),
                "downwardAPI" => Volume::Files(downward(value, context, problems).into()),
                "projected" => Volume::Files(projected(value, context, problems).into()),
                "persistentVolumeClaim" => claim(value, context, &mut volumes.declared, problems),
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
    let (mut in_memory, mut limit) = (false, None);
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
        let tmpfs = size.filter(|_| in_memory).map(|size| TmpfsOptions { size, ..TmpfsOptions::default() });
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
    let (mut path, mut kind) = (String::new(), String::new());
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

fn claim(node: &Node, context: &Context<'_>, declared: &mut Vec<DeclaredVolume>, problems: &mut Problems) -> Volume {
    let (mut name, mut read_only) = (String::new(), false);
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
    let source = context.objects.volume_of(context.stack, &context.owner.namespace, &name);
    let (mut mount, volume) = of_claim(claim, source, context);
    mount.read_only = read_only;
    declared.push(volume);
    Volume::Mount(Box::new(mount))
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
    let (mut server, mut path, mut read_only) = (String::new(), String::new(), false);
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

impl Volumes {
    /// Reads `volumeMounts` of a container. `gid` is the group of the pod's volumes.
    pub fn mount(
        &mut self,
        node: &Node,
        context: &Context<'_>,
        gid: Option<u32>,
        container: &mut ContainerSpec,
        uses: &mut Uses,
        problems: &mut Problems,
    ) {
        for item in items(node, "volumeMounts", problems) {
            let Some(requested) = VolumeMount::read(item, problems) else { continue };
            let name = &requested.name;
            if !self.volumes.contains_key(name)
                && let Some(claim) = context.own_claim(name)
            {
                let source = context.objects.volumes_of_members(context.stack, context.owner, name);
                let (mount, volume) = of_claim(claim, source, context);
                self.declared.push(volume);
                self.volumes.insert(name.clone(), Volume::Mount(Box::new(mount)));
            }
            let Some(volume) = self.volumes.get(name) else {
                problems
                    .add(item.location, format!("the pod has no volume with the name {name:?}: add it under volumes"));
                continue;
            };
            if !context.spend(requested.cost(volume), item.location, problems) {
                return;
            }
            match volume.clone() {
                Volume::Nothing => {}
                Volume::Mount(mount) => container.mounts.extend(requested.apply(*mount, gid, item.location, problems)),
                Volume::Files(files) => requested.files(&files, gid, container, uses, context, problems),
            }
        }
    }
}

/// An entry of `volumeMounts`.
struct VolumeMount {
    name: String,
    target: String,
    sub_path: String,
    read_only: bool,
    propagation: String,
}

impl VolumeMount {
    fn read(node: &Node, problems: &mut Problems) -> Option<Self> {
        let mut mount = Self {
            name: String::new(),
            target: String::new(),
            sub_path: String::new(),
            read_only: false,
            propagation: String::new(),
        };
        for field in entries(node, "a volume mount", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "name" => mount.name = text(value, "name", problems),
                "mountPath" => mount.target = text(value, "mountPath", problems),
                // Helm writes an empty path for none.
                "subPath" if value.as_text().is_none_or(str::is_empty) => {}
                "subPath" => mount.sub_path = relative(value, problems),
                "readOnly" => mount.read_only = boolean(value, "readOnly", problems),
                "mountPropagation" => match text(value, "mountPropagation", problems).as_str() {
                    "None" => {}
                    "HostToContainer" => mount.propagation = "rslave".to_owned(),
                    "Bidirectional" => mount.propagation = "rshared".to_owned(),
                    other => problems.add(value.location, format!("{other:?} is not a mountPropagation")),
                },
                "subPathExpr" if value.as_text().is_none_or(str::is_empty) => {}
                "subPathExpr" => problems.add(field.location, "subPathExpr is not supported by skep: use subPath"),
                "recursiveReadOnly" => problems.warn(field.location, "recursiveReadOnly is left out"),
                _ => unknown_key(
                    field,
                    "a volume mount",
                    &["name", "mountPath", "subPath", "readOnly", "mountPropagation"],
                    problems,
                ),
            }
        }
        if !mount.target.starts_with('/') {
            problems.add(node.location, format!("mountPath is an absolute path, not {:?}", mount.target));
            return None;
        }
        Some(mount)
    }

    /// The bytes that mounting the volume adds to a container; for one file of many, also the steps to find it.
    fn cost(&self, volume: &Volume) -> usize {
        match volume {
            Volume::Mount(mount) => {
                let options = mount.volume.iter().flat_map(|volume| &volume.driver).flat_map(|driver| &driver.options);
                let labels = mount.volume.iter().flat_map(|volume| &volume.labels);
                mount.source.len() + options.chain(labels).map(|(key, value)| key.len() + value.len()).sum::<usize>()
            }
            Volume::Files(files) if self.sub_path.is_empty() => {
                files.iter().map(|file| self.target.len() + file.path.len() + file.of.0.len() + file.of.1.len()).sum()
            }
            Volume::Files(files) => files.len(),
            Volume::Nothing => 0,
        }
    }

    fn apply(
        &self,
        mut mount: Mount,
        gid: Option<u32>,
        location: SourceLocation,
        problems: &mut Problems,
    ) -> Option<Mount> {
        mount.target.clone_from(&self.target);
        mount.read_only |= self.read_only;
        match mount.kind {
            MountKind::Bind => {
                if !self.sub_path.is_empty() {
                    mount.source = format!("{}/{}", mount.source.trim_end_matches('/'), self.sub_path);
                }
                mount.bind.get_or_insert_default().propagation.clone_from(&self.propagation);
            }
            MountKind::Volume => {
                let options = mount.volume.get_or_insert_default();
                options.gid = gid;
                options.subpath.clone_from(&self.sub_path);
                if options.scratch {
                    mount.source.clone_from(&self.name);
                }
                if !self.propagation.is_empty() {
                    problems.add(location, "mountPropagation is for hostPath only");
                }
            }
            MountKind::Tmpfs => {}
        }
        Some(mount)
    }

    fn files(
        &self,
        files: &[File],
        gid: Option<u32>,
        container: &mut ContainerSpec,
        uses: &mut Uses,
        context: &Context<'_>,
        problems: &mut Problems,
    ) {
        let chosen: Vec<&File> = if self.sub_path.is_empty() {
            files.iter().collect()
        } else {
            files.iter().filter(|file| file.path == self.sub_path).collect()
        };
        if chosen.is_empty() && !self.sub_path.is_empty() {
            let below = format!("{}/", self.sub_path);
            if files.iter().any(|file| file.path.starts_with(&below)) {
                let location = files[0].location;
                problems.add(location, format!("subPath {} names a folder of data: name a file", self.sub_path));
            }
        }
        for file in chosen {
            let path = if self.sub_path.is_empty() {
                format!("{}/{}", self.target.trim_end_matches('/'), file.path)
            } else {
                self.target.clone()
            };
            // Like the kubelet, gives the pod's group read access to files in its volumes.
            let (group, mode) = gid.map_or((0, file.mode), |gid| (gid, file.mode | 0o440));
            // Docker's names of secrets are relative to this directory.
            let in_folder = path.strip_prefix("/run/secrets/").filter(|rest| !rest.contains('/'));
            let path = match in_folder {
                Some(rest) if context.owner.is_docker() && file.kind == FileKind::Secret => rest.to_owned(),
                _ => path,
            };
            let target = FileTarget { name: path, uid: "0".to_owned(), gid: group.to_string(), mode };
            uses.file(file, target, container, context, problems);
        }
    }
}
