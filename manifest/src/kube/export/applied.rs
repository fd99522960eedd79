//! Workloads that `skep apply` made from manifests are written as they were applied, with the objects beside them. Their
//! specs alone would lose the Services and policies.

use serde_json::{Value, json};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::stack::wanted::object::ObjectKey;
use skep_proto::model::stack::wanted::version_of;
use skep_proto::model::{FileKind, ServiceMode, ServiceSpec};

use super::Writer;
use crate::kube::known::Model;
use crate::kube::uses::name_of_file;
use crate::kube::workload::Kind;
use crate::stack::Object;

impl Writer<'_> {
    /// `None` for a service that has no such manifest.
    pub fn applied(&mut self, spec: &ServiceSpec) -> Option<Value> {
        let from = self.from;
        let name = &spec.annotations.name;
        PodDetails::of_task(&spec.task)?;
        from.cluster.services.get(name).filter(|present| present.model != Model::Docker)?;
        let object = from.objects.iter().find(|object| object.service.as_ref() == Some(name))?;
        let ObjectKey { kind, namespace, .. } = object.key();
        for config in spec.task.containers.iter().flat_map(|container| &container.configs) {
            let key = from.files.get(&(FileKind::Config, config.name.clone())).and_then(|file| file.key.as_deref());
            let base =
                key.and_then(|key| key.split_once('/')).map(|(of, key)| name_of_file(from.stack, &namespace, of, key));
            if let Some(base) = base.filter(|base| version_of(&config.name, base).is_some()) {
                self.data.in_cluster.insert((FileKind::Config, base), config.name.clone());
            }
        }
        let mut document = object.document.clone();
        if let (ServiceMode::Replicated { replicas }, false) = (spec.mode, kind == "Pod") {
            document["spec"]["replicas"] = json!(replicas);
        }
        self.has_applied = true;
        Some(document)
    }

    /// Adds the applied objects that are no workloads. They replace those of the same name.
    pub fn add_applied(&mut self, documents: &mut Vec<Value>) {
        let key = |document: &Value| Object { file: String::new(), service: None, document: document.clone() }.key();
        for object in
            self.from.objects.iter().filter(|object| self.has_applied && Kind::of(&object.key().kind).is_none())
        {
            let name = object.key().name;
            if crate::kube::earlier::is_login(object) {
                self.warnings.push(format!("Secret {name}: it is left out: the cluster shows no registry's password"));
                continue;
            }
            for (_, secret) in object.references() {
                let why = "the content of a secret is shown to nobody";
                self.warnings.push(format!("secret {secret}: it must exist where this is applied: {why}"));
            }
            documents.retain(|written| key(written) != object.key());
            documents.push(object.document.clone());
        }
    }
}
