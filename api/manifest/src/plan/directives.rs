//! What a Compose file says about the apply itself, beside the specs of its services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Field, Observed, Plan, Step, Wanted};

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
        Self { default_restart: self.default_restart.clone(), ..Self::default() }
    }
}

const CONDITION: [&str; 3] = ["TaskTemplate", "RestartPolicy", "Condition"];

/// The spec with the default policy, if `of` gives it that. A running service that is restarted after every exit, as
/// earlier releases had it, keeps that until its tasks are replaced for another reason.
pub(super) fn with_default_restart(name: &str, spec: &Value, of: &Wanted, observed: &Observed) -> Value {
    let restarts_always = |seen: &super::ServiceSeen| {
        seen.spec["TaskTemplate"]["RestartPolicy"]["Condition"].as_str().is_none_or(|word| word == "any")
    };
    let mut spec = spec.clone();
    if of.directives.default_restart.contains(name) && !observed.services.get(name).is_some_and(restarts_always) {
        super::diff::set(&mut spec, &CONDITION.map(str::to_owned), Some(&json!("on-failure")));
    }
    spec
}

impl Plan {
    /// Gives the default policy to services whose tasks are replaced anyway.
    pub(super) fn default_restarts(&mut self, wanted: &Wanted) {
        for step in &mut self.steps {
            let Step::ChangeService { name, spec, fields, .. } = step else { continue };
            let has_none = spec["TaskTemplate"]["RestartPolicy"].is_null();
            if has_none && wanted.directives.default_restart.contains(name) && fields.iter().any(replaces_tasks) {
                let field =
                    Field { path: CONDITION.map(str::to_owned).into(), old: None, new: Some(json!("on-failure")) };
                super::diff::set(spec, &field.path, field.new.as_ref());
                fields.push(field);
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
                let count = seen.spec["TaskTemplate"]["ForceUpdate"].as_u64().unwrap_or(0);
                spec["TaskTemplate"]["ForceUpdate"] = json!(count.wrapping_add(1));
                let path = ["TaskTemplate", "ForceUpdate"].map(str::to_owned).into();
                fields.push(Field { path, old: Some(json!(count)), new: Some(json!(count.wrapping_add(1))) });
            }
            self.notes
                .push(format!("service {name} has failed and is not restarted by its policy: it is started again"));
        }
    }
}

/// Names on networks and the labels of volumes change without a restart.
pub(super) fn replaces_tasks(field: &Field) -> bool {
    match field.path.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["TaskTemplate", "Networks", _, "Aliases"] | [.., "VolumeOptions", "Labels", _] => false,
        path => path.first() == Some(&"TaskTemplate"),
    }
}
