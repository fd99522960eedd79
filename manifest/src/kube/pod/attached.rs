//! Under `skep apply` the keys of a ConfigMap or Secret are configs or secrets of the stack. So they belong to its
//! revisions: a changed value is rolled out, and a rollback restores it.

use std::collections::BTreeSet;

use skep_proto::model::container::FileTarget;
use skep_proto::model::{ContainerSpec, FileKind};

use super::files::MODE;
use super::{Context, File, details};
use crate::kube::uses::Uses;
use crate::problem::Problems;

/// Gives a container the keys that it reads. An optional object that the files lack stays a reference to a stored one.
pub fn attach(container: &mut ContainerSpec, context: &Context<'_>, uses: &mut Uses, problems: &mut Problems) {
    let pod = details::of(container);
    let of_variables = pod.variables.iter_mut().map(|variable| (&mut variable.from, &variable.value));
    let of_files =
        pod.folders.iter_mut().flat_map(|folder| &mut folder.files).map(|file| (&mut file.from, &file.value));
    let mut files = Vec::new();
    let mut targets = BTreeSet::new();
    for (from, wanted) in of_variables.chain(of_files).filter_map(|(from, key)| Some((from.as_mut()?, key))) {
        let kind = if from.is_secret { FileKind::Secret } else { FileKind::Config };
        let Some(data) = context.objects.data(kind, &context.owner.namespace, &from.name) else { continue };
        from.is_attached = true;
        for key in data.values.keys().chain(data.names.keys()).filter(|key| wanted.is_empty() || *key == wanted) {
            if !targets.insert((kind, from.target(key))) {
                continue;
            }
            let value = data.values.get(key);
            files.push(File {
                path: from.target(key),
                mode: MODE,
                kind,
                object: from.name.clone(),
                key: key.clone(),
                field: String::new(),
                name: data.names.get(key).cloned(),
                content: value.map(|(content, _)| content.clone()),
                is_template: false,
                location: value.map_or(data.meta.location, |(_, location)| *location),
            });
        }
    }
    for file in files {
        // A ConfigMap and a Secret may have the same name.
        uses.paths.clear();
        let target = FileTarget { name: file.path.clone(), uid: "0".into(), gid: "0".into(), mode: file.mode };
        uses.file(&file, target, container, context, problems);
    }
}
