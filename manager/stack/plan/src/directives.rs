//! What a Compose file says about the apply itself, beside the specs of its services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_proto::digest::Digest;
use skep_proto::model::ServiceSpec;
use skep_proto::model::task::RestartCondition;

use super::variables::VariableUse;
use super::{Field, Fields, Observed, Plan, Step, Wanted};

/// Services have their names in the cluster. An earlier manager ignores all of this.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Directives {
    /// Services of profiles that are not active. They stay as they are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub inactive: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pulls: BTreeMap<String, Pull>,
    /// Services whose file has no restart policy. They are restarted after failures only.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub default_restart: BTreeSet<String>,
    /// `None` where it is not known, as in the revisions of 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variables: Option<VariableUse>,
    /// The builds of a deployment from git, by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<String, Built>,
}

/// An image, and what it was built from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Built {
    pub inputs: Digest,
    /// `inputs` covers the whole context, because a base image has `ONBUILD` instructions.
    pub has_triggers: bool,
    /// Of the image's manifest.
    pub digest: String,
}

/// When the registry is asked what a service's tag stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pull {
    /// Once the service has run its image for so many seconds.
    After(u64),
    /// By `--pull`, which fails without an answer.
    Now,
}

impl Directives {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The part that a revision needs.
    pub(super) fn remembered(&self) -> Self {
        Self {
            default_restart: self.default_restart.clone(),
            variables: self.variables.as_ref().map(VariableUse::remembered),
            builds: self.builds.clone(),
            ..Self::default()
        }
    }

    /// Whether a revision with these needs no successor for the `next` ones. Variables that only one of them knows
    /// are no reason.
    pub fn has_inputs_of(&self, next: &Self) -> bool {
        self.builds == next.builds && self.variables.iter().zip(&next.variables).all(|(own, next)| own == next)
    }
}

/// The spec with the default policy, if `of` gives it that. A running service that is restarted after every exit, as
/// earlier releases had it, keeps that until its tasks are replaced for another reason.
pub(super) fn with_default_restart(name: &str, spec: &ServiceSpec, of: &Wanted, observed: &Observed) -> ServiceSpec {
    let restarts_always = |seen: &super::ServiceSeen| {
        seen.spec.task.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any)
    };
    let mut spec = spec.clone();
    if of.directives.default_restart.contains(name) && !observed.services.get(name).is_some_and(restarts_always) {
        spec.task.restart.get_or_insert_default().condition = RestartCondition::OnFailure;
    }
    spec
}

impl Plan {
    /// Gives the default policy to services whose tasks are replaced anyway.
    pub(super) fn default_restarts(&mut self, wanted: &Wanted) {
        for step in &mut self.steps {
            let Step::ChangeService { name, spec, fields, .. } = step else { continue };
            let has_none = spec.task.restart.is_none();
            if has_none && wanted.directives.default_restart.contains(name) && fields.iter().any(Field::replaces_tasks)
            {
                let before = Fields::of(spec);
                spec.task.restart.get_or_insert_default().condition = RestartCondition::OnFailure;
                fields.extend(before.diff(&Fields::of(spec)));
            }
        }
    }

    /// Starts services again that have failed and whose policy allows no restart, as `docker compose up` does.
    pub(super) fn start_stopped(&mut self, wanted: &Wanted, observed: &Observed) {
        let is_of_compose = |name: &&String| wanted.checkout.as_ref().is_some_and(|of| of.services.contains_key(*name));
        for name in observed.stopped.iter().filter(is_of_compose) {
            let Some(seen) = observed.services.get(name) else { continue };
            let is_it = |step: &Step| matches!(step, Step::ChangeService { name: changed, .. } if changed == name);
            let at = self.steps.iter().position(is_it).unwrap_or_else(|| {
                let (name, id, version, spec) = (name.clone(), seen.id.clone(), seen.version, seen.spec.clone());
                self.steps.push(Step::ChangeService { name, id, version, spec, fields: Vec::new() });
                self.steps.len() - 1
            });
            if let Step::ChangeService { spec, fields, .. } = &mut self.steps[at] {
                spec.task.force_update = seen.spec.task.force_update.wrapping_add(1);
                fields.push(Field::forced_update(seen.spec.task.force_update, spec.task.force_update));
            }
            self.notes
                .push(format!("service {name} has failed and is not restarted by its policy: it is started again"));
        }
    }
}
