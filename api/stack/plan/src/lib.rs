//! Plans the changes that make the cluster match a stack.
//!
//! [`plan`] is pure. It compares three states: the given files, the cluster, and the last apply. If a field differs
//! from the files although the files did not change it since the last apply, someone changed it in the cluster. Such
//! *drift* is reported and kept, unless the user forces the files' value.
//!
//! Several files can make up one stack, each applied separately. Objects of the last apply are removed when the files
//! that declared them are given again without them; objects of other files are kept (`owner.rs`).

pub mod checkout;
mod describe;
mod difference;
pub mod directives;
mod followers;
mod images;
mod life_cycle;
mod memory;
mod merge;
mod namespaces;
pub mod object;
mod observed;
mod owner;
pub mod sources;
mod text;
pub mod variables;
mod volumes;
mod wanted;
mod words;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use difference::Difference;
pub use memory::remembered;
pub use observed::{FileSeen, NetworkSeen, Observed, ServiceSeen, VolumeSeen};
pub use owner::{Ownership, covers, origin_key, ownership};
pub use text::{Change, Drift, Report};
pub use wanted::{FileWanted, Wanted};

use skep_proto::labels::{DOCUMENT_LABEL, OBJECT_LABEL, STACK_LABEL};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::{FileKind, NetworkSpec, ServiceSpec};

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct How {
    /// Undo changes that were made outside of the files.
    pub force: bool,
    /// Which objects to remove that are not in the files.
    pub prune: Prune,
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
pub enum Step {
    MakeNetwork {
        name: String,
        spec: NetworkSpec,
    },
    MakeFile {
        kind: FileKind,
        name: String,
        /// Index in [`Wanted::files`].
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

/// Something that an apply would destroy or leave behind, which needs the user's consent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// What the files call it, and `--accept-loss` too: a path, a volume or a variable.
    pub name: String,
    /// What would be lost, and how to keep it.
    pub text: String,
    /// The service that it concerns.
    pub about: String,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    pub stack: String,
    /// In order of execution.
    pub steps: Vec<Step>,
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

/// Compares the stack with the cluster.
pub fn plan(wanted: &Wanted, observed: &Observed, how: How) -> Plan {
    let mut plan = Plan { stack: wanted.name.clone(), ..Plan::default() };
    plan.networks(wanted, observed);
    plan.files(wanted, observed);
    plan.namespaces(wanted, observed);
    for (name, spec) in &wanted.services {
        let spec = with_names(&life_cycle::with_life_cycle(name, spec, wanted, observed), &plan.names);
        match observed.services.get(name) {
            Some(seen) => plan.change(&spec, seen, wanted, observed, how),
            None => plan.create(name, spec, observed),
        }
    }
    for (name, (before, now)) in &wanted.followers {
        let last = observed.last.as_ref().and_then(|last| last.services.get(name));
        if let (Some(last), Some(seen)) = (last, observed.services.get(name)) {
            let spec = with_names(&followers::changed(last, before, now, &wanted.files), &plan.names);
            plan.change(&spec, seen, wanted, observed, how);
            plan.followed.insert(name.clone(), spec);
        }
    }
    plan.change_life_cycles(wanted, observed);
    plan.note_missing_restarts(wanted, observed);
    let first_removal = plan.steps.len();
    plan.removals(wanted, observed, how.prune);
    // Nobody watches a commit, and a service may have been stopped for a restore.
    if !(plan.is_empty() && wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_pushed)) {
        let removals = plan.steps.split_off(first_removal);
        plan.start_stopped(wanted, observed);
        plan.steps.extend(removals);
    }
    plan.unused_namespaces(wanted, observed);
    let specs = plan.steps.iter().filter_map(|step| match step {
        Step::MakeService { name, spec, .. } | Step::ChangeService { name, spec, .. } => Some((name, spec)),
        _ => None,
    });
    plan.notes.extend(specs.filter_map(|(name, spec)| describe::one_writer(name, spec)));
    plan.notes.extend(plan.steps.iter().flat_map(|step| volumes::notes(step, observed)));
    plan
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    fn networks(&mut self, wanted: &Wanted, observed: &Observed) {
        for (name, spec) in &wanted.networks {
            let Some(seen) = observed.networks.get(name) else {
                self.steps.push(Step::MakeNetwork { name: name.clone(), spec: spec.clone() });
                continue;
            };
            // Earlier releases only noted it, so a difference that was applied before stays a note.
            let last = observed.last.as_ref().and_then(|last| last.networks.get(name));
            let is_new = last.is_some_and(|last| last.internal != spec.internal);
            if wanted.checkout.is_some() && is_new && seen.spec.internal != spec.internal {
                let message = format!(
                    "`internal` of the network {name} cannot change: give it another `name`, and its services move to a new one"
                );
                self.refusals.push(Refusal { about: name.clone(), message });
                continue;
            }
            let has = |subnet: &_| seen.spec.ipam.iter().any(|config| config.subnet == Some(*subnet));
            for subnet in spec.ipam.iter().filter_map(|config| config.subnet).filter(|subnet| !has(subnet)) {
                self.notes.push(format!(
                    "network {name} lacks the subnet {subnet} of the files: networks cannot change; remove the network to have it created again"
                ));
            }
            for (key, is, should) in [
                ("Attachable", seen.spec.attachable, spec.attachable),
                ("Internal", seen.spec.internal, spec.internal),
                ("EnableIPv6", seen.spec.ipv6, spec.ipv6),
            ] {
                if is != should {
                    self.notes.push(format!(
                        "network {name}: {key} is {is}, the files say {should}: networks cannot change; remove the network to have it created again"
                    ));
                }
            }
        }
    }

    /// Chooses the secret or config for each file: an existing one with the same content, or a new one.
    fn files(&mut self, wanted: &Wanted, observed: &Observed) {
        for (index, file) in wanted.files.iter().enumerate() {
            let key = (file.kind, file.name.clone());
            if !file.has_content {
                self.names.insert(key, file.name.clone());
                continue;
            }
            let of_file = |seen: &&FileSeen| seen.kind == file.kind && version_of(&seen.name, &file.name).is_some();
            let versions: Vec<&FileSeen> = observed.files.iter().filter(of_file).collect();
            let number = |seen: &&FileSeen| version_of(&seen.name, &file.name).unwrap_or(0);
            let same = versions.iter().filter(|v| v.same_as.as_deref() == Some(&file.name)).max_by_key(|v| number(v));
            if let Some(same) = same {
                self.names.insert(key, same.name.clone());
                continue;
            }
            // A revision may name a version that was removed. Under that name, a rollback would get other content.
            let held = observed.held.iter().filter(|(kind, _)| *kind == file.kind && !file.is_named);
            let held = held.filter_map(|(_, name)| version_of(name, &file.name));
            let last = versions.iter().map(number).chain(held).max();
            let name = match last {
                Some(_) if file.is_named => {
                    let word = file.kind.word();
                    let message = format!(
                        "the {word} {} has different content in the cluster, where content cannot change: give it another name, or remove name:",
                        file.name
                    );
                    self.refusals.push(Refusal { about: file.name.clone(), message });
                    file.name.clone()
                }
                None => file.name.clone(),
                Some(last) => format!("{}-{}", file.name, last + 1),
            };
            self.steps.push(Step::MakeFile { kind: file.kind, name: name.clone(), file: index });
            self.names.insert(key, name);
        }
    }

    fn create(&mut self, name: &str, spec: ServiceSpec, observed: &Observed) {
        if let Some(stack) = observed.foreign.get(name) {
            let of = if stack.is_empty() { "no stack".to_owned() } else { format!("the stack {stack}") };
            let message = format!(
                "the service {name} exists and belongs to {of}: remove or rename it, or choose another name for the stack"
            );
            self.refusals.push(Refusal { about: name.to_owned(), message });
            return;
        }
        let nodes = describe::nodes(&spec, &observed.nodes);
        self.steps.push(Step::MakeService { name: name.to_owned(), spec, nodes });
    }

    fn removals(&mut self, wanted: &Wanted, observed: &Observed, prune: Prune) {
        let ownership = |kind: &str, name: &String| match prune {
            Prune::Nothing => Ownership::Foreign,
            Prune::Labelled => Ownership::Owned,
            Prune::Owned | Prune::Doubtful => owner::ownership(kind, name, wanted, observed.last.as_ref()),
        };
        let is_removable = |ownership| {
            ownership == Ownership::Owned || (ownership == Ownership::Uncertain && prune == Prune::Doubtful)
        };
        let (mut left, mut steps) = (Vec::new(), Vec::new());
        for (name, seen) in observed.services.iter().filter(|(name, _)| !wanted.services.contains_key(*name)) {
            if of_kubectl(name, &seen.spec).is_some() {
                continue;
            }
            if wanted.directives.inactive.contains(name) {
                self.notes.push(format!("service {name} is not selected or has no active profile, and stays as it is"));
                continue;
            }
            let ownership = ownership("service", name);
            if is_removable(ownership) {
                steps.push(Step::RemoveService { name: name.clone(), id: seen.id.clone() });
                continue;
            }
            if ownership == Ownership::Uncertain {
                self.doubts.push(name.clone());
            }
            if !self.followed.contains_key(name) {
                left.push(name.as_str());
            }
        }
        self.notes.extend(describe::left_alone(&left));
        let stays = |name: &String| left.contains(&name.as_str()) || wanted.directives.inactive.contains(name);
        let stay = observed
            .services
            .iter()
            .filter(|(name, seen)| stays(name) || of_kubectl(name, &seen.spec).is_some())
            .map(|(_, seen)| &seen.spec);
        let used: BTreeSet<&str> =
            stay.flat_map(|spec| &spec.task.networks).map(|network| network.target.as_str()).collect();
        self.steps.extend(steps);
        for (name, seen) in observed.networks.iter().filter(|(name, _)| !wanted.networks.contains_key(*name)) {
            if is_removable(ownership("network", name)) && !used.contains(name.as_str()) {
                self.steps.push(Step::RemoveNetwork { name: name.clone(), id: seen.id.clone() });
            }
        }
        if prune == Prune::Nothing {
            return;
        }
        let used = self.used_files(observed);
        for seen in &observed.files {
            let key = (seen.kind, seen.name.clone());
            let is_current = self.names.values().any(|name| *name == seen.name);
            let is_owned = seen.is_ours || prune == Prune::Labelled;
            if is_owned && !is_current && !used.contains(&key) && !observed.held.contains(&key) {
                self.steps.push(Step::RemoveFile { kind: seen.kind, name: seen.name.clone(), id: seen.id.clone() });
            }
        }
    }

    /// Secrets and configs that services of the stack use after the plan.
    fn used_files(&self, observed: &Observed) -> BTreeSet<(FileKind, String)> {
        let removed: BTreeSet<&str> = self
            .steps
            .iter()
            .filter_map(|step| match step {
                Step::RemoveService { name, .. } | Step::ChangeService { name, .. } => Some(name.as_str()),
                _ => None,
            })
            .collect();
        let kept = observed.services.iter().filter(|(name, _)| !removed.contains(name.as_str())).map(|(_, s)| &s.spec);
        let changed = self.steps.iter().filter_map(|step| match step {
            Step::ChangeService { spec, .. } | Step::MakeService { spec, .. } => Some(spec),
            _ => None,
        });
        kept.chain(changed).flat_map(wanted::references).collect()
    }
}

/// Why a service that is made from a stored object of Kubernetes cannot be changed: that object would overwrite it.
fn of_kubectl(name: &str, spec: &ServiceSpec) -> Option<String> {
    let labels = &spec.annotations.labels;
    labels.get(DOCUMENT_LABEL)?;
    let object = labels.get(OBJECT_LABEL).and_then(|text| text.split_once(' '));
    let object = object.and_then(|(kind, path)| Some(format!("{} {}", kind.to_lowercase(), path.split_once('/')?.1)));
    let (object, stack) = (object.unwrap_or_else(|| "KIND NAME".to_owned()), labels.get(STACK_LABEL)?);
    Some(format!(
        "the service {name} belongs to kubectl: change it there, or release it with `kubectl -n {stack} delete --cascade=orphan {object}`"
    ))
}

/// The version in the name of a secret or config: 1 for `NAME`, 2 for `NAME-2`.
pub fn version_of(name: &str, file: &str) -> Option<u64> {
    match name.strip_prefix(file)? {
        "" => Some(1),
        rest => rest.strip_prefix('-')?.parse().ok().filter(|n| *n > 1),
    }
}

/// Replaces the names of secrets and configs by those in the cluster.
pub fn with_names(spec: &ServiceSpec, names: &BTreeMap<(FileKind, String), String>) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.rename_files(|kind, name| names.get(&(kind, name.to_owned())).cloned());
    spec
}
