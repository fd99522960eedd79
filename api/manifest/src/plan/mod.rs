//! Plans the changes that make the cluster match a stack.
//!
//! [`plan`] is pure. It compares three states: the given files, the cluster, and the last apply. If a field differs
//! from the files although the files did not change it since the last apply, someone changed it in the cluster. Such
//! *drift* is reported and kept, unless the user forces the files' value.
//!
//! Several files can make up one stack, each applied separately. Objects of the last apply are removed when the files
//! that declared them are given again without them; objects of other files are kept (`owner.rs`).

mod canonical;
pub mod checkout;
mod describe;
mod diff;
pub mod directives;
#[cfg(test)]
mod files_tests;
mod follow;
mod images;
mod memory;
mod namespaces;
mod observed;
mod owner;
mod passwords;
mod ports;
mod sent_files;
#[cfg(test)]
pub(crate) mod tests;
mod text;
mod volumes;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_docker_json::requests::each_reference;

pub use canonical::{canonical, full_image, plain};
pub use describe::listed;
pub use diff::{Field, at, diff, shown, value_shown};
pub use images::each_image;
pub use memory::{attempted, remembered};
pub use observed::{FileSeen, NetworkSeen, Observed, PortSeen, ServiceSeen, VolumeSeen};
pub use text::{Change, Report};
pub use volumes::{is_protection, without_storage};
pub use wanted::{FileWanted, Wanted};

use owner::Ownership;
use skep_proto::labels::{DOCUMENT_LABEL, OBJECT_LABEL, STACK_LABEL};
use skep_proto::model::FileKind;
use skep_proto::model::kube::applied::AppliedPods;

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
        /// The request body.
        body: Value,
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
        is_new: bool,
        fields: Vec<Field>,
    },
    MakeService {
        name: String,
        spec: Value,
        /// Nodes on which its tasks can run.
        nodes: Vec<String>,
    },
    ChangeService {
        name: String,
        id: String,
        /// The version that the plan is based on.
        version: u64,
        spec: Value,
        /// The changed fields.
        fields: Vec<Field>,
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

/// A change that was made outside of the files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drift {
    pub service: String,
    /// `old` is the cluster's value, `new` that of the files.
    pub fields: Vec<Field>,
}

/// Why the plan cannot be executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Name of the service, secret or config.
    pub about: String,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    pub stack: String,
    /// In order of execution.
    pub steps: Vec<Step>,
    /// Changes outside of the files, which are kept.
    pub drift: Vec<Drift>,
    /// Information for the user.
    pub notes: Vec<String>,
    /// If there are any, nothing is executed.
    pub refusals: Vec<Refusal>,
    /// Services that may come from the given files or from others. They are kept unless the user decides otherwise.
    pub doubts: Vec<String>,
    /// Specs of services of earlier files that the given files change.
    pub followed: BTreeMap<String, Value>,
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
        let spec = with_names(&directives::with_default_restart(name, spec, wanted, observed), &plan.names);
        match observed.services.get(name) {
            Some(seen) => plan.change(name, &spec, seen, wanted, observed, how),
            None => plan.create(name, spec, observed),
        }
    }
    for (name, (before, now)) in &wanted.followers {
        let last = observed.last.as_ref().and_then(|last| last.services.get(name));
        if let (Some(last), Some(seen)) = (last, observed.services.get(name)) {
            let mut spec = with_names(&follow::changed(last, before, now, &wanted.files), &plan.names);
            canonical::order_networks(&mut spec, now);
            plan.change(name, &spec, seen, wanted, observed, how);
            plan.followed.insert(name.clone(), spec);
        }
    }
    plan.default_restarts(wanted);
    plan.start_stopped(wanted, observed);
    plan.removals(wanted, observed, how.prune);
    plan.unused_namespaces(wanted, observed);
    plan.ports(observed);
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
        for (name, body) in &wanted.networks {
            let Some(seen) = observed.networks.get(name) else {
                self.steps.push(Step::MakeNetwork { name: name.clone(), body: body.clone() });
                continue;
            };
            let subnets = |of: &Value| {
                Vec::from_iter(
                    of["IPAM"]["Config"].as_array().into_iter().flatten().map(|config| config["Subnet"].clone()),
                )
            };
            for subnet in
                subnets(body).iter().filter(|own| !subnets(&seen.shown).contains(own)).filter_map(Value::as_str)
            {
                self.notes.push(format!(
                    "network {name} lacks the subnet {subnet} of the files: networks cannot change; remove the network to have it created again"
                ));
            }
            for key in ["Attachable", "Internal", "EnableIPv6"] {
                let (is, should) = (seen.shown[key] == true, body[key] == true);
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

    fn create(&mut self, name: &str, spec: Value, observed: &Observed) {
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

    fn change(
        &mut self,
        name: &str,
        wanted: &Value,
        seen: &ServiceSeen,
        files: &Wanted,
        observed: &Observed,
        how: How,
    ) {
        let new = canonical(wanted);
        let of_last =
            |last: &Wanted| Some(directives::with_default_restart(name, last.services.get(name)?, last, observed));
        let last = observed.last.as_ref().and_then(of_last).as_ref().map(canonical);
        let has_platforms = |spec: &Value| diff::at(spec, &platforms()).is_some();
        // Otherwise they came with the image.
        let names_platforms = has_platforms(&new) || last.as_ref().is_some_and(has_platforms);
        let old = without_client_values(&canonical(&seen.spec), &new, names_platforms);
        let (mut changes, mut drift, mut minor) = (Vec::new(), Vec::new(), Vec::new());
        // Earlier releases did not add these fields, so the last apply does not have them.
        let is_known = observed.last.as_ref().is_some_and(|last| !last.origins.is_empty());
        let other_names = files.other_names.get(name).map(Vec::as_slice).unwrap_or_default();
        // The cluster's own rollback is no manual change: fields that the files have ever changed are tried again.
        let released: Vec<Value> = observed.rolled_back.get(name).into_iter().flatten().map(canonical).collect();
        for field in diff::diff(&old, &new) {
            let has_it = |spec: &Value| diff::at(spec, &field.path) == field.new.as_ref();
            let is_unsettled = observed.last.as_ref().is_some_and(|last| last.is_unsettled(name, &field.path));
            let was_wanted = !is_unsettled
                && !volumes::is_record(&field)
                && last.as_ref().is_some_and(has_it)
                && released.iter().all(has_it);
            let is_minor = !how.force && (was_wanted || !is_known) && !observed.lacks_folder.contains(name);
            let is_default = !how.force && follow::is_update_default(&field, &old, &new);
            if is_default || (is_minor && follow::is_minor(&field, other_names)) {
                minor.push(field);
            } else if was_wanted && !how.force {
                drift.push(field);
            } else {
                changes.push(field);
            }
        }
        let mode = |spec: &Value| spec["Mode"].as_object().and_then(|m| m.keys().next().cloned());
        if mode(&old) != mode(&new) {
            let message = format!(
                "the service {name} has another mode in the cluster, and the mode cannot change: `skep service rm {name}` first"
            );
            self.refusals.push(Refusal { about: name.to_owned(), message });
            return;
        }
        let mut spec = wanted.clone();
        if !drift.is_empty() {
            let mut kept = new.clone();
            drift.iter().for_each(|field| diff::set(&mut kept, &field.path, field.old.as_ref()));
            spec = plain(&kept);
            self.drift.push(Drift { service: name.to_owned(), fields: drift });
        }
        if changes.is_empty() {
            return;
        }
        if let Some(message) = of_kubectl(name, &seen.spec) {
            self.refusals.push(Refusal { about: name.to_owned(), message });
            return;
        }
        if changes.iter().all(volumes::is_record) {
            // Nothing else may change, or tasks would be replaced.
            spec = seen.spec.clone();
            spec["Storage"] = wanted.get("Storage").cloned().unwrap_or_else(|| Value::Object(Default::default()));
        } else {
            // Minor changes are applied together with others that replace the tasks.
            if changes.iter().any(directives::replaces_tasks) {
                changes.extend(minor);
            } else if !minor.is_empty() {
                let mut kept = canonical(&spec);
                minor.iter().for_each(|field| diff::set(&mut kept, &field.path, field.old.as_ref()));
                spec = plain(&kept);
            }
            preserve_values(&mut spec, &seen.spec, names_platforms);
        }
        canonical::order_networks(&mut spec, wanted);
        let (id, version) = (seen.id.clone(), seen.version);
        self.steps.push(Step::ChangeService { name: name.to_owned(), id, version, spec, fields: changes });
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
                self.notes.push(format!("service {name} has no active profile, and stays as it is"));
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
        let used: BTreeSet<&str> = stay
            .flat_map(|spec| spec["TaskTemplate"]["Networks"].as_array().into_iter().flatten())
            .filter_map(|network| network["Target"].as_str())
            .collect();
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
fn of_kubectl(name: &str, spec: &Value) -> Option<String> {
    spec["Labels"].get(DOCUMENT_LABEL)?;
    let object = spec["Labels"][OBJECT_LABEL].as_str().and_then(|text| text.split_once(' '));
    let object = object.and_then(|(kind, path)| Some(format!("{} {}", kind.to_lowercase(), path.split_once('/')?.1)));
    let (object, stack) = (object.unwrap_or_else(|| "KIND NAME".to_owned()), spec["Labels"][STACK_LABEL].as_str()?);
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
pub(crate) fn with_names(spec: &Value, names: &BTreeMap<(FileKind, String), String>) -> Value {
    let mut spec = spec.clone();
    each_reference(&mut spec, |kind, reference, key, _| {
        let name = reference[key].as_str().map(str::to_owned).unwrap_or_default();
        if let Some(in_cluster) = names.get(&(kind, name)) {
            reference[key] = Value::from(in_cluster.clone());
        }
    });
    spec
}

/// The cluster's spec without values that other clients add when the files leave them open: a digest and platforms.
fn without_client_values(old: &Value, new: &Value, names_platforms: bool) -> Value {
    let mut old = old.clone();
    images::without_added_digests(&mut old, new);
    if !names_platforms {
        diff::set(&mut old, &platforms(), None);
    }
    old
}

fn platforms() -> [String; 3] {
    ["TaskTemplate", "Placement", "Platforms"].map(str::to_owned)
}

/// Keeps values that an update must not lose, since tasks would be replaced without a reason: the counter of forced
/// updates, and the digest and platforms that the same image got when the service was created.
fn preserve_values(spec: &mut Value, seen: &Value, names_platforms: bool) {
    ports::mark_removals(spec, seen);
    let force = &seen["TaskTemplate"]["ForceUpdate"];
    if !force.is_null() {
        spec["TaskTemplate"]["ForceUpdate"] = force.clone();
    }
    if spec["TaskTemplate"]["Pod"].is_null() && seen["TaskTemplate"]["Pod"]["Name"] == "" {
        spec["TaskTemplate"]["Pod"] = canonical::empty_pod();
    }
    let image = |spec: &Value| spec.pointer("/TaskTemplate/ContainerSpec/Image").cloned();
    images::keep_digests(spec, seen);
    if !names_platforms && image(spec) == image(seen) {
        diff::set(spec, &platforms(), diff::at(seen, &platforms()));
    }
}
