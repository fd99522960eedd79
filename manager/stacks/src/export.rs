//! Collects what `skep stack export` writes as a file.

use std::collections::BTreeMap;

use skep_core::apply::{File, files};
use skep_core::release::with_network_names;
use skep_core::view::View;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::spec::network::show_cluster;
use skep_manifest::export::{Export, Exported, ExportedFile};
use skep_manifest::stack::Content;
use skep_manifest::{compose, kube};
use skep_proto::labels::FILE_LABEL;
use skep_proto::model::FileKind;

use crate::{ExportFormat, StackError, revisions};

pub fn of(state: &View, stack: &str, format: ExportFormat) -> Result<Exported, StackError> {
    let services = state.services().into_iter().filter(|found| found.spec.annotations.is_of(stack));
    let mut specs: Vec<_> = services.map(|found| with_network_names(&found.spec, state)).collect();
    if specs.is_empty() {
        return Err(StackError::NotFound(format!("nothing found in stack: {stack}")));
    }
    if format == ExportFormat::Kube {
        specs.iter_mut().for_each(|spec| spec.storage = None);
    }
    let networks = state.networks().into_iter().filter(|found| found.spec.annotations.is_of(stack));
    let mut from = Export {
        stack,
        services: specs.iter().map(|spec| (spec.annotations.name.clone(), spec.to_json())).collect(),
        networks: networks
            .map(|found| (found.spec.annotations.name.clone(), serde_json::json!(show_cluster(&found, &[]))))
            .collect(),
        ..Export::default()
    };
    let exported = match format {
        ExportFormat::Compose => compose::export::export(&from).map(|text| Exported { text, warnings: Vec::new() }),
        ExportFormat::Kube => {
            from.files = exported_files(state, stack);
            from.objects = revisions::history(state, stack)?.revisions.pop().unwrap_or_default().wanted.objects;
            from.cluster = crate::pods::context(state, stack);
            kube::export::export(&from)
        }
    };
    exported.map_err(|problems| StackError::Invalid(format!("the stack {stack} cannot be exported\n{problems}")))
}

/// The secrets and configs of a stack; configs with their content.
fn exported_files(state: &View, stack: &str) -> BTreeMap<(FileKind, String), ExportedFile> {
    let export = |file: File| {
        let key = file.annotations.labels.get(FILE_LABEL).cloned();
        let exported = ExportedFile {
            key,
            content: file.content().map(|data| Content(data.to_vec())),
            is_template: file.template.is_some(),
        };
        ((file.kind, file.annotations.name), exported)
    };
    files(state).into_iter().filter(|file| file.is_part_of(stack)).map(export).collect()
}
