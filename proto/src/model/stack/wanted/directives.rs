//! What a Compose file says about the apply itself, beside the specs of its services.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checkout::Digests;
use super::variables::VariableUse;
use crate::digest::Digest;
use crate::model::stack::policy::Policy;

/// Services have their names in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Directives {
    /// Services of profiles that are not active. They stay as they are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub inactive: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pulls: BTreeMap<String, Pull>,
    /// Services whose file has no restart policy. With Swarm's life cycle they are restarted after failures.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub default_restart: BTreeSet<String>,
    /// A service without an entry gets Swarm's when its tasks are replaced next.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub life_cycles: BTreeMap<String, LifeCycle>,
    /// `x-life-cycle: compose`: services that have kept Swarm's life cycle get the one in `life_cycles` now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub converts_life_cycle: bool,
    /// `None` where it is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variables: Option<VariableUse>,
    /// The builds of a deployment from git, by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<String, Built>,
    /// The services whose images the client has built.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub built: BTreeSet<String>,
    /// For the relative paths that are a node's own: the content that the last client had there.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_paths: BTreeMap<String, Digests>,
    /// `x-protect`. Without it the stack keeps its policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<Policy>,
}

/// What follows the end of a service's container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LifeCycle {
    /// The managers replace its task, by `deploy.restart_policy`.
    Swarm,
    /// Its node restarts it, by `restart`.
    Compose,
    /// The same without `restart`, which means `no` unless the service has a route or a published port.
    ComposeDefault,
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
    #[must_use]
    pub fn remembered(&self) -> Self {
        Self {
            default_restart: self.default_restart.clone(),
            life_cycles: self.life_cycles.clone(),
            variables: self.variables.as_ref().map(VariableUse::remembered),
            builds: self.builds.clone(),
            built: self.built.clone(),
            node_paths: self.node_paths.clone(),
            ..Self::default()
        }
    }

    /// Whether a revision with these needs no successor for the `next` ones. Variables that only one of them knows
    /// are no reason.
    pub fn has_inputs_of(&self, next: &Self) -> bool {
        self.builds == next.builds && self.variables.iter().zip(&next.variables).all(|(own, next)| own == next)
    }
}
