//! The variables and the approved rights of a stack. Only admins change them. They end with the stack, but its
//! variables stay for as long as its data does, which may need a password among them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skep_control::Documents;
use skep_core::view::View;
use skep_manifest::reader::is_stack_name;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::labels::{REVISION_LABEL, STACK_LABEL};
use skep_proto::model::Labels;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::rights::Rights;
use skep_proto::model::stack::storage::StorageKind;
use skep_proto::model::stack::variables::Variables;
use skep_proto::model::stack::{NAME, Stack};

use crate::StackError;
use crate::removal::remove_documents;

/// Of all names and values. The stack's document must keep room for the record of its storage.
const MAX_BYTES: usize = 128 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SettingsChange {
    /// Replaces all variables, before `set` and `unset`.
    pub variables: Option<Variables>,
    pub set: Variables,
    /// Those of `set` that must not have another value yet.
    #[serde(skip)]
    pub only_new: BTreeSet<String>,
    pub unset: BTreeSet<String>,
    pub allow: Rights,
    pub revoke: Rights,
}

/// What the API shows of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The names.
    pub variables: Vec<String>,
    pub rights: Rights,
}

/// What the cluster adds to the Compose files of a stack. It has values, so it is only for those who can deploy it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Values {
    pub variables: skep_proto::model::stack::wanted::sources::Variables,
    /// The base domain; empty without one.
    pub domain: String,
}

pub(crate) fn values(state: &View, stack: &str) -> Result<Values, StackError> {
    let variables = state.stack(stack)?.variables.into_iter().map(|(name, value)| (name, value.0)).collect();
    let domain = state.cluster().and_then(|cluster| Some(cluster.gateway.as_ref()?.domain.clone()));
    Ok(Values { variables, domain: domain.unwrap_or_default() })
}

/// The stored variables of a stack, and those of the `.env` of its last release.
///
/// # Errors
/// When the stack's document or its history cannot be read.
pub fn variables(
    state: &View,
    stack: &str,
) -> Result<skep_proto::model::stack::wanted::sources::Variables, StackError> {
    let history = crate::revisions::history(state, stack)?;
    let sources = history.last().and_then(|last| last.wanted.sources.as_deref());
    let mut all = sources.map(skep_manifest::sources::variables).unwrap_or_default();
    all.extend(values(state, stack)?.variables);
    Ok(all)
}

/// # Errors
/// When the stack's document cannot be read.
pub fn show(state: &View, stack: &str) -> Result<Settings, StackError> {
    let stored = state.stack(stack).map_err(|error| StackError::Invalid(error.to_string()))?;
    Ok(Settings { variables: stored.variables.into_keys().collect(), rights: stored.rights })
}

/// It takes effect with the next deployment, or with an [`Amendment`](crate::Amendment).
///
/// # Errors
/// For an invalid change.
pub async fn change(control: &dyn Documents, stack: &str, change: &SettingsChange) -> Result<(), StackError> {
    if change.is_empty() {
        return Ok(());
    }
    if !is_stack_name(stack) {
        return Err(StackError::Invalid(format!("{stack:?} is not a valid name of a stack")));
    }
    let next = |stored: Option<Stack>| {
        change.apply(stored.unwrap_or_else(|| Stack::new(stack))).map_err(ControlError::InvalidArgument)
    };
    Ok(documents::change(control, (stack, NAME), next).await.map(drop)?)
}

/// Ends the following of a stack that is removed, its variables and its rights. Returns whether it had any of them.
/// A preview ends altogether.
///
/// # Errors
/// Those of the store.
pub async fn end(control: &dyn Documents, stack: &str) -> Result<bool, StackError> {
    let had_any = has_any(&*control.current_state().await?, stack)?;
    if !had_any || crate::previews::end(control, stack).await? {
        return Ok(had_any);
    }
    remove_documents(control, stack, &[Kind::Follow]).await?;
    if has_own(&*control.current_state().await?, stack) {
        let next = |stored: Option<Stack>| Ok(ended(stored.unwrap_or_else(|| Stack::new(stack))));
        documents::change(control, (stack, NAME), next).await?;
    }
    Ok(true)
}

/// Whether [`end`] has anything to end.
pub(crate) fn has_any(state: &View, stack: &str) -> Result<bool, StackError> {
    let is_followed = !state.documents(&Kind::Follow.path(stack, "")).is_empty();
    Ok(state.preview(stack)?.is_some() || is_followed || has_own(state, stack))
}

/// Whether the stack's document has variables or rights that end with it.
fn has_own(state: &View, stack: &str) -> bool {
    // A document that cannot be read is a finding, and must not prevent the removal.
    let present = state.stack(stack).unwrap_or_default();
    ended(present.clone()) != present
}

fn ended(mut stack: Stack) -> Stack {
    stack.rights.clear();
    if stack.storage.entries.iter().all(|entry| entry.kind == StorageKind::Copy) {
        stack.variables.clear();
        stack.environment = Default::default();
    }
    stack
}

/// `docker stack rm` has no request of its own: it removes the services, and then the configs with the revisions.
/// `labels` are those of a config that was just removed.
///
/// # Errors
/// Those of the store.
pub async fn end_with_last_revision(control: &dyn Documents, labels: &Labels) -> Result<(), StackError> {
    if !labels.contains_key(REVISION_LABEL) {
        return Ok(());
    }
    let Some(stack) = labels.get(STACK_LABEL) else { return Ok(()) };
    let state = control.current_state().await?;
    let remains = state.services().iter().any(|one| !one.pending_delete && one.spec.annotations.is_of(stack))
        || skep_core::release::has_history(&state, stack);
    if remains { Ok(()) } else { end(control, stack).await.map(drop) }
}

impl SettingsChange {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn apply(&self, mut stack: Stack) -> Result<Stack, String> {
        if let Some(all) = &self.variables {
            stack.variables.clone_from(all);
        }
        let is_replaced =
            |name: &&String| stack.variables.get(*name).is_some_and(|own| self.set.get(*name) != Some(own));
        let replaced: Vec<_> = self.only_new.iter().filter(is_replaced).cloned().collect();
        if !replaced.is_empty() {
            let names = skep_proto::text::listed(&replaced, "and");
            return Err(format!(
                "this would replace the stored value of {names}, which needs --force; nothing was changed"
            ));
        }
        stack.variables.extend(self.set.clone());
        stack.rights.extend(self.allow.iter().cloned());
        stack.revoked = &(&stack.revoked - &self.allow) | &self.revoke;
        for name in &self.unset {
            stack.variables.remove(name).ok_or_else(|| format!("the stack {} has no variable {name}", stack.name))?;
        }
        for right in &self.revoke {
            stack.rights.take(right).ok_or_else(|| format!("the stack {} has no right {right}", stack.name))?;
        }
        let is_name =
            |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        if !stack.variables.keys().all(is_name) {
            return Err("the name of a variable has letters, digits, and _ . -".to_owned());
        }
        let mut given = self.variables.iter().flatten().chain(&self.set);
        if let Some((name, _)) = given.find(|(_, value)| value.0.contains('\0')) {
            return Err(format!("the value of {name} has a zero byte, which no variable can hold: use a secret"));
        }
        match stack.variables.iter().map(|(name, value)| name.len() + value.0.len()).sum() {
            0..=MAX_BYTES => Ok(stack),
            bytes => Err(format!("the variables have {bytes} bytes, the limit is {MAX_BYTES}: use a secret")),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::repository::Confidential;

    use super::*;

    #[test]
    fn a_restore_brings_back_no_right_that_was_revoked() {
        let rights = |text: &str| text.split_whitespace().map(|right| right.parse().unwrap()).collect::<Rights>();
        let saved = Stack { rights: rights("option:privileged port:80"), ..Stack::new("shop") };
        let revoke = SettingsChange { revoke: rights("option:privileged"), ..SettingsChange::default() };
        let removed = Stack { rights: Rights::new(), ..revoke.apply(saved.clone()).unwrap() };
        assert_eq!(removed.restored_from(&saved).rights, rights("port:80"));
        assert_eq!(Stack::new("shop").restored_from(&saved).rights, saved.rights, "on a new cluster");
    }

    #[test]
    fn a_value_with_a_zero_byte_is_not_stored() {
        let set = [("KEY".to_owned(), Confidential("a\0b".into()))].into();
        let refused = SettingsChange { set, ..SettingsChange::default() }.apply(Stack::new("shop"));
        assert!(refused.unwrap_err().contains("KEY"));
    }

    #[test]
    fn a_file_replaces_all_variables_and_a_mistake_changes_none() {
        let of = |name: &str, bytes| Variables::from([(name.to_owned(), Confidential("x".repeat(bytes)))]);
        let names = |change: SettingsChange| {
            let changed = change.apply(Stack { variables: of("A", 1), ..Stack::new("shop") });
            changed.ok().map(|stack| stack.variables.into_keys().collect::<String>())
        };
        assert_eq!(names(SettingsChange { set: of("B", 1), ..SettingsChange::default() }).unwrap(), "AB");
        assert_eq!(names(SettingsChange { variables: Some(of("B", 1)), ..SettingsChange::default() }).unwrap(), "B");
        assert_eq!(names(SettingsChange { unset: ["A".into()].into(), ..SettingsChange::default() }).unwrap(), "");
        assert_eq!(names(SettingsChange { unset: ["B".into()].into(), ..SettingsChange::default() }), None);
        assert_eq!(
            [of("B C", 1), of("B", MAX_BYTES)].map(|set| names(SettingsChange { set, ..SettingsChange::default() })),
            [None, None]
        );
    }
}
