//! The path of a changed variable, for `skep env` and the dashboard.
//!
//! 1. The change is stored, if the files can be read with it and it gives them no further right. An error up to here
//!    has changed nothing.
//! 2. An apply or an undo that is being written may end first.
//! 3. The [amendment](crate::Amendment) is applied like any other request.
//!
//! A change whose release cannot begin stays stored, and the next apply uses it. If the release is undone, so is
//! [the change](super::undo).

use std::collections::BTreeSet;
use std::time::Duration;

use rand::distr::{Alphanumeric, SampleString};
use serde::{Deserialize, Serialize};
use skep_core::apply::Accepted;
use skep_core::view::View;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::rights;
use skep_proto::model::stack::variables::Variables;
use skep_proto::model::stack::wanted::sources;

use super::amendment;
use super::interpolation::{self, differing, with_stored};
use crate::settings::{self, SettingsChange};
use crate::stacks::internal;
use crate::{Amendment, Answer, Request, Revision, StackError, Stacks, revisions};

/// Letters and digits, so that it needs no quoting in a URL. That is 238 bits.
const GENERATED_LENGTH: usize = 40;
/// How long an earlier apply or undo may take to be written. An undo waits three minutes for containers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(200);
/// A release that comes first has all variables that were stored before it, so few attempts are needed.
const RETRIES: usize = 10;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VariablesRequest {
    pub set: Variables,
    pub unset: BTreeSet<String>,
    /// These get random values, unless they have a value.
    pub generate: BTreeSet<String>,
    /// Also generate values for those that have one.
    pub force: bool,
    /// What becomes of a variable of `set` that has another stored value.
    pub existing: Existing,
    /// Only store the change.
    pub no_release: bool,
    /// See [`Stacks::check_environment`].
    pub is_environment: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Existing {
    #[default]
    Replace,
    Keep,
    /// Nothing is stored.
    Refuse,
}

/// It holds secrets, and so has no `Debug`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VariablesAnswer {
    /// The variables that were stored or removed.
    pub changed: Vec<String>,
    /// Those that keep their values, although the request has other ones for them.
    pub kept: Vec<String>,
    /// Those of the newly stored variables that the files do not use.
    pub unused: Vec<String>,
    pub warnings: Vec<String>,
    pub outcome: VariablesOutcome,
}

/// What has followed the stored change.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VariablesOutcome {
    /// No release was wanted, or no service would change.
    #[default]
    Stored,
    /// The stack has no release yet.
    AwaitsFirstApply,
    /// A client can send the request again, with its user's consent to the losses that the answer refuses.
    Applied { request: Box<Request>, answer: Box<Answer> },
    /// Why no release has begun.
    Failed(String),
}

impl Stacks {
    /// Stores a change of variables, and releases the services that use them.
    ///
    /// # Errors
    /// When the change is not stored.
    ///
    /// # Cancel safety
    /// It continues without its caller, so that no change is stored and then forgotten.
    pub async fn change_variables(
        &self,
        stack: &str,
        request: VariablesRequest,
    ) -> Result<VariablesAnswer, StackError> {
        let stacks = self.clone();
        let stack = stack.to_owned();
        let task = skep_io::task::spawn(async move { stacks.store_and_release(&stack, request).await });
        task.await.map_err(internal)?
    }

    /// The apply that would follow a change of variables. Nothing is stored.
    ///
    /// # Errors
    /// When the change would be refused, or only an apply could bring it to the services.
    pub async fn plan_variables(&self, stack: &str, change: SettingsChange) -> Result<Amendment, StackError> {
        self.check_may_set_variables(stack).await?;
        let stack = stack.to_owned();
        self.compute(move |state| amendment::with_values(state, &stack, &values_after(state, &stack, &change)?)).await
    }

    async fn check_may_set_variables(&self, stack: &str) -> Result<(), StackError> {
        let Some(limit) = &self.limit else { return Ok(()) };
        limit.check_variables(stack, &*self.documents.current_state().await?)
    }

    async fn store_and_release(&self, stack: &str, request: VariablesRequest) -> Result<VariablesAnswer, StackError> {
        self.check_may_set_variables(stack).await?;
        if request.is_environment {
            self.check_environment(stack).await?;
        }
        let mut answer = VariablesAnswer::default();
        let mut change = SettingsChange { set: request.set, unset: request.unset, ..SettingsChange::default() };
        if request.existing == Existing::Keep {
            let stored = self.values(stack).await?.variables;
            let differs = |name: &String, value: &mut Confidential| stored.get(name).is_some_and(|own| *own != value.0);
            answer.kept.extend(change.set.extract_if(.., differs).map(|(name, _)| name));
        }
        if request.existing != Existing::Replace {
            change.only_new = change.set.keys().cloned().collect();
        }
        let mut present = BTreeSet::new();
        if !request.generate.is_empty() && !request.force {
            let stack = stack.to_owned();
            present = self.compute(move |state| names_with_values(state, &stack)).await?;
        }
        for name in request.generate {
            if present.contains(&name) {
                answer.kept.push(name);
                continue;
            }
            if !request.force {
                change.only_new.insert(name.clone());
            }
            change.set.entry(name).or_insert_with(random_value);
        }
        if !request.no_release {
            let stack = stack.to_owned();
            let change = change.clone();
            self.compute(move |state| check_usable(state, &stack, &change)).await?;
        }
        settings::change(&*self.documents, stack, &change).await?;
        answer.changed = change.set.keys().chain(&change.unset).cloned().collect();
        if change.is_empty() || request.no_release {
            return Ok(answer);
        }
        let mut released = self.release_variables(stack, &mut answer).await;
        // Another change of variables may have come first, or the leader may just have begun an undo.
        for _ in 0..RETRIES {
            if !matches!(released, Err(StackError::Conflict(_))) {
                break;
            }
            released = self.release_variables(stack, &mut answer).await;
        }
        answer.outcome = released.unwrap_or_else(|error| VariablesOutcome::Failed(error.to_string()));
        answer.unused.retain(|name| change.set.contains_key(name));
        Ok(answer)
    }

    /// Sets the warnings and the unused variables of `answer`.
    async fn release_variables(
        &self,
        stack: &str,
        answer: &mut VariablesAnswer,
    ) -> Result<VariablesOutcome, StackError> {
        self.progress(stack, None, IDLE_TIMEOUT).await?;
        if !skep_core::release::has_history(&self.documents.state(), stack) {
            return Ok(VariablesOutcome::AwaitsFirstApply);
        }
        let Amendment { request, unused, warnings, .. } = self.amendment(stack).await?;
        answer.unused = unused.into_iter().collect();
        answer.warnings = warnings;
        let Some(request) = request else {
            let stack = stack.to_owned();
            return self.compute(move |state| running_release(state, &stack)).await;
        };
        let request = Request { how: How { force: false, prune: Prune::Nothing }, ..request };
        let applied = self.apply(request.clone()).await?;
        Ok(VariablesOutcome::Applied { request: Box::new(request), answer: Box::new(applied) })
    }
}

fn values_after(state: &View, stack: &str, change: &SettingsChange) -> Result<sources::Variables, StackError> {
    let changed = change.apply(state.stack(stack)?).map_err(StackError::Invalid)?;
    Ok(changed.variables.into_iter().map(|(name, value)| (name, value.0)).collect())
}

/// A value with which the files cannot be read, or exceed their rights, would block every later release of the stack.
fn check_usable(state: &View, stack: &str, change: &SettingsChange) -> Result<(), StackError> {
    let history = revisions::history(state, stack)?;
    let Some(sources) = history.in_force().and_then(|last| last.wanted.sources.as_deref()) else { return Ok(()) };
    let stored = values_after(state, stack, change)?;
    let changed = differing(&sources.stored, &stored).collect();
    let read = interpolation::read(&with_stored(sources, &stored, &changed));
    read.map_err(|error| StackError::Invalid(format!("nothing was stored: {error}")))?;
    if !sources.is_limited {
        return Ok(());
    }
    match amendment::with_values(state, stack, &stored) {
        Err(StackError::NeedsRights(missing)) => Err(StackError::Forbidden(format!(
            "nothing was stored: with this change the stack needs rights that an admin must approve first, with `skep \
             stack rights {stack} {}`",
            rights::flags(&missing)
        ))),
        Err(StackError::Forbidden(why)) => Err(StackError::Forbidden(format!("nothing was stored: {why}"))),
        // An apply can bring in what an amendment cannot.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Lets the client wait for a release that has the stored variables already, as a repeated apply does.
fn running_release(state: &View, stack: &str) -> Result<VariablesOutcome, StackError> {
    let history = revisions::history(state, stack)?;
    let stored = settings::values(state, stack)?.variables;
    let has_them = |last: &&Revision| last.wanted.sources.as_ref().is_some_and(|sources| sources.stored == stored);
    let Some(last) = history.last().filter(|last| last.state == Some(State::Running)).filter(has_them) else {
        return Ok(VariablesOutcome::Stored);
    };
    let accepted = Accepted { release: Some(last.number), revision: last.number, ..Accepted::default() };
    let answer = Answer { accepted: Some(accepted), ..Answer::default() };
    let mut request = Request::of_rollback(last, last);
    request.wanted.is_amendment = true;
    Ok(VariablesOutcome::Applied { request: Box::new(request), answer: Box::new(answer) })
}

/// The variables that are not empty. A stored value wins over the shell of the last release, and that over its files.
fn names_with_values(state: &View, stack: &str) -> Result<BTreeSet<String>, StackError> {
    let last = revisions::history(state, stack)?.revisions.pop();
    let sources = last.and_then(|last| last.wanted.sources).unwrap_or_default();
    let mut all = skep_manifest::sources::variables(&sources);
    all.extend(sources.shell);
    all.extend(settings::values(state, stack)?.variables);
    all.retain(|_, value| !value.is_empty());
    Ok(all.into_keys().collect())
}

fn random_value() -> Confidential {
    Confidential(Alphanumeric.sample_string(&mut rand::rng(), GENERATED_LENGTH))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, STACK, SharedCluster};

    fn setting(name: &str) -> VariablesRequest {
        VariablesRequest { set: [(name.to_owned(), Confidential("1".into()))].into(), ..VariablesRequest::default() }
    }

    fn applied() -> Stacks {
        let mut cluster = Cluster::new();
        cluster.apply("services: {web: {image: x, environment: {A: '${A:-}', KEY: $KEY}}}");
        SharedCluster::of(cluster).stacks()
    }

    #[tokio::test]
    async fn one_call_stores_a_variable_and_begins_its_release() {
        let stacks = applied();
        let changed = stacks.change_variables(STACK, setting("A")).await.unwrap();
        assert_eq!(changed.changed, ["A"]);
        let VariablesOutcome::Applied { answer, .. } = changed.outcome else { panic!("nothing is applied") };
        assert_eq!(answer.accepted.unwrap().release, Some(2));
    }

    #[tokio::test]
    async fn a_repeated_change_waits_for_the_release_that_has_it() {
        let stacks = applied();
        stacks.change_variables(STACK, setting("A")).await.unwrap();
        let repeated = stacks.change_variables(STACK, setting("A")).await.unwrap();
        let VariablesOutcome::Applied { answer, .. } = repeated.outcome else { panic!("nothing is awaited") };
        let accepted = answer.accepted.unwrap();
        assert_eq!((accepted.apply, accepted.release), (None, Some(2)));
        let unused = stacks.change_variables(STACK, setting("UNUSED")).await.unwrap();
        assert!(matches!(unused.outcome, VariablesOutcome::Stored));
    }

    #[tokio::test]
    async fn the_plan_of_a_change_stores_nothing() {
        let stacks = applied();
        let change = SettingsChange { set: setting("A").set, ..SettingsChange::default() };
        let request = stacks.plan_variables(STACK, change).await.unwrap().request.unwrap();
        let plan = stacks.apply(Request { dry_run: true, ..request }).await.unwrap().plan;
        assert_eq!(plan.changes.len(), 1);
        assert!(stacks.values(STACK).await.unwrap().variables.is_empty());
    }

    #[tokio::test]
    async fn a_value_that_exceeds_the_rights_of_the_files_is_not_stored() {
        let mut cluster = Cluster::new();
        let mut request = cluster.request("services: {web: {image: x, cap_add: ['${CAP:-KILL}']}}");
        request.wanted.sources.as_mut().unwrap().is_limited = true;
        cluster.run(request);
        let stacks = SharedCluster::of(cluster).stacks();
        let set = [("CAP".to_owned(), Confidential("SYS_ADMIN".into()))].into();
        let refusal =
            stacks.change_variables(STACK, VariablesRequest { set, ..Default::default() }).await.err().unwrap();
        assert!(refusal.to_string().contains(&format!("`skep stack rights {STACK} --allow ")), "{refusal}");
        assert!(stacks.values(STACK).await.unwrap().variables.is_empty());
    }

    #[tokio::test]
    async fn a_stack_without_a_release_only_stores_it() {
        let changed = applied().change_variables("other", setting("A")).await.unwrap();
        assert!(matches!(changed.outcome, VariablesOutcome::AwaitsFirstApply));
    }

    #[tokio::test]
    async fn a_generated_value_replaces_a_present_one_only_by_force() {
        let stacks = applied();
        let generate = ["KEY".to_owned(), "NEW".to_owned()].into();
        let request = VariablesRequest { generate, no_release: true, ..VariablesRequest::default() };
        let first = stacks.change_variables(STACK, request.clone()).await.unwrap();
        assert_eq!(first.kept, ["KEY"]);
        assert_eq!(first.changed, ["NEW"]);
        assert_eq!(stacks.values(STACK).await.unwrap().variables["NEW"].len(), GENERATED_LENGTH);
        let forced = stacks.change_variables(STACK, VariablesRequest { force: true, ..request }).await.unwrap();
        assert_eq!(forced.changed, ["KEY", "NEW"]);
    }

    #[tokio::test]
    async fn an_import_replaces_a_stored_value_only_if_it_says_so() {
        let stacks = applied();
        let of = |value: &str, existing| {
            let set = ["A", value].map(|name| (name.to_owned(), Confidential(value.into()))).into();
            VariablesRequest { set, existing, no_release: true, ..VariablesRequest::default() }
        };
        stacks.change_variables(STACK, of("first", Existing::Refuse)).await.unwrap();
        stacks.change_variables(STACK, of("first", Existing::Refuse)).await.unwrap();
        let refusal = stacks.change_variables(STACK, of("second", Existing::Refuse)).await.err().unwrap();
        assert!(refusal.to_string().contains("would replace the stored value of A"), "{refusal}");
        assert!(stacks.values(STACK).await.unwrap().variables.keys().eq(["A", "first"]));
        let kept = stacks.change_variables(STACK, of("second", Existing::Keep)).await.unwrap();
        assert_eq!((kept.kept, kept.changed), (vec!["A".to_owned()], vec!["second".to_owned()]));
        assert_eq!(stacks.values(STACK).await.unwrap().variables["A"], "first");
    }

    #[tokio::test]
    async fn an_ordinary_stack_is_not_changed_as_an_environment() {
        let stacks = applied();
        let request = VariablesRequest { is_environment: true, ..setting("A") };
        let error = stacks.change_variables(STACK, request).await.err().unwrap();
        assert!(error.to_string().contains("is no environment"), "{error}");
        assert!(stacks.values(STACK).await.unwrap().variables.is_empty());
    }
}
