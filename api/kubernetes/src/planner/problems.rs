//! The records of objects that cannot be put into effect. Events and findings show them.

use std::collections::{BTreeMap, BTreeSet};

use skep_backend::stacks::{Draft, Step};
use skep_manifest::ProblemKind;
use skep_manifest::kube::objects::{Finding, Read};
use skep_proto::model::Document;
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::feature::Feature;

use super::inputs::Inputs;
use super::manifest::Manifest;
use super::plan::Plan;
use crate::kinds::known;
use crate::view::World;

impl Plan {
    /// Records the problems that the reader has found. Returns the positions of the objects that have any.
    pub(super) fn problems(&mut self, inputs: &Inputs<'_>, read: &Read) -> BTreeSet<usize> {
        let problems = by_object(read.problems.iter());
        let awaited = by_object(read.warnings.iter().filter(|warning| warning.kind == ProblemKind::Awaited));
        let nodes_wait = awaited.is_empty() || inputs.world.nodes_support(Feature::AwaitedData);
        let mut at_fault = BTreeSet::from_iter(problems.keys().copied());
        for (position, (document, manifest)) in inputs.manifests.iter().enumerate() {
            let own = problems.get(&position);
            if manifest.is("HorizontalPodAutoscaler") {
                self.problem(inputs, document, manifest, own.map(|messages| messages.join("; ")).as_deref());
            }
            let is_held = |messages: &&Vec<&str>| !nodes_wait || stays_held(inputs, document, manifest, messages);
            let held = awaited.get(&position).filter(is_held);
            let messages = Vec::from_iter(own.into_iter().chain(held).flatten().copied());
            if manifest.kind.is_workload() && !messages.is_empty() {
                let generation = (held.is_some() && nodes_wait).then(|| manifest.generation.unwrap_or(1));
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

fn by_object<'a>(findings: impl Iterator<Item = &'a Finding>) -> BTreeMap<usize, Vec<&'a str>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    findings.for_each(|finding| all.entry(finding.object).or_default().push(finding.message.as_str()));
    all
}

/// Releases up to 0.5.0 held an update until its data existed. An upgrade replaces no pod, so that update stays held
/// until the data comes or the workload changes again.
fn stays_held(inputs: &Inputs<'_>, document: &Document, manifest: &Manifest, awaited: &[&str]) -> bool {
    let stored = inputs.world.0.document(&path(manifest.kind.kind, document));
    let Some(WorkloadProblem { message, held, .. }) = stored.and_then(|stored| stored.read().ok()) else {
        return false;
    };
    inputs.world.service_of(document).is_some()
        && awaited.iter().any(|text| message.contains(text))
        && held.is_none_or(|generation| generation == manifest.generation.unwrap_or(1))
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
