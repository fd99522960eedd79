//! The records of objects that cannot be put into effect. Events and findings show them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_core::stacks::{Draft, Step};
use skep_core::view::View;
use skep_manifest::ProblemKind;
use skep_manifest::kube::objects::{Finding, Read};
use skep_proto::model::Document;
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::document::{Kind, Stored};

use super::inputs::Inputs;
use super::manifest::Manifest;
use super::plan::Plan;
use crate::kinds::known;
use crate::view::World;

impl Plan {
    /// Records the problems that the reader has found. Returns the positions of the objects that have any.
    pub(super) fn problems(&mut self, inputs: &Inputs<'_>, read: &Read) -> BTreeSet<usize> {
        let problems = by_object(read.problems.iter());
        let awaited = awaited_by_object(read);
        let mut at_fault: BTreeSet<_> = problems.keys().copied().collect();
        for (position, (document, manifest)) in inputs.manifests.iter().enumerate() {
            let own = problems.get(&position);
            if manifest.is("HorizontalPodAutoscaler") {
                self.problem(inputs, document, manifest, own.map(|messages| messages.join("; ")).as_deref());
            }
            let held = match awaited.get(&position) {
                Some(messages) if is_held(inputs, document, manifest) => Some(messages),
                Some(_) | None => None,
            };
            let messages: Vec<_> = own.into_iter().chain(held).flatten().copied().collect();
            if manifest.kind.is_workload() && !messages.is_empty() {
                let generation = held.is_some().then(|| manifest.generation.unwrap_or(1));
                self.steps.extend(record(inputs.world, manifest.kind.kind, document, &messages.join("; "), generation));
                at_fault.insert(position);
            }
        }
        at_fault
    }

    /// Records why a workload has no service, or clears that record.
    pub(super) fn problem(
        &mut self,
        inputs: &Inputs<'_>,
        document: &Document,
        manifest: &Manifest,
        message: Option<&str>,
    ) {
        let kind = manifest.kind.kind;
        let path = path(kind, document);
        let known = inputs.others.iter().find(|other| other.path == path);
        match (known, message) {
            (None, None) => {}
            (Some(known), None) => self.steps.push(Step::RemoveDocument(known.id, known.meta.version)),
            (_, Some(message)) => self.steps.extend(record(inputs.world, kind, document, message, None)),
        }
    }
}

/// A workload that has a service, and whose manifest refers to a missing ConfigMap, Secret or key.
#[derive(Debug)]
pub struct AwaitedData {
    /// The path of the workload's [`WorkloadProblem`], which need not exist.
    pub problem_path: String,
    pub generation: u64,
    /// One for each missing object or key.
    pub messages: Vec<String>,
}

/// Reads all manifests of the namespace. Empty if one of them cannot be read.
pub fn awaited_data(state: &Arc<View>, namespace: &str) -> Vec<AwaitedData> {
    let world = World(Arc::clone(state));
    let inputs = Inputs::of(&world, namespace);
    if inputs.unreadable.is_some() {
        return Vec::new();
    }
    let (read, _) = inputs.read(None);
    let mut all = Vec::new();
    for (position, messages) in awaited_by_object(&read) {
        if let Some((document, manifest)) = inputs.manifests.get(position)
            && world.service_of(document).is_some()
        {
            all.push(AwaitedData {
                problem_path: path(manifest.kind.kind, document),
                generation: manifest.generation.unwrap_or(1),
                messages: messages.into_iter().map(str::to_owned).collect(),
            });
        }
    }
    all
}

fn awaited_by_object(read: &Read) -> BTreeMap<usize, Vec<&str>> {
    by_object(read.warnings.iter().filter(|warning| warning.kind == ProblemKind::Awaited))
}

fn by_object<'a>(findings: impl Iterator<Item = &'a Finding>) -> BTreeMap<usize, Vec<&'a str>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    findings.for_each(|finding| all.entry(finding.object).or_default().push(finding.message.as_str()));
    all
}

/// Whether the workload's record holds its update back while a ConfigMap or Secret is missing. The hold ends when the
/// workload changes.
fn is_held(inputs: &Inputs<'_>, document: &Document, manifest: &Manifest) -> bool {
    let stored = inputs.world.0.document(&path(manifest.kind.kind, document));
    let Some(WorkloadProblem { held, .. }) = stored.and_then(|stored| stored.read().ok()) else { return false };
    held == Some(manifest.generation.unwrap_or(1)) && inputs.world.service_of(document).is_some()
}

pub fn path(kind: &str, document: &Document) -> String {
    Kind::Problem.path(document.namespace(), &format!("{}.{}", known(kind).plural(), document.name()))
}

/// The step that records the problem of an object, unless it is recorded or its record cannot be read.
pub fn record(world: &World, kind: &str, object: &Document, message: &str, held: Option<u64>) -> Option<Step> {
    let wanted = WorkloadProblem { kind: kind.into(), name: object.name().into(), message: message.into(), held };
    let path = path(kind, object);
    let stored = world.0.document(&path);
    let is_due = stored.as_ref().is_none_or(|stored| stored.read().is_ok_and(|known: WorkloadProblem| known != wanted));
    is_due.then(|| Step::Put(Draft::new(stored.as_deref(), path, wanted.content())))
}
