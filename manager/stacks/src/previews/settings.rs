//! What an admin sets for the previews of a project.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use skep_control::Documents;
use skep_proto::ControlError;
use skep_proto::model::follow::Follow;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::previews::{Previews, project_of, stack_name};
use skep_proto::model::users::Users;

use crate::{StackError, is_stack_name};

const DAY: u64 = 86_400;
/// It leaves room for a branch and a service in a name of 63 characters.
const MAX_PROJECT: usize = 35;
const MAX_PATTERNS: usize = 100;
const MAX_TEXT: usize = 255;

/// A field that is absent stays as it is. The others are as in [`skep_proto::model::stack::previews::Settings`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PreviewsChange {
    pub branches: Option<Vec<String>>,
    pub from: Option<String>,
    pub copies_data: Option<bool>,
    pub max: Option<u64>,
    pub memory: Option<u64>,
    pub idle: Option<u64>,
    pub age: Option<u64>,
    /// In the format of `htpasswd`; empty for no password.
    pub users: Option<Confidential>,
}

/// Previews whose branch no longer matches end. The others get the new settings with their next deployment.
///
/// # Errors
/// For invalid settings.
pub async fn configure(control: &dyn Documents, project: &str, change: &PreviewsChange) -> Result<(), StackError> {
    if !is_stack_name(project) || project.len() > MAX_PROJECT || project_of(&stack_name(project, "1")) != Some(project)
    {
        return Err(StackError::Invalid(format!(
            "{project:?} cannot have previews: the name of a project has at most {MAX_PROJECT} characters, and no `-pr-`"
        )));
    }
    let state = control.current_state().await?;
    if let Some(from) =
        change.from.as_ref().filter(|from| !from.is_empty() && state.document(&Stack::path(from)).is_none())
    {
        return Err(StackError::Invalid(format!(
            "there is no stack {from}: apply it, or give it variables with `skep env set`"
        )));
    }
    let last = crate::revisions::history(&state, project)?.revisions.pop();
    if let Some(sources) = last.and_then(|last| last.wanted.sources).filter(|sources| sources.environment.is_some()) {
        return Err(StackError::Invalid(format!(
            "{project} is an environment: previews belong to {}",
            sources.project
        )));
    }
    let is_followed = state.document(&Follow::path(project)).is_some();
    if change.branches.as_ref().is_some_and(|patterns| !patterns.is_empty()) && !is_followed {
        return Err(StackError::Invalid(format!(
            "{project} follows no repository: run `skep stack follow {project} URL` first"
        )));
    }
    change.check().map_err(StackError::Invalid)?;
    super::change(control, project, |previews| change.apply(previews)).await?;
    match crate::follow::wake(control, project).await {
        Ok(()) | Err(ControlError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

impl PreviewsChange {
    fn check(&self) -> Result<(), String> {
        let within = |value: Option<u64>, range: RangeInclusive<u64>, rule: &str| {
            if value.is_none_or(|value| range.contains(&value)) { Ok(()) } else { Err(rule.to_owned()) }
        };
        within(self.max, 0..=500, "--max must be a number from 0 to 500")?;
        within(self.memory, 32 << 20..=1 << 40, "--memory must be a size from 32m to 1024g")?;
        within(self.idle, 5..=30 * DAY, "--idle must be a duration from 5s to 30d")?;
        within(self.age, 60..=365 * DAY, "--age must be a duration from 1m to 365d")?;
        let patterns = self.branches.as_deref().unwrap_or_default();
        if patterns.len() > MAX_PATTERNS || patterns.iter().any(|pattern| pattern.len() > MAX_TEXT) {
            return Err(format!("--branches takes {MAX_PATTERNS} patterns of {MAX_TEXT} characters at most"));
        }
        match &self.users {
            Some(users) if users.0.len() > MAX_PATTERNS * MAX_TEXT => Err("the list of users is too long".to_owned()),
            Some(users) => Users::read(&users.0).map(drop).map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    pub(super) fn apply(&self, previews: &mut Previews) -> Result<(), String> {
        let Self { branches, from, copies_data, max, memory, idle, age, users } = self.clone();
        let own = &mut previews.settings;
        if let Some(branches) = branches.filter(|branches| *branches != own.branches) {
            own.branches = branches;
            previews.heads = Default::default();
            previews.waiting = Default::default();
            previews.problem = Default::default();
        }
        own.copies_data = copies_data.unwrap_or(own.copies_data && from.is_none());
        own.from = from.unwrap_or_else(|| own.from.clone());
        for (setting, value) in
            [(&mut own.max, max), (&mut own.memory, memory), (&mut own.idle, idle), (&mut own.age, age)]
        {
            *setting = value.unwrap_or(*setting);
        }
        previews.users = users.unwrap_or_else(|| previews.users.clone());
        for preview in previews.stacks.values_mut() {
            preview.is_ending |= preview.branch.as_ref().is_some_and(|branch| !own.matches(branch));
        }
        if own.copies_data && own.from.is_empty() {
            return Err("--data needs the environment whose data is copied: add --from".to_owned());
        }
        Ok(())
    }
}
