use std::collections::BTreeMap;
use std::sync::Arc;

use skep_control::ObjectFilter;
use skep_core::admission::secrets as admitted;
use skep_core::view::without_data;
use skep_proto::ControlError;
use skep_proto::model::secret::SecretData;
use skep_proto::model::{Secret, SecretId, SecretSpec, Version};

use super::{Control, lookup};
use crate::store::{Change, State};

/// Like Docker, allows labels to change, and nothing else.
pub(super) fn only_labels(kind: &'static str, unchanged: bool) -> Result<(), ControlError> {
    if unchanged {
        Ok(())
    } else {
        Err(ControlError::InvalidArgument(format!(
            "only updates to Labels are allowed: make another {kind} and use that"
        )))
    }
}

impl Control {
    pub(super) async fn secrets(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Secret>>, ControlError> {
        let state = self.read().await?;
        let matching = state.secrets().values().filter(|s| lookup::matches(filter, &s.id, &s.spec.annotations));
        let sorted: BTreeMap<SecretId, Arc<Secret>> = matching.map(|s| (s.id, Arc::new(without_data(s)))).collect();
        Ok(sorted.into_values().collect())
    }

    pub(super) async fn secret(&self, reference: &str) -> Result<Arc<Secret>, ControlError> {
        let state = self.read().await?;
        let secret = lookup::find(state.secrets(), "secret", reference, |_| true)?;
        Ok(Arc::new(without_data(&secret)))
    }

    pub(super) async fn create_secret(&self, spec: SecretSpec) -> Result<SecretId, ControlError> {
        let id = SecretId::random(&mut rand::rng());
        self.change(admitted::create_secret(id, spec)?).await?;
        Ok(id)
    }

    pub(super) async fn update_secret(
        &self,
        reference: &str,
        at: Version,
        spec: SecretSpec,
    ) -> Result<(), ControlError> {
        self.change_local_first(|state| {
            let mut secret = (*lookup::find(state.secrets(), "secret", reference, |_| true)?).clone();
            // Clients never see the data of a secret. They send it again, or none.
            let same_data = spec.data == SecretData::default() || spec.data == secret.spec.data;
            only_labels("secret", same_data && spec.annotations.name == secret.spec.annotations.name)?;
            secret.meta.version = at;
            secret.spec.annotations.labels.clone_from(&spec.annotations.labels);
            Ok(Change::update(&secret))
        })
        .await
    }

    pub(super) async fn remove_secret(&self, reference: &str) -> Result<(), ControlError> {
        let find = |state: &State| lookup::find(state.secrets(), "secret", reference, |_| true);
        self.change_latest(|state| Ok(Some(Change::delete(&*find(state)?)))).await
    }
}
