//! The difference between the manifests of a namespace and its services.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_core::release::StoredRelease;
use skep_core::stacks::Step;
use skep_manifest::stack::STACK_LABEL;
pub use skep_proto::labels::NETWORK_LABEL;
use skep_proto::labels::{APPLIED_LABEL, SCHEDULE_LABEL, SUSPENDED_LABEL};
use skep_proto::model::document::{DOCUMENT_LABEL, Kind};
use skep_proto::model::kube::guest::LABEL as GUEST_LABEL;
use skep_proto::model::kube::order::{Order, PAUSED};
use skep_proto::model::service::UpdateState;
use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::{Document, DocumentId, Labels, NetworkId, Service, ServiceMode, ServiceSpec, route};

use super::applied::Applied;
use super::files::{self, Files};
use super::inputs::Inputs;
use super::manifest::Manifest;
use super::problems;
use crate::metadata::{FOREGROUND, Metadata, ORPHAN};
use crate::view::image::is_pinned_from;
use crate::view::{World, guest, revision};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The names of networks and files that workloads wait for, with their documents.
    pub waiting: Vec<(String, DocumentId)>,
}

/// Compares a namespace with its manifests. Dependencies are created first; their dependents follow in the next plan.
pub fn plan(inputs: &Inputs<'_>) -> Plan {
    let mut plan = Plan::default();
    if inputs.world.is_ending(inputs.namespace) {
        plan.end(inputs);
        return plan;
    }
    if inputs.interruption.is_stopped {
        plan.stop(inputs);
        return plan;
    }
    if let Some(unreadable) = &inputs.unreadable {
        // Without it, a plan could drop a policy or give a claim another volume. What runs stays as it is.
        for (document, manifest) in inputs.manifests.iter().filter(|(_, manifest)| manifest.kind.is_workload()) {
            plan.problem(inputs, document, manifest, Some(&unreadable.to_string()));
        }
        return plan;
    }
    plan.claims(inputs);
    plan.revisions(inputs);
    plan.deletions(inputs);
    let (mut read, _) = inputs.read(None);
    let has_policies = plan.network(inputs, std::mem::take(&mut read.namespace));
    plan.ingresses(inputs, &read.routes);
    let at_fault = plan.problems(inputs, &read);
    let all = read.parts.services.iter().zip(&read.origins);
    let (faulty, services): (Vec<_>, Vec<_>) = all.partition(|(_, origin)| at_fault.contains(origin));
    let sound: Vec<_> = services
        .into_iter()
        .map(|(service, origin)| (&inputs.manifests[*origin].0, &inputs.manifests[*origin].1, service.whole_spec()))
        .filter(|(_, manifest, _)| manifest.is_due())
        .collect();
    let state = &inputs.world.0;
    let held = faulty.iter().filter(|(service, _)| state.service_named(&service.spec.annotations.name).is_some());
    let used = held.clone().flat_map(|(service, _)| route::secrets(&service.spec.annotations.labels));
    let used: BTreeSet<&str> = used.chain(sound.iter().flat_map(|(_, _, spec)| file_names(spec))).collect();
    let files = read.parts.files.iter().filter(|file| used.contains(&*file.name));
    let files = Files::find(inputs, files, &mut plan.steps);
    held.for_each(|(service, origin)| plan.follow_routes(inputs, &inputs.manifests[**origin].0, &service.spec, &files));
    let exists = |name: &str| state.networks().iter().any(|network| network.spec.annotations.name == name);
    for network in read.parts.networks.iter().filter(|network| !exists(&network.annotations.name)) {
        let name = &network.annotations.name;
        if sound.iter().any(|(_, _, spec)| spec.task.networks.iter().any(|used| used.target == *name)) {
            let mut network = network.clone();
            network.annotations.labels.insert(NETWORK_LABEL.to_owned(), "true".to_owned());
            plan.steps.push(Step::CreateNetwork(network));
        }
    }
    let in_mesh = inputs.behind_frontends(&inputs.world.planned_namespace(inputs.namespace));
    for (document, manifest, mut spec) in sound {
        join_host(&mut spec, manifest);
        join_mesh(&mut spec, inputs.world, &in_mesh);
        let has_networks = spec.task.networks.iter().all(|used| is_local(&used.target) || exists(&used.target));
        let networks = spec.task.networks.iter().map(|used| used.target.as_str());
        let needs: Vec<String> = file_names(&spec).chain(networks).map(str::to_owned).collect();
        if !(files.resolve(&mut spec) && has_networks && has_policies) {
            // Until the next round.
            plan.waiting.extend(needs.into_iter().map(|name| (name, document.id)));
        } else if !plan.service(inputs, document, manifest, spec) {
            plan.problem(inputs, document, manifest, None);
        }
    }
    let holders =
        inputs.manifests.iter().enumerate().filter(|(at, (_, one))| one.is("Service") && !read.origins.contains(at));
    let unused = holders.filter_map(|(_, (document, _))| inputs.world.holder_of(document));
    plan.steps.extend(unused.map(|holder| Step::RemoveService(holder.id)));
    plan.removals(inputs);
    plan.hand_over(&inputs.handovers(), has_policies);
    plan
}

fn file_names(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let mounted = spec.task.containers.iter().flat_map(|container| {
        container.secrets.iter().map(|used| &used.name).chain(container.configs.iter().map(|used| &used.name))
    });
    mounted.map(String::as_str).chain(route::secrets(&spec.annotations.labels))
}

fn is_local(network: &str) -> bool {
    matches!(network, "host" | "bridge" | "none")
}

/// An ephemeral container has the network and the host name of its pod.
fn join_host(spec: &mut ServiceSpec, manifest: &Manifest) {
    let (Some(guest), Some(host)) = (manifest.guest(), guest::host_name(&manifest.name)) else { return };
    spec.annotations.labels.insert(GUEST_LABEL.to_owned(), guest.to_string());
    spec.task.networks = vec![NetworkAttachmentSpec { target: "none".into(), ..NetworkAttachmentSpec::default() }];
    spec.task.containers.iter_mut().for_each(|container| host.clone_into(&mut container.hostname));
}

/// A service stays in the mesh, so that no failover waits for its update. A job would run again.
fn join_mesh(spec: &mut ServiceSpec, world: &World, wanted: &BTreeSet<String>) {
    let name = &spec.annotations.name;
    if let Some(order) = &mut spec.order
        && !spec.mode.is_job()
    {
        order.is_in_mesh =
            wanted.contains(name) || world.0.service_named(name).is_some_and(|one| Order::of(&one.spec).is_in_mesh);
    }
}

impl Plan {
    /// Creates or updates a workload's service; returns false if it is up to date.
    fn service(
        &mut self,
        inputs: &Inputs<'_>,
        document: &Document,
        manifest: &Manifest,
        mut spec: ServiceSpec,
    ) -> bool {
        let generation = manifest.generation.unwrap_or(1);
        let wanted = Applied::new(generation, &spec);
        let present = inputs.world.0.service_named(&spec.annotations.name);
        spec.annotations.labels.insert(DOCUMENT_LABEL.to_owned(), document.id.to_string());
        wanted.write(&mut spec);
        let hash = manifest.template_hash();
        let has_revisions = hash.is_some();
        spec.annotations.labels.extend(hash.map(|hash| (revision::TEMPLATE_LABEL.to_owned(), hash)));
        let Some(present) = present else {
            inputs.pin_restored_images(&mut spec);
            self.steps.push(Step::CreateService(spec));
            return true;
        };
        let of = present.spec.annotations.labels.get(DOCUMENT_LABEL);
        let is_of_another = of.is_some_and(|of| *of != document.id.to_string());
        if of.is_none() && std::mem::discriminant(&present.spec.mode) != std::mem::discriminant(&spec.mode) {
            let name = &spec.annotations.name;
            let text = format!("docker's service {name} has another mode: remove it first (docker service rm {name})");
            self.problem(inputs, document, manifest, Some(&text));
            return true;
        }
        if is_of_another {
            // The next round recreates it, as for a workload that was deleted and created again.
            self.steps.push(Step::RemoveService(present.id));
            return true;
        }
        let applied = Applied::of(&present);
        if let Some(order) = &mut spec.order
            && manifest.controls.paused
        {
            order.partition = Some(PAUSED);
        }
        // A job would run again.
        if applied == wanted || manifest.is("Job") {
            self.steps.extend(follow_order(&present, &spec));
            return false;
        }
        if is_rolled_back(&present, &wanted) {
            // The secrets of its routes are resolved already.
            self.follow_routes(inputs, document, &spec, &Files::default());
            return false;
        }
        if applied.generation == generation {
            keep_changes(&mut spec, &present);
        } else if has_revisions && has_same_template(&spec, &present) {
            // `kubectl scale` must not replace pods just because a tag now points to another image.
            keep_digests(&mut spec, &present);
        }
        // A bare pod is not run again for its labels, or for the values that it was started with.
        if manifest.is("Pod") && applied.generation == generation {
            spec.task.containers.clone_from(&present.spec.task.containers);
        }
        if manifest.controls.paused {
            spec.task = present.spec.task.clone();
            let label = revision::TEMPLATE_LABEL;
            match present.spec.annotations.labels.get(label) {
                Some(hash) => spec.annotations.labels.insert(label.to_owned(), hash.clone()),
                None => spec.annotations.labels.remove(label),
            };
        }
        self.steps.push(Step::UpdateService(present.id, present.meta.version, spec));
        true
    }

    /// Stops or releases the pods of terminating workloads. The collector waits for that. As in Kubernetes, a workload that
    /// only waits for a client's finalizer keeps its pods, and is no longer updated.
    fn deletions(&mut self, inputs: &Inputs<'_>) {
        for (document, manifest) in &inputs.manifests {
            let metadata = &manifest.metadata;
            let Some(service) = metadata.is_terminating().then(|| inputs.world.service_of(document)).flatten() else {
                continue;
            };
            // A Job that started during its deletion would run again if it were released.
            if metadata.awaits(FOREGROUND) || manifest.is("Pod") || (manifest.is("Job") && metadata.awaits(ORPHAN)) {
                self.steps.push(Step::RemoveService(service.id));
            } else if metadata.awaits(ORPHAN) {
                self.steps.push(Step::UpdateService(service.id, service.meta.version, released(&service)));
            }
        }
    }

    /// Removes services without a document, and the objects created for them.
    fn removals(&mut self, inputs: &Inputs<'_>) {
        let ids = inputs.ids();
        for (service, origin) in &inputs.services {
            if origin.document.is_some_and(|id| !ids.contains(&id.0)) {
                self.steps.push(Step::RemoveService(service.id));
            }
        }
        for document in inputs.others.iter().filter(|document| Kind::of(document) == Some(Kind::Problem)) {
            let is_of =
                |(of, manifest): &(Arc<Document>, Manifest)| problems::path(manifest.kind.kind, of) == document.path;
            if !inputs.manifests.iter().any(is_of) {
                self.steps.push(Step::RemoveDocument(document.id, document.meta.version));
            }
        }
        // Objects created by the steps above stay unused until the next round.
        if self.steps.is_empty() {
            let is_planned = |labels: &Labels, mark: &str| {
                labels.contains_key(mark) && labels.get(STACK_LABEL).is_some_and(|stack| stack == inputs.namespace)
            };
            self.steps.extend(files::unused(inputs, |labels| is_planned(labels, files::CONTENT_LABEL)));
            self.steps.extend(unused_networks(inputs, |labels| is_planned(labels, NETWORK_LABEL)));
        }
    }

    /// Removes the services of a namespace, and finally its record. The collector deletes its objects.
    fn end(&mut self, inputs: &Inputs<'_>) {
        // Routes stay closed until their services are gone.
        let is_due = |document: &&Document| Kind::of(document) != Some(Kind::Routes) || inputs.services.is_empty();
        for document in inputs.others.iter().map(|document| &**document).filter(|one| one.is_own()).filter(is_due) {
            self.steps.push(Step::RemoveDocument(document.id, document.meta.version));
        }
        self.steps.extend(inputs.services.iter().map(|(service, _)| Step::RemoveService(service.id)));
        if self.steps.is_empty() {
            // As `docker stack rm`, including what other clients made.
            let is_of_stack = |labels: &Labels| {
                labels.get(STACK_LABEL).is_some_and(|stack| crate::view::meta::dns_label(stack) == inputs.namespace)
            };
            self.steps.extend(files::unused(inputs, is_of_stack));
            let releases = inputs.world.0.documents(&Kind::Release.prefix()).into_iter();
            let releases = releases.filter(|one| crate::view::meta::dns_label(one.namespace()) == inputs.namespace);
            let releases = releases.filter_map(|document| StoredRelease::read(&inputs.world.0, document).ok());
            self.steps.extend(releases.filter(|one| one.release.specs.is_some()).map(|one| one.without_specs()));
            self.steps.extend(unused_networks(inputs, is_of_stack));
        }
        if self.steps.is_empty()
            && let Some(record) = &inputs.record
            && Metadata::of(record).finalizers.is_empty()
            && inputs.world.contents(inputs.namespace).is_empty()
        {
            self.steps.push(Step::RemoveDocument(record.id, record.meta.version));
        }
    }
}

/// Updates the part of the order that [`Applied`] does not cover. A paused rollout gets no pace until its manifest
/// changes, because a pace would resume it and replace pods.
fn follow_order(present: &Service, wanted: &ServiceSpec) -> Option<Step> {
    let known = Order::of(&present.spec);
    let wanted_order = wanted.order?;
    let is_paused = present
        .update_status
        .as_ref()
        .is_some_and(|update| matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused));
    let mut order = Order { is_in_mesh: wanted_order.is_in_mesh, ..known };
    if !is_paused && present.spec.update == wanted.update {
        order.pace = wanted_order.pace;
    }
    let spec = || ServiceSpec { order: Some(order), ..present.spec.clone() };
    (order != known).then(|| Step::UpdateService(present.id, present.meta.version, spec()))
}

/// The spec of a service that remains as a plain Docker service, after `--cascade=orphan`.
fn released(service: &Service) -> ServiceSpec {
    let mut spec = service.spec.clone();
    let labels = &mut spec.annotations.labels;
    labels.retain(|key, _| key != DOCUMENT_LABEL && key != APPLIED_LABEL);
    // This label without that of a document marks an orphan. Workloads without revisions have no hash.
    labels.entry(revision::TEMPLATE_LABEL.to_owned()).or_default();
    if labels.contains_key(SCHEDULE_LABEL) {
        labels.insert(SUSPENDED_LABEL.to_owned(), "true".to_owned());
    }
    spec
}

/// Steps that remove the selected networks that no service uses.
fn unused_networks(inputs: &Inputs<'_>, selects: impl Fn(&Labels) -> bool) -> Vec<Step> {
    let state = &inputs.world.0;
    let services = state.services();
    let is_used = |id: NetworkId| {
        let specs = services.iter().flat_map(|s| [Some(&s.spec), s.previous.as_ref().map(|previous| &previous.spec)]);
        specs.flatten().any(|spec| spec.task.networks.iter().any(|network| network.target == id.to_string()))
    };
    let networks = state
        .networks()
        .into_iter()
        .filter(|network| selects(&network.spec.annotations.labels) && !is_used(network.id));
    networks.map(|network| Step::RemoveNetwork(network.id)).collect()
}

/// Whether `docker service rollback` reverted this spec. The rollback holds until the manifest changes.
fn is_rolled_back(present: &Service, wanted: &Applied) -> bool {
    let is_rollback = present.update_status.as_ref().is_some_and(|update| {
        matches!(
            update.state,
            UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted
        )
    });
    is_rollback && present.previous.as_ref().is_some_and(|previous| Applied::read(&previous.spec) == *wanted)
}

/// The workload is unchanged since the last plan, so any difference was made through Docker and is kept.
fn keep_changes(spec: &mut ServiceSpec, present: &Service) {
    if let (ServiceMode::Replicated { replicas }, ServiceMode::Replicated { replicas: now }) =
        (&mut spec.mode, present.spec.mode)
    {
        *replicas = now;
    }
    for container in &mut spec.task.containers {
        if let Some(now) = present.spec.task.containers.iter().find(|now| now.name == container.name) {
            container.image.clone_from(&now.image);
        }
    }
    keep_platforms(spec, present);
}

/// Keeps the platforms that were set when the image was pinned. Dropping them would replace the pods.
fn keep_platforms(spec: &mut ServiceSpec, present: &Service) {
    if spec.task.placement.platforms.is_empty() {
        spec.task.placement.platforms.clone_from(&present.spec.task.placement.platforms);
    }
}

fn has_same_template(spec: &ServiceSpec, present: &Service) -> bool {
    let hash = |spec: &ServiceSpec| spec.annotations.labels.get(revision::TEMPLATE_LABEL).cloned();
    hash(spec) == hash(&present.spec)
}

fn keep_digests(spec: &mut ServiceSpec, present: &Service) {
    for container in &mut spec.task.containers {
        let now = present.spec.task.containers.iter().find(|now| now.name == container.name);
        if let Some(now) = now.filter(|now| is_pinned_from(&now.image, &container.image)) {
            container.image.clone_from(&now.image);
        }
    }
    keep_platforms(spec, present);
}
