//! Configs: the stored ones, and those as which the specs of releases are [shown](ShownConfig).

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_control::ObjectFilter;
use skep_core::admission::secrets as admitted;
use skep_core::release::as_configs::ShownConfig;
use skep_core::stacks::Step;
use skep_proto::ControlError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::{Config, ConfigId, ConfigSpec, Version};

use super::secrets::only_labels;
use super::{Control, View, lookup};
use crate::store::{Change, State};

impl Control {
    pub(super) async fn configs(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Config>>, ControlError> {
        let stack = filter.labels.iter().find_map(|label| label.strip_prefix(STACK_LABEL)?.strip_prefix('='));
        let state = self.read().await?;
        let stack = stack.map(str::to_owned);
        let shown = self.search(&state, move |view| ShownConfig::all(view, stack.as_deref())).await?;
        let all = state.configs().values().cloned().chain(shown.into_iter().map(|one| one.config));
        let matching = all.filter(|c| lookup::matches(filter, &c.id, &c.spec.annotations));
        Ok(matching.map(|c| (c.id, c)).collect::<BTreeMap<_, _>>().into_values().collect())
    }

    pub(super) async fn config(&self, reference: &str) -> Result<Arc<Config>, ControlError> {
        let state = self.read().await?;
        match stored(&state, reference) {
            Err(ControlError::NotFound { .. }) => Ok(self.shown(&state, reference).await?.config),
            found => found,
        }
    }

    pub(super) async fn create_config(&self, spec: ConfigSpec) -> Result<ConfigId, ControlError> {
        let id = ConfigId::random(&mut rand::rng());
        self.change(admitted::create_config(id, spec)?).await?;
        Ok(id)
    }

    pub(super) async fn update_config(
        &self,
        reference: &str,
        at: Version,
        spec: ConfigSpec,
    ) -> Result<(), ControlError> {
        let check = |config: &Config| {
            let same_data = spec.data.is_empty() || spec.data == config.spec.data;
            only_labels("config", same_data && spec.annotations.name == config.spec.annotations.name)
        };
        let updated = self.change_local_first(|state| {
            let mut config = (*stored(state, reference)?).clone();
            check(&config)?;
            config.meta.version = at;
            config.spec.annotations.labels.clone_from(&spec.annotations.labels);
            Ok(Change::update(&config))
        });
        let relabel = |one: &ShownConfig| {
            check(&one.config)?;
            let is_current = one.config.meta.version == at;
            is_current.then(|| one.with_labels(&spec.annotations.labels)).ok_or(ControlError::OutOfSequence)
        };
        self.or_shown(updated.await, reference, relabel).await
    }

    pub(super) async fn remove_config(&self, reference: &str) -> Result<(), ControlError> {
        let removed = self.change_latest(|state| Ok(Some(Change::delete(&*stored(state, reference)?)))).await;
        self.or_shown(removed, reference, |one| Ok(one.removal())).await
    }

    /// If the `outcome` of a change says that no such config is stored, changes the release that is shown as one.
    async fn or_shown(
        &self,
        outcome: Result<(), ControlError>,
        reference: &str,
        step: impl Fn(&ShownConfig) -> Result<Step, ControlError> + Send + Sync,
    ) -> Result<(), ControlError> {
        let Err(ControlError::NotFound { .. }) = outcome else { return outcome };
        loop {
            let step = step(&self.shown(&self.read().await?, reference).await?)?;
            match self.transact(vec![step]).await {
                // The leader has just advanced the release.
                Err(ControlError::OutOfSequence) => {}
                outcome => return outcome,
            }
        }
    }

    async fn shown(&self, state: &Arc<State>, reference: &str) -> Result<ShownConfig, ControlError> {
        let own = reference.to_owned();
        let reference = reference.to_owned();
        let mut found = self.search(state, move |view| ShownConfig::find(view, &own)).await?;
        match found.len() {
            1 if !reference.is_empty() => Ok(found.remove(0)),
            matches @ 2.. if !reference.is_empty() => {
                Err(ControlError::Ambiguous { kind: "config", reference, matches })
            }
            _ => Err(ControlError::NotFound { kind: "config", reference }),
        }
    }

    /// On a thread of its own, since it may read the releases of all stacks.
    async fn search(
        &self,
        state: &Arc<State>,
        search: impl FnOnce(&View) -> Vec<ShownConfig> + Send + 'static,
    ) -> Result<Vec<ShownConfig>, ControlError> {
        let view = View::new(Arc::clone(state));
        let found = self.parts.workers.run(move || search(&view)).await;
        found.map_err(|error| ControlError::Internal {
            context: "cannot read the releases".into(),
            source: error.into(),
        })
    }
}

fn stored(state: &State, reference: &str) -> Result<Arc<Config>, ControlError> {
    lookup::find(state.configs(), "config", reference, |_| true)
}
