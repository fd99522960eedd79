//! Keeps the images that no registry has on two nodes, also after a loss.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use skep_backend::image_transfer::SharedManifest;
use skep_control::Documents;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_core::view::View;
use skep_manifest::stack::STACK_LABEL;
use skep_operations::{Backend, documents};
use skep_proto::model::image_transfer::{FetchImage, ImageCopies, LocalImages};
use skep_proto::model::{Node, NodeId, NodeState, Timestamp, sent_files};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::StackError;

const COPIES: usize = 2;
/// Nodes that are asked for an image: those that had it, the managers, those that run it, and then any.
const ASKED: usize = 32;
const ANSWER: Duration = Duration::from_secs(5);
const TRANSFER: Duration = Duration::from_secs(1800);
/// Nodes that are tried for a further copy in one pass.
const CANDIDATES: usize = 3;
/// Between two passes while a copy is missing.
const RETRY: Duration = Duration::from_secs(30);
/// Between two passes otherwise: somebody may have removed an image.
const INTERVAL: Duration = Duration::from_secs(900);
/// So many fit into the document.
const MAX_IMAGES: usize = 3000;

/// The leader's duty. Its one job is a pass over all images.
pub struct ImageKeeper {
    backend: Backend,
    settled: Mutex<Settled>,
}

#[derive(Debug, Clone, Copy)]
pub struct Pass {
    /// The [`Needs::fingerprint`] at its start.
    fingerprint: u64,
    is_complete: bool,
}

impl ImageKeeper {
    pub fn new(backend: Backend) -> Self {
        Self { backend, settled: Mutex::default() }
    }
}

#[async_trait]
impl Duty for ImageKeeper {
    type Job = ();
    type Note = Pass;
    const NAME: &'static str = "copies of images";

    fn jobs(&self, _: &Arc<View>) -> BTreeSet<()> {
        BTreeSet::from([()])
    }

    fn due_at(&self, state: &Arc<View>, _: &(), runs: Runs<Pass>) -> Option<Timestamp> {
        next_pass(state, runs)
    }

    async fn run(self: Arc<Self>, _job: (), _: Runs<Pass>) -> Outcome<Pass> {
        // A manager leads a moment before its daemon can reach it.
        let Ok(control) = self.backend.control() else { return Outcome::Failed };
        let fingerprint = Needs::of(&control.state()).fingerprint;
        let mut settled = self.settled.lock().await;
        let is_complete = pass(&self.backend, &mut settled).await.unwrap_or_else(|error| {
            tracing::info!(%error, "the copies of images are not recorded");
            false
        });
        Outcome::Done(Pass { fingerprint, is_complete })
    }
}

/// The passes begin with the first image that has a digest.
fn next_pass(state: &View, runs: Runs<Pass>) -> Option<Timestamp> {
    let needs = Needs::of(state);
    match runs.done {
        None => needs.has_images.then_some(AT_ONCE),
        Some(done) if done.note.fingerprint != needs.fingerprint => Some(AT_ONCE),
        Some(done) => Some(done.at.after(if done.note.is_complete { INTERVAL } else { RETRY })),
    }
}

struct Needs {
    /// Of what decides which images are needed, and where they can be.
    fingerprint: u64,
    has_images: bool,
}

impl Needs {
    fn of(state: &View) -> Self {
        let services = state.services();
        let images: BTreeSet<_> = services
            .iter()
            .flat_map(|service| service.spec.task.images())
            .filter(|image| image.contains('@'))
            .collect();
        let record = state
            .document(&skep_proto::model::document::Kind::Images.path("", LocalImages::NAME))
            .map(|document| document.meta.version.0);
        let mut hasher = DefaultHasher::new();
        (&images, keepers(state), record).hash(&mut hasher);
        Self { fingerprint: hasher.finish(), has_images: !images.is_empty() || record.is_some() }
    }
}

/// The images that need no look before the interval has passed, unless one of their nodes is lost.
#[derive(Default)]
struct Settled {
    images: BTreeSet<String>,
    /// Those that none of `nodes` had. Such an image may be a registry's, or lie on a node that was away.
    unfound: BTreeSet<String>,
    nodes: Vec<NodeId>,
    /// When the interval began.
    since: Timestamp,
}

impl Settled {
    /// Has the images that no node had looked for again, if other nodes are up now.
    fn among(&mut self, nodes: Vec<NodeId>) {
        if nodes != self.nodes {
            let unfound = std::mem::take(&mut self.unfound);
            self.images.retain(|image| !unfound.contains(image));
            self.nodes = nodes;
        }
    }
}

/// Returns whether all images have the copies that the cluster has nodes for.
async fn pass(backend: &Backend, settled: &mut Settled) -> Result<bool, StackError> {
    let control = backend.control()?;
    let state = control.current_state().await?;
    let view = Arc::clone(&state);
    if state.now().since(settled.since) >= INTERVAL {
        *settled = Settled { since: state.now(), ..Settled::default() };
    }
    let known = state.local_images()?.images;
    let needed = skep_io::task::spawn_blocking(move || needed(&view)).await.map_err(crate::stacks::internal)?;
    settled.among(keepers(&state));
    let unneeded = forget_unneeded(&needed, &known, &mut settled.images);
    let mut is_complete = true;
    for (image, stack) in needed {
        let is_safe = |copies: &ImageCopies| {
            copies
                .nodes
                .iter()
                .filter_map(|node| state.node(*node))
                .filter(|node| can_keep(node) || node.state == NodeState::Unknown)
                .count()
                >= COPIES
        };
        if !settled.images.insert(image.clone()) && known.get(&image).is_none_or(is_safe) {
            continue;
        }
        let survey = survey(backend, &state, &image).await?;
        if !survey.unanswered.is_empty() {
            settled.images.remove(&image);
            is_complete = false;
        } else if survey.holders.is_empty() {
            settled.unfound.insert(image.clone());
        }
        if is_local(&image, &survey.holders, &known) {
            let copies = replicate(backend, &state, &image, stack, &survey).await;
            let copies = with_unanswered(copies, &survey.unanswered);
            is_complete &= copies.error.is_empty();
            if known.get(&image) != Some(&copies) {
                record(&*control, &[(image, Some(copies))].into()).await?;
            }
        }
    }
    if !unneeded.is_empty() {
        record(&*control, &unneeded).await?;
    }
    Ok(is_complete)
}

/// Returns the changes for [`record`]. A settled image without an entry counts as a registry's, so both end together.
fn forget_unneeded(
    needed: &[(String, Option<String>)],
    known: &BTreeMap<String, ImageCopies>,
    settled: &mut BTreeSet<String>,
) -> BTreeMap<String, Option<ImageCopies>> {
    let needed: BTreeSet<_> = needed.iter().map(|(image, _)| image.as_str()).collect();
    settled.retain(|image| needed.contains(image.as_str()));
    known.keys().filter(|image| !needed.contains(image.as_str())).map(|image| (image.clone(), None)).collect()
}

/// `None` ends the entry of an image.
pub async fn record(
    control: &dyn Documents,
    changes: &BTreeMap<String, Option<ImageCopies>>,
) -> Result<(), StackError> {
    let next = |stored: Option<LocalImages>| {
        let mut all = stored.unwrap_or_default();
        for (image, copies) in changes {
            all.images.remove(image);
            all.images.extend(copies.clone().map(|copies| (image.clone(), copies)));
        }
        Ok(all)
    };
    Ok(documents::change(control, ("", LocalImages::NAME), next).await.map(drop)?)
}

/// Those of services first, then those of revisions; each with its stack.
fn needed(state: &View) -> Vec<(String, Option<String>)> {
    let services = state.services();
    let running = services.iter().flat_map(|service| {
        service
            .spec
            .task
            .images()
            .map(|image| (image.to_owned(), service.spec.annotations.labels.get(STACK_LABEL).cloned()))
    });
    let kept = crate::kept_images::with_stacks(state).into_iter().map(|(image, stack)| (image, Some(stack)));
    let mut seen = BTreeSet::new();
    running.chain(kept).filter(|(image, _)| can_copy(image) && seen.insert(image.clone())).take(MAX_IMAGES).collect()
}

/// A tag alone may stand for another image on each node, and each node has skep's own.
pub fn can_copy(image: &str) -> bool {
    image
        .parse::<skep_proto::reference::Reference>()
        .is_ok_and(|reference| reference.digest().is_some() && !reference.is_builtin())
}

pub fn is_local(image: &str, holders: &[(NodeId, SharedManifest)], known: &BTreeMap<String, ImageCopies>) -> bool {
    known.contains_key(image) || sent_files::is_image(image) || holders.iter().any(|(_, manifest)| manifest.is_local)
}

/// Nodes that have the image, in the order of [`ASKED`].
pub async fn holders(
    backend: &Backend,
    state: &View,
    image: &str,
) -> Result<Vec<(NodeId, SharedManifest)>, StackError> {
    Ok(survey(backend, state, image).await?.holders)
}

/// What the nodes say about an image.
struct Survey {
    holders: Vec<(NodeId, SharedManifest)>,
    /// Recorded holders that are not down and have not answered, as after an election. They may still have the image.
    unanswered: Vec<NodeId>,
}

async fn survey(backend: &Backend, state: &View, image: &str) -> Result<Survey, StackError> {
    let recorded = state.local_images()?.images.remove(image).unwrap_or_default().nodes;
    let users = state.services().into_iter().filter(|service| service.spec.task.images().any(|own| own == image));
    let running: BTreeSet<_> =
        users.flat_map(|service| state.tasks_of(service.id)).filter_map(|task| task.node).collect();
    let mut nodes: Vec<_> = state.nodes().into_iter().filter(|node| node.state == NodeState::Ready).collect();
    nodes.sort_by_key(|node| {
        (!recorded.contains(&node.id), node.manager.is_none(), !running.contains(&node.id), node.id)
    });
    let ask = |node: NodeId| async move {
        Some((node, timeout(ANSWER, backend.remote.image(node, image, None)).await.ok()?.ok()?.manifest))
    };
    let questions: Vec<_> = nodes.iter().take(ASKED).map(|node| ask(node.id)).collect();
    let mut unanswered = recorded;
    unanswered.retain(|id| state.node(*id).is_some_and(|node| node.state != NodeState::Down));
    let mut holders = Vec::new();
    for (node, manifest) in join_all(questions).await.into_iter().flatten() {
        unanswered.retain(|id| *id != node);
        if let Some(manifest) = manifest {
            holders.push((node, manifest));
        }
    }
    Ok(Survey { holders, unanswered })
}

/// A holder that has not answered stays in the record, until confirmed copies take all places.
fn with_unanswered(mut confirmed: ImageCopies, unanswered: &[NodeId]) -> ImageCopies {
    if unanswered.is_empty() {
        return confirmed;
    }
    confirmed.nodes.extend_from_slice(unanswered);
    confirmed.nodes.truncate(COPIES);
    confirmed.nodes.sort_unstable();
    let error = if confirmed.nodes.len() < COPIES { "the node that has it does not answer" } else { "" };
    ImageCopies { nodes: confirmed.nodes, error: error.into() }
}

/// Has two nodes keep an image now, without waiting for the keeper's next pass.
pub async fn secure(backend: &Backend, state: &View, image: &str, stack: &str) -> Result<ImageCopies, StackError> {
    let survey = survey(backend, state, image).await?;
    Ok(replicate(backend, state, image, Some(stack.to_owned()), &survey).await)
}

/// Returns the confirmed copies: a node that does not answer is no copy to count on.
async fn replicate(
    backend: &Backend,
    state: &View,
    image: &str,
    stack: Option<String>,
    survey: &Survey,
) -> ImageCopies {
    let mut nodes: Vec<NodeId> = survey.holders.iter().map(|(node, _)| *node).collect();
    if nodes.is_empty() {
        return ImageCopies { nodes, error: "no node that is up has it".into() };
    }
    let mut others: Vec<_> =
        state.nodes().into_iter().filter(|node| can_keep(node) && !nodes.contains(&node.id)).collect();
    others.retain(|node| !survey.unanswered.contains(&node.id));
    // In a large cluster, images are looked for on managers.
    others.sort_by_key(|node| (node.manager.is_none(), node.id));
    let mut error = String::new();
    for node in others.into_iter().take(CANDIDATES) {
        if nodes.len() >= COPIES {
            break;
        }
        match timeout(TRANSFER, deliver(backend, image, stack.clone(), node.id))
            .await
            .unwrap_or_else(|late| Err(late.to_string()))
        {
            Ok(()) => {
                nodes.push(node.id);
                error.clear();
            }
            Err(why) => error = format!("{}: {why:.200}", node.description.hostname),
        }
    }
    nodes.truncate(COPIES);
    nodes.sort_unstable();
    ImageCopies { nodes, error }
}

async fn deliver(backend: &Backend, reference: &str, stack: Option<String>, node: NodeId) -> Result<(), String> {
    let offers = async { backend.control()?.offer_image(reference, &[node]).await };
    let image = offers.await.map_err(|error| error.to_string())?.pop().unwrap_or_default();
    backend
        .remote
        .fetch_image(node, &FetchImage { reference: reference.to_owned(), image, stack })
        .await
        .map_err(|error| error.to_string())
}

fn keepers(state: &View) -> Vec<NodeId> {
    state.nodes().iter().filter(|node| can_keep(node)).map(|node| node.id).collect()
}

fn can_keep(node: &Node) -> bool {
    node.state == NodeState::Ready
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[test]
    fn a_pass_is_due_with_the_first_digest_after_a_change_and_after_its_interval() {
        let mut cluster = Cluster::new();
        cluster.apply("services: {web: {image: 'web:1'}}");
        assert_eq!(next_pass(&cluster.state(), Runs::default()), None);
        let now = cluster.world.now;
        let fingerprint = Needs::of(&cluster.state()).fingerprint;
        let passed = |is_complete| Runs::default().with(Outcome::Done(Pass { fingerprint, is_complete }), now);
        assert_eq!(next_pass(&cluster.state(), passed(true)), Some(now.after(INTERVAL)));
        assert_eq!(next_pass(&cluster.state(), passed(false)), Some(now.after(RETRY)));
        cluster.apply(&format!("services: {{web: {{image: 'web@sha256:{}'}}}}", "a".repeat(64)));
        assert_eq!(next_pass(&cluster.state(), Runs::default()), Some(AT_ONCE));
        assert_eq!(next_pass(&cluster.state(), passed(true)), Some(AT_ONCE));
    }

    #[test]
    fn an_image_that_loses_its_entry_is_no_longer_settled() {
        let mut settled = BTreeSet::from(["kept", "removed"].map(str::to_owned));
        let known: BTreeMap<_, _> = settled.iter().map(|image| (image.clone(), ImageCopies::default())).collect();
        let changes = forget_unneeded(&[("kept".to_owned(), None)], &known, &mut settled);
        assert_eq!(changes, BTreeMap::from([("removed".to_owned(), None)]));
        assert_eq!(settled.into_iter().collect::<Vec<_>>(), ["kept"]);
    }

    #[test]
    fn an_image_that_no_node_had_is_looked_for_again_when_a_node_returns() {
        let stayed = NodeId(1);
        let returned = NodeId(2);
        let images = BTreeSet::from(["found", "unfound"].map(str::to_owned));
        let mut settled =
            Settled { images, unfound: ["unfound".to_owned()].into(), nodes: vec![stayed], ..Settled::default() };
        settled.among(vec![stayed]);
        assert_eq!(settled.images.len(), 2);
        settled.among(vec![stayed, returned]);
        assert_eq!(settled.images.into_iter().collect::<Vec<_>>(), ["found"]);
    }

    #[test]
    fn a_holder_that_does_not_answer_stays_in_the_record_until_it_is_replaced() {
        let copies = |nodes: &[u128], error: &str| ImageCopies {
            nodes: nodes.iter().copied().map(NodeId).collect(),
            error: error.into(),
        };
        let lost = copies(&[], "no node that is up has it");
        assert_eq!(with_unanswered(lost.clone(), &[]), lost);
        assert_eq!(with_unanswered(lost.clone(), &[NodeId(1), NodeId(2)]), copies(&[1, 2], ""));
        assert_eq!(with_unanswered(lost, &[NodeId(2)]), copies(&[2], "the node that has it does not answer"));
        assert_eq!(with_unanswered(copies(&[2], "n3: refused"), &[NodeId(1)]), copies(&[1, 2], ""));
        assert_eq!(with_unanswered(copies(&[2, 3], ""), &[NodeId(1)]), copies(&[2, 3], ""));
    }
}
