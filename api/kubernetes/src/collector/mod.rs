//! The collector: finishes deletions, deletes objects whose owners are gone, expires Events, and keeps the cluster's roots
//! in each namespace. Pure; the leader runs it like a planner.
//!
//! Clients, owners, namespaces and definitions all delete an object through [`deletion`].

pub mod deletion;
mod expiry;
pub mod owners;
pub mod roots;

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::model::{Document, DocumentId, Timestamp, Version};

use crate::custom::CLEANUP;
use crate::kinds::{self, DEFINITION};
use crate::metadata::{FOREGROUND, Metadata, ORPHAN};
use crate::options::Propagation;
use crate::view::World;
use deletion::{Deletion, lingers};
use owners::Owner;
use skep_core::stacks::{Action, Failure, StackPlan, StackPlanner, Step};
use skep_core::view::View;

/// Steps of one plan. The rest follows in the next.
const MAX_STEPS: usize = 1000;
/// Polling interval for services, tasks and nodes, whose changes do not wake an idle collector.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// Remembers the metadata of each version of a document, so that a write costs the parsing of that document only.
#[derive(Default)]
pub struct Collector(Mutex<HashMap<DocumentId, Read>>);

/// `None` for an object that needs no collector.
type Read = (Version, Option<Arc<Metadata>>);

#[derive(Debug, Default)]
pub struct Plan {
    /// At most one for each document.
    pub steps: BTreeMap<String, Step>,
    /// The time until the plan may change without a change of a document.
    pause: Option<Duration>,
}

/// The objects that have owners or are terminating. No other needs the collector.
struct Graph<'a> {
    world: &'a World,
    objects: BTreeMap<DocumentId, (Arc<Document>, Arc<Metadata>)>,
    /// By the id of their owner.
    dependents: BTreeMap<DocumentId, Vec<DocumentId>>,
}

impl StackPlanner for Collector {
    /// The whole cluster is one stack, since owners may be outside the namespace.
    fn fingerprints(&self, state: &Arc<View>) -> BTreeMap<String, u64> {
        let Plan { steps, pause } = self.collect(&World(Arc::clone(state)), state.now());
        let mut hasher = DefaultHasher::new();
        // Any plan with steps is due. A pause matters when it gets shorter than the one that is running.
        ((!steps.is_empty()).then(|| state.index()), pause.map(|pause| pause.min(LONGEST_PAUSE * 2))).hash(&mut hasher);
        (!steps.is_empty() || pause.is_some()).then(|| (String::new(), hasher.finish())).into_iter().collect()
    }

    fn plan(&self, state: &Arc<View>, _: &str, now: Timestamp) -> StackPlan {
        let Plan { steps, pause } = self.collect(&World(Arc::clone(state)), now);
        let mut steps: Vec<_> = steps.into_values().take(MAX_STEPS).collect();
        // Neighbours of one kind are executed together.
        steps.sort_by_key(|step| matches!(step, Step::Put(_)));
        let actions = steps.into_iter().map(Action::from).collect();
        let recheck_at = pause.map(|pause| now.after(pause));
        StackPlan { actions, recheck_at, ..StackPlan::default() }
    }

    /// An object that stays shows its finalizers.
    fn report(&self, _: &Arc<View>, _: &str, _: &[Failure], _: Timestamp) -> Vec<Action> {
        Vec::new()
    }
}

impl Collector {
    pub fn collect(&self, world: &World, now: Timestamp) -> Plan {
        let graph = self.graph(world);
        let mut plan = Plan::default();
        for (document, metadata) in graph.objects.values() {
            let step = graph.follow_owners(document, metadata, &mut plan);
            let step =
                step.or_else(|| metadata.is_terminating().then(|| graph.finish(document, metadata, now, &mut plan))?);
            plan.add(document, step);
        }
        expiry::plan(world, now, &mut plan);
        roots::plan(world, &mut plan);
        plan
    }

    fn graph<'a>(&self, world: &'a World) -> Graph<'a> {
        let mut known = self.0.lock();
        let documents = world.0.documents("");
        if known.len() > 2 * documents.len() {
            known.retain(|id, _| world.0.document_with(*id).is_some());
        }
        let mut graph = Graph { world, objects: BTreeMap::new(), dependents: BTreeMap::new() };
        for document in documents.into_iter().filter(|document| !document.is_own()) {
            let (version, metadata) = known.entry(document.id).or_default();
            if *version != document.meta.version {
                let read = Some(Metadata::of(&document))
                    .filter(|read| read.is_terminating() || !read.owner_references.is_empty());
                *version = document.meta.version;
                *metadata = read.map(Arc::new);
            }
            let Some(metadata) = metadata.clone() else { continue };
            for owner in metadata.owner_references.iter().filter_map(|owner| crate::view::meta::id_of(&owner.uid)) {
                graph.dependents.entry(owner).or_default().push(document.id);
            }
            graph.objects.insert(document.id, (document, metadata));
        }
        graph
    }
}

impl Plan {
    /// The first step for a document counts.
    fn add(&mut self, document: &Document, step: Option<Step>) {
        if let Some(step) = step {
            self.steps.entry(document.path.clone()).or_insert(step);
        }
    }

    fn recheck(&mut self, pause: Duration) {
        self.pause = Some(self.pause.map_or(pause, |known| known.min(pause)));
    }
}

impl Graph<'_> {
    fn dependents_of(&self, owner: &Document) -> impl Iterator<Item = &Metadata> {
        self.dependents.get(&owner.id).into_iter().flatten().map(|id| &*self.objects[id].1)
    }

    /// Deletes an object that has no owner left, or removes its references to those that are gone.
    fn follow_owners(&self, document: &Document, metadata: &Metadata, plan: &mut Plan) -> Option<Step> {
        let owners: Vec<_> =
            metadata.owner_references.iter().map(|owner| (owner, self.owner(document, owner))).collect();
        let has = |wanted: Owner| owners.iter().any(|(_, owner)| *owner == wanted);
        if has(Owner::Computed) {
            plan.recheck(LONGEST_PAUSE);
        }
        // Left without an owner, a revision would become a workload of its own.
        let is_released = has(Owner::Orphaning) && !owners::is_revision(document);
        if has(Owner::Present) || has(Owner::Computed) || is_released {
            let gone = owners.iter().filter(|(_, owner)| !matches!(owner, Owner::Present | Owner::Computed));
            let gone: Vec<_> = gone.map(|(reference, _)| &reference.uid).collect();
            return (!gone.is_empty())
                .then(|| owners::rewrite(document, |owner| !gone.iter().any(|uid| owner["uid"] == **uid)))?;
        }
        if owners.is_empty() || metadata.is_terminating() || deletion::is_protected(self.world, document) {
            return None;
        }
        let waits = has(Owner::Waiting) && self.dependents.contains_key(&document.id);
        // In a circle each would wait for the next.
        if waits
            && self.dependents_of(document).any(|other| other.awaits(FOREGROUND))
            && owners.iter().any(|(own, _)| own.block_owner_deletion)
        {
            return owners::rewrite(document, |owner| {
                owner["blockOwnerDeletion"] = false.into();
                true
            });
        }
        Deletion { propagation: waits.then_some(Propagation::Foreground), grace_seconds: None }
            .step(self.world, document)
    }

    /// The next step for a terminating object.
    fn finish(&self, document: &Document, metadata: &Metadata, now: Timestamp, plan: &mut Plan) -> Option<Step> {
        let world = self.world;
        let kind = kinds::of(document);
        let name = kind.map_or("", |kind| kind.kind);
        let contents = match name {
            "Namespace" => world.contents(document.name()),
            DEFINITION => deletion::instances(world, document),
            _ => Vec::new(),
        };
        contents.iter().for_each(|one| plan.add(one, Deletion::default().step(world, one)));
        // The planner removes or releases the service.
        let has_service = world.service_of(document).is_some();
        let has_pods = kind.is_some_and(kinds::Kind::is_workload) && world.has_running_pods(document);
        let awaits_service = has_service && (metadata.awaits(ORPHAN) || metadata.awaits(FOREGROUND));
        if awaits_service || (has_pods && (name == "Pod" || metadata.awaits(FOREGROUND))) {
            plan.recheck((now.since(document.meta.updated_at) / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
        }
        let uid = crate::view::meta::uid(document.id.0);
        let blocks = |other: &Metadata| {
            other.owner_references.iter().any(|owner| owner.uid == uid && owner.block_owner_deletion)
        };
        let is_done = |finalizer: &str| match finalizer {
            ORPHAN => !has_service && !self.dependents.contains_key(&document.id),
            FOREGROUND => !has_service && !has_pods && !self.dependents_of(document).any(blocks),
            CLEANUP => name == DEFINITION && contents.is_empty(),
            _ => false,
        };
        let left: Vec<_> = metadata.finalizers.iter().filter(|finalizer| !is_done(finalizer)).collect();
        if left.is_empty() && !lingers(world, document) {
            return Some(Step::RemoveDocument(document.id, document.meta.version));
        }
        (left.len() < metadata.finalizers.len())
            .then(|| deletion::changed(document, |metadata| metadata["finalizers"] = serde_json::json!(left)))?
    }
}
