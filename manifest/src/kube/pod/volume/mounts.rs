//! `volumeMounts` of a container.

use skep_proto::model::container::{FileTarget, Mount, MountKind};
use skep_proto::model::kube::details::{Folder, Projection};
use skep_proto::model::{ContainerSpec, FileKind};

use super::{Volume, Volumes, of_claim};
use crate::decode::{boolean, entries, items, text, unknown_key};
use crate::kube::known::NEEDS_DETAILS;
use crate::kube::pod::container::expanded;
use crate::kube::pod::env::Environment;
use crate::kube::pod::files::{File, relative};
use crate::kube::pod::{Context, details};
use crate::kube::uses::Uses;
use crate::problem::{Problems, SourceLocation};
use crate::yaml::Node;

pub struct MountInputs<'a> {
    /// The group of the pod's volumes.
    pub gid: Option<u32>,
    /// The container's variables, if their values are known.
    pub known: Option<&'a Environment>,
}

impl Volumes {
    /// Reads `volumeMounts` of a container.
    pub fn mount(
        &mut self,
        node: &Node,
        context: &Context<'_>,
        MountInputs { gid, known }: MountInputs<'_>,
        container: &mut ContainerSpec,
        uses: &mut Uses,
        problems: &mut Problems,
    ) {
        for item in items(node, "volumeMounts", problems) {
            let Some(requested) = VolumeMount::read(item, known, context, problems) else { continue };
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
                Volume::Folder(files) => {
                    // Like the kubelet, gives the pod's group read access to files in its volumes.
                    let readable =
                        |file: &Projection| Projection { mode: file.mode | gid.map_or(0, |_| 0o440), ..file.clone() };
                    let VolumeMount { target, sub_path, .. } = requested;
                    let files = files.iter().map(readable).collect();
                    details::of(container).folders.push(Folder { target, sub_path, gid: gid.unwrap_or(0), files });
                }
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
    fn read(node: &Node, known: Option<&Environment>, context: &Context<'_>, problems: &mut Problems) -> Option<Self> {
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
                "subPathExpr" if context.has_details() => {
                    mount.sub_path = expanded(&relative(value, problems), known, context, value.location, problems);
                }
                "subPathExpr" => {
                    problems.add(field.location, format!("subPathExpr is not supported here: {NEEDS_DETAILS}"))
                }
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
                files.iter().map(|file| self.target.len() + file.path.len() + file.object.len() + file.key.len()).sum()
            }
            Volume::Files(files) => files.len(),
            Volume::Folder(files) => {
                let of_data = |file: &Projection| file.from.as_ref().map_or(0, |from| from.name.len());
                files
                    .iter()
                    .map(|file| size_of::<Projection>() + file.path.len() + file.value.len() + of_data(file))
                    .sum()
            }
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
