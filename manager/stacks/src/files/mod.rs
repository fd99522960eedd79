//! The stage of an apply that gives the mounts of relative paths their files (docs/reference/sent-files.md).
//!
//! ```text
//! request                    answer
//! the stack             <-   Need::Id for each path that is sent; binds and data are never read
//! + ids                 <-   the plan if all are unchanged, else Need::Tracked
//! + listings, patches   <-   the plan, or its refusals; Need::Upload unless it is a dry run
//! + uploaded images     <-   the accepted apply
//! ```
//! A manager remembers nothing between two requests.

mod choose;
mod known;
mod layout;
mod messages;
mod nodes;
mod proposal;
#[cfg(test)]
mod tests;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_backend::image_transfer::Archive;
use skep_manifest::reader::is_stack_name;
use skep_operations::{Backend, BackendError};
use skep_proto::model::sent_files::{Ask, SentFiles, is_image_of, repository};
use skep_proto::model::stack::plan::{Loss, LossKind, Refusal};

use self::choose::{Chooser, Outcome, merge};
use self::known::{Known, in_spec};
use self::layout::SentMount;
pub use self::layout::Tree;
pub use self::messages::{Need, Offer, Offers, Uploaded};
pub(crate) use self::nodes::ClusterNodes;
pub use self::nodes::Nodes;
use crate::revisions::Unpacked;
use crate::{Answer, Request, StackError, Stacks};

/// Paths that nodes are asked about at a time.
const PARALLEL: usize = 8;

/// What this stage adds to the answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Attached {
    needs: BTreeMap<String, Need>,
    /// The paths whose needs come before any plan.
    undecided: BTreeSet<String>,
    pub losses: Vec<Loss>,
    notes: Vec<String>,
    warnings: Vec<String>,
    refusals: Vec<Refusal>,
}

impl Attached {
    /// The answer while no plan can be made.
    pub fn question(&self) -> Option<Answer> {
        let mut needs = self.needs.clone();
        needs.retain(|path, _| self.undecided.contains(path));
        (!needs.is_empty()).then(|| Answer { needs, ..Answer::default() })
    }

    pub fn add_to(&self, answer: &mut Answer) {
        // The last line is the summary.
        let summary = answer.text.trim_end().rfind('\n').map_or(0, |end| end + 1);
        answer.text.insert_str(summary, &self.notes.iter().map(|note| format!("files: {note}\n")).collect::<String>());
        answer.plan.notes.extend_from_slice(&self.notes);
        answer.warnings.extend_from_slice(&self.warnings);
        answer.refusals.extend_from_slice(&self.refusals);
        if answer.refusals.is_empty() {
            answer.needs.clone_from(&self.needs);
        }
    }
}

/// The user's decision on whether a path holds data.
struct Mark<'a> {
    path: &'a String,
    tree: &'a Tree,
    is_data: bool,
}

/// Sets the files of each mount in `request`. Turns it into a dry run while it cannot be executed.
pub(crate) async fn attach(
    stacks: &Stacks,
    request: &mut Request,
    revisions: &Arc<Unpacked>,
) -> Result<Attached, StackError> {
    let Some(nodes) = stacks.file_nodes.as_deref() else { return Ok(Attached::default()) };
    let mounts = layout::mounts(&request.wanted);
    // Without a checkout, mounts are carried over with their files.
    if mounts.is_empty() || (request.wanted.checkout.is_none() && !request.wanted.is_rollback) {
        return Ok(Attached::default());
    }
    let stack = request.wanted.name.clone();
    let revisions = Arc::clone(revisions);
    let known = stacks.compute(move |state| Known::of(state, &stack, &revisions)).await?;
    let decision = stacks.documents.state().now().0;
    attach_with(nodes, request, &mounts, &known, decision).await
}

async fn attach_with(
    nodes: &dyn Nodes,
    request: &mut Request,
    mounts: &[SentMount],
    known: &Known,
    decision: u64,
) -> Result<Attached, StackError> {
    let checkout = request.wanted.checkout.clone().unwrap_or_default();
    let mut attached = Attached::default();
    let mut marks = Vec::new();
    let mut trees = layout::trees(mounts, &checkout);
    if request.wanted.is_rollback {
        attached.refusals = restore(nodes, request, known).await;
    } else {
        // An import takes the node's content, and the client's may be that same live data.
        for SentMount { relative, .. } in mounts.iter().filter(|mount| !mount.relative.import.is_empty()) {
            let is_imported = known.present.values().any(|files| files.import == relative.import);
            trees.entry(relative.path.clone()).or_default().is_on_client &= is_imported;
        }
        let chooser = Chooser {
            stack: &request.wanted.name,
            offers: &request.offers,
            known,
            nodes,
            decision,
            accepted_losses: &request.accepted_losses,
            is_commit: checkout.is_commit,
            is_other_checkout: known.directory.as_ref().is_some_and(|last| *last != checkout.directory),
            is_dry_run: request.dry_run,
        };
        let choosing: Vec<_> = trees.iter().map(|(path, tree)| chooser.choose(path, tree)).collect();
        let outcomes: Vec<Outcome> = stream::iter(choosing).buffered(PARALLEL).try_collect().await?;
        let mut choices = BTreeMap::new();
        for ((path, tree), outcome) in trees.iter().zip(outcomes) {
            choices.insert(path.clone(), outcome.choice);
            attached.needs.extend(outcome.need.map(|need| (path.clone(), need)));
            attached.notes.extend(outcome.notes);
            if outcome.is_undecided {
                attached.undecided.insert(path.clone());
            }
            attached.warnings.extend(outcome.warnings);
            attached.losses.extend(outcome.loss.map(|text| Loss::new(LossKind::Data, path, &tree.service, text)));
            attached.refusals.extend(outcome.refusal.map(|message| Refusal { about: tree.service.clone(), message }));
            marks.extend(outcome.set_data.map(|is_data| Mark { path, tree, is_data }));
        }
        for mount in mounts {
            let files = layout::files(mount, &trees[&mount.relative.path], &choices, &checkout, known);
            if let Some(spec) = request.wanted.services.get_mut(&mount.service) {
                layout::set(spec, &mount.relative.target, &files);
            }
        }
    }
    let has_consent = attached.losses.iter().all(|loss| request.accepted_losses.contains(&loss.name));
    if request.dry_run {
        attached.needs.retain(|_, need| !matches!(need, Need::Upload { .. }));
    } else if attached.needs.is_empty() && attached.refusals.is_empty() && has_consent {
        attached.warnings.extend(secure(nodes, request, marks).await);
    } else {
        request.dry_run = true;
    }
    Ok(attached)
}

/// A rollback has its files. The folder on a node has changed since, so that node too gets a copy.
async fn restore(nodes: &dyn Nodes, request: &mut Request, known: &Known) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    for (service, spec) in &mut request.wanted.services {
        for (target, files) in in_spec(spec) {
            if let Some(present) = known.of_mount(service, &target).filter(|present| present.parts == files.parts) {
                layout::set(spec, &target, present);
                continue;
            }
            for part in files.parts.iter().filter(|part| !part.image.is_empty()) {
                if !nodes.fetch(&part.image).await {
                    let message =
                        format!("no node has the files that {} had in that revision: apply them again", part.path);
                    refusals.push(Refusal { about: service.clone(), message });
                }
            }
            layout::set(spec, &target, &SentFiles { node: None, original: String::new(), ..files });
        }
    }
    refusals
}

/// Before the apply is stored: records the user's decisions in volumes, and has two nodes keep each image. Returns
/// warnings.
async fn secure(nodes: &dyn Nodes, request: &Request, marks: Vec<Mark<'_>>) -> Vec<String> {
    let mut warnings = Vec::new();
    for Mark { path, tree, is_data } in marks {
        let (_, unknown) = merge(nodes.ask(tree, &Ask::SetData(is_data)).await);
        warnings.extend(unknown.map(|why| format!("the decision on {path} holds for this apply only: {why}")));
    }
    let parts = request.wanted.services.values().flat_map(in_spec).flat_map(|(_, files)| files.parts);
    let images: BTreeSet<_> = parts.filter(|part| !part.image.is_empty()).map(|part| (part.path, part.image)).collect();
    let copy = |(path, image): (String, String)| async move {
        if !nodes.fetch(&image).await {
            return Some(format!(
                "no node has the files that were sent for {path}: apply from a checkout that has them"
            ));
        }
        let copied = nodes.replicate(&image).await;
        copied.err().map(|why| format!("the files of {path} are on one node only ({why}): apply again"))
    };
    let copies: Vec<_> = images.into_iter().map(copy).collect();
    let results: Vec<_> = stream::iter(copies).buffered(PARALLEL).collect().await;
    warnings.extend(results.into_iter().flatten());
    warnings
}

/// Takes an upload for [`Need::Upload`].
///
/// # Errors
/// On a worker, for a `base` of another stack, and for content that differs from its listing.
pub async fn receive(backend: &Backend, stack: &str, base: &str, upload: Archive) -> Result<Uploaded, BackendError> {
    backend.control()?;
    let base = Some(base).filter(|base| !base.is_empty());
    if !is_stack_name(stack) || base.is_some_and(|base| !is_image_of(base, stack)) {
        let text =
            format!("{stack:?} is not a valid name of a stack, or the base of the upload is not one of its images");
        return Err(skep_proto::ControlError::InvalidArgument(text).into());
    }
    Ok(Uploaded { image: backend.engine.receive_files(&repository(stack), base, upload).await? })
}
