//! The changes that make the cluster match a stack, and what stands in their way. The managers' core plans them.

mod difference;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::difference::Difference;
use crate::command_line::quote;
use crate::model::kube::applied::AppliedPods;
use crate::model::{FileKind, NetworkSpec, ServiceSpec};

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct How {
    /// Undo changes that were made outside of the files.
    pub force: bool,
    /// Which objects to remove that are not in the files.
    pub prune: Prune,
}

impl How {
    /// By `--force`, `--prune` and `--no-prune`.
    pub fn of_flags(force: bool, prune: bool, no_prune: bool) -> Self {
        let prune = match (prune, no_prune) {
            (true, _) => Prune::Labelled,
            (_, true) => Prune::Nothing,
            _ => Prune::Owned,
        };
        Self { force, prune }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Prune {
    #[default]
    Nothing,
    /// Objects that the given files declared before.
    Owned,
    /// Like `Owned`, and objects that may come from the given files.
    Doubtful,
    /// All objects with the stack's label.
    Labelled,
}

/// A change, complete enough to be executed without further decisions. References to secrets and configs that are
/// created in the same plan have names in place of ids.
#[derive(Debug, Clone, PartialEq)]
pub enum PlanStep {
    MakeNetwork {
        name: String,
        spec: NetworkSpec,
    },
    MakeFile {
        kind: FileKind,
        name: String,
        /// Index in [`Wanted::files`](super::wanted::Wanted::files).
        file: usize,
    },
    /// Sets what the stack adds to a namespace, or with `None` removes it.
    SetNamespace {
        name: String,
        pods: Option<Box<AppliedPods>>,
        /// `None` if the stack has added nothing to it so far.
        present: Option<Box<AppliedPods>>,
    },
    MakeService {
        name: String,
        spec: ServiceSpec,
        /// Nodes on which its tasks can run.
        nodes: Vec<String>,
    },
    ChangeService {
        name: String,
        id: String,
        /// The version that the plan is based on.
        version: u64,
        spec: ServiceSpec,
        difference: Box<Difference>,
        replaces_tasks: bool,
    },
    RemoveService {
        name: String,
        id: String,
    },
    RemoveNetwork {
        name: String,
        id: String,
    },
    /// Remove an unused secret or config.
    RemoveFile {
        kind: FileKind,
        name: String,
        id: String,
    },
}

/// Why the plan cannot be executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Name of the service, secret or config.
    pub about: String,
    pub message: String,
}

/// What nodes must allow before the plan can be executed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LackingAllowances {
    /// The words of `skep node policy`, by host name.
    pub nodes: BTreeMap<String, BTreeSet<String>>,
    /// How many of the plan's refusals are about them.
    pub refusals: usize,
}

/// A harmful effect of a change, which needs the user's consent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    #[serde(default)]
    pub kind: LossKind,
    /// What the files call it, and `--accept-loss` too: a path, a volume, a variable, a host or a port.
    pub name: String,
    /// What would be lost, and how to keep it.
    pub text: String,
    /// The service that it concerns.
    pub about: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LossKind {
    /// Storage starts empty, is deleted, returns to an older copy, or gets a second writer.
    #[default]
    Data,
    /// A variable, a secret or the settings of a file are lost or replaced.
    Value,
    /// A guard disappears, or a port opens.
    Exposure,
    /// A host, a port or the name of a service no longer answers.
    Service,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    pub stack: String,
    /// In order of execution.
    pub steps: Vec<PlanStep>,
    /// Changes outside of the files, which are kept. Each has the files' values as its new spec.
    pub drift: Vec<Difference>,
    /// Information for the user.
    pub notes: Vec<String>,
    pub losses: Vec<Loss>,
    /// If there are any, nothing is executed.
    pub refusals: Vec<Refusal>,
    pub allowances: LackingAllowances,
    /// Services that may come from the given files or from others. They are kept unless the user decides otherwise.
    pub doubts: Vec<String>,
    /// Specs of services of earlier files that the given files change.
    pub followed: BTreeMap<String, ServiceSpec>,
    /// Names of secrets and configs in the cluster, by kind and name in the stack.
    pub names: BTreeMap<(FileKind, String), String>,
}

impl PlanStep {
    /// The service that it creates or changes, with its new spec.
    pub fn written(&self) -> Option<(&String, &ServiceSpec)> {
        match self {
            Self::MakeService { name, spec, .. } | Self::ChangeService { name, spec, .. } => Some((name, spec)),
            _ => None,
        }
    }
}

impl Loss {
    pub fn new(kind: LossKind, name: &str, about: &str, text: String) -> Self {
        Self { kind, name: name.to_owned(), text, about: about.to_owned() }
    }

    /// What an apply answers until the user has accepted the loss by its name. Clients that know nothing of losses show
    /// it like any other refusal.
    pub fn refusal(&self) -> Refusal {
        // Clients of other releases compare this sentence with their own, to find the refusals that they can ask about.
        let message = format!("{}; `--accept-loss {}` accepts that", self.text, quote(&self.name));
        Refusal { about: self.about.clone(), message }
    }

    pub fn unaccepted(losses: &[Self], accepted: &BTreeSet<String>) -> Vec<Refusal> {
        losses.iter().filter(|loss| !accepted.contains(&loss.name)).map(Self::refusal).collect()
    }
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The services that it creates or changes, with their new specs.
    pub fn written(&self) -> impl Iterator<Item = (&String, &ServiceSpec)> {
        self.steps.iter().filter_map(PlanStep::written)
    }
}
