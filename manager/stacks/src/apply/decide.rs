//! The stage of an apply that decides. The core makes the plan (`manager/core/src/apply`), and this words it. Pure.

use std::sync::Arc;

use skep_core::apply::{Apply, FileValues, History, Proposal, Remarks};
use skep_core::view::View;
use skep_docker_json::plan::Shown;
use skep_docker_json::time::rfc3339;
use skep_manifest::sources::variables;
use skep_proto::model::stack::wanted::Wanted;

use super::gather::Gathered;
use crate::revisions::Unpacked;
use crate::values::conceal::{conceal, interpolated};
use crate::{Answer, Request, StackError, StackLimit, Stacks, protection, release};

pub struct Decision {
    pub answer: Answer,
    /// `None` if there is nothing to write.
    pub apply: Option<Apply>,
}

impl Stacks {
    pub(super) async fn decide(&self, gathered: &Arc<Gathered>) -> Result<Decision, StackError> {
        let gathered = Arc::clone(gathered);
        let limit = self.limit.clone();
        self.compute(move |state| decide(&gathered, limit.as_ref(), state)).await
    }
}

fn decide(gathered: &Gathered, limit: Option<&StackLimit>, state: &View) -> Result<Decision, StackError> {
    let request = &gathered.request;
    let stack = &request.wanted.name;
    if !request.dry_run && release::is_changing(state, stack) {
        return Err(StackError::Conflict(stack.clone()));
    }
    let Decision { mut answer, apply } = plan(request, gathered.remarks.clone(), &gathered.revisions, state)?;
    if let (Some(limit), Some(apply)) = (limit, &apply) {
        limit.check_changes(stack, &apply.changes, state)?;
    }
    answer.refusals.extend_from_slice(&gathered.missing_images);
    answer.warnings.extend_from_slice(&gathered.warnings);
    gathered.files.add_to(&mut answer);
    gathered.shortfall.add_to(&mut answer);
    let apply = if answer.accepted.is_some() { apply } else { None };
    Ok(Decision { answer, apply })
}

/// The core's decision, as an answer.
pub fn plan(
    request: &Request,
    mut remarks: Remarks,
    revisions: &Unpacked,
    state: &View,
) -> Result<Decision, StackError> {
    let stack = &request.wanted.name;
    let history = revisions.history(state, stack)?;
    let is_outdated = history.last_number() != request.last_revision;
    remarks.notes.extend(protection::note(&request.wanted, state)?);
    remarks.notes.extend(protection::failed_restore(stack, state));
    remarks.file_values = file_values(&request.wanted, &history);
    let mut stored = interpolated(&request.wanted);
    stored.extend(history.last().into_iter().flat_map(|last| interpolated(&last.wanted)));
    let replaced = release::replaced::of_open_releases(state, stack);
    let skep_core::apply::Decision { plan, refusals, warnings, accepted, mut apply } =
        skep_core::apply::decide(&request.proposal(), history, &replaced, remarks, state)?;
    if is_outdated && accepted.is_some() {
        return Err(StackError::Conflict(stack.clone()));
    }
    let shown = Shown(&plan);
    if let Some(revision) = apply.as_mut().and_then(|apply| apply.revision.as_mut()) {
        revision.at = rfc3339(state.now());
        revision.summary = shown.summary();
        revision.changes = shown.outline();
    }
    let answer =
        Answer { plan: shown.report(), text: shown.to_string(), refusals, warnings, accepted, ..Answer::default() };
    let mut answer = Answer { allowances: plan.allowances, doubts: plan.doubts, ..answer };
    conceal(&mut answer, &stored);
    Ok(Decision { answer, apply })
}

fn file_values(wanted: &Wanted, history: &History) -> FileValues {
    let (Some(now), Some(_)) = (wanted.sources.as_deref(), &wanted.checkout) else { return FileValues::default() };
    let Some(last) = history.last_sources(now) else { return FileValues::default() };
    FileValues { before: variables(last), after: variables(now) }
}

impl Request {
    pub(crate) fn proposal(&self) -> Proposal<'_> {
        Proposal {
            wanted: &self.wanted,
            contents: &self.contents,
            source: &self.source,
            how: self.how,
            dry_run: self.dry_run,
            stop_at_doubts: self.stop_at_doubts,
            earlier_values: self.earlier_values.as_ref(),
            accepted_losses: &self.accepted_losses,
            completed: self.completed.as_ref(),
            credentials: &self.credentials,
            user_credentials: &self.user_credentials,
        }
    }
}
