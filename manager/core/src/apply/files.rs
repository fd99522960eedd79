//! The cluster's secrets and configs, which an apply treats alike.

use serde::{Deserialize, Serialize};
use skep_proto::labels::REVISION_LABEL;
use skep_proto::model::container::Driver;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Annotations, FileKind, Labels, SecretId};

use super::Base64;
use crate::view::View;

/// A secret or config without its name.
#[derive(Clone, Serialize, Deserialize)]
pub struct FileContent {
    pub labels: Labels,
    pub template_driver: Option<String>,
    pub data: Base64,
}

/// A secret or config of the cluster.
pub struct File {
    pub kind: FileKind,
    /// Ids of both kinds have the same form.
    pub id: SecretId,
    pub annotations: Annotations,
    pub template: Option<String>,
    data: SecretData,
}

pub fn files(state: &View) -> Vec<File> {
    let file = |kind, id, annotations: &Annotations, templating: &Option<Driver>, data| {
        let template = templating.as_ref().map(|driver| driver.name.clone()).filter(|name| !name.is_empty());
        let data = SecretData(data);
        File { kind, id: SecretId(id), annotations: annotations.clone(), template, data }
    };
    let configs = state.configs();
    let secrets = state.secrets();
    let configs = configs
        .iter()
        .map(|c| file(FileKind::Config, c.id.0, &c.spec.annotations, &c.spec.templating, c.spec.data.clone()));
    let secrets = secrets
        .iter()
        .map(|s| file(FileKind::Secret, s.id.0, &s.spec.annotations, &s.spec.templating, Default::default()));
    configs.chain(secrets).collect()
}

impl File {
    pub fn is_part_of(&self, stack: &str) -> bool {
        self.annotations.is_of(stack) && !self.annotations.labels.contains_key(REVISION_LABEL)
    }

    /// `None` for a secret.
    pub fn content(&self) -> Option<&[u8]> {
        (self.kind == FileKind::Config).then_some(&self.data.0)
    }

    pub fn has(&self, content: &FileContent, state: &View) -> bool {
        let data = content.data.0.as_slice();
        self.template == content.template_driver
            && self.content().map_or_else(|| state.has_secret_content(self.id, data), |own| own == data)
    }
}
