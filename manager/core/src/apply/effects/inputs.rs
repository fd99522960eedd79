//! Services that would be made from other files than in their last good release, or else in their last one.

use std::collections::BTreeSet;

use skep_proto::command_line::quote;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::wanted::sources::Sources;
use skep_proto::model::stack::wanted::{Wanted, file_key, origin_key};
use skep_proto::text::listed;

use super::StackTransition;

/// The name under which the user accepts other files.
const FILES: &str = "files";

/// A service that the plan changes, and that other files have made.
pub(super) struct FileDifference<'a> {
    service: &'a String,
    /// The paths of those files.
    earlier: &'a [String],
    /// One of them is not given now.
    pub lacks_one: bool,
}

impl<'a> FileDifference<'a> {
    pub fn of(change: &StackTransition<'a>) -> Option<Self> {
        let last = change.history.last_good().or(change.history.last())?;
        // An environment's own file is found by its name, so a new one is an edit.
        let own_file = change.wanted.environment().map(|own| format!("compose.{}.yaml", own.suffix()));
        let difference = |service: &'a String| {
            let earlier = files_of(&last.wanted, service)?;
            let before = keys(earlier);
            let now = keys(files_of(change.wanted, service)?);
            let lacks_one = !before.is_subset(&now);
            let adds_one = now.difference(&before).any(|key| Some(key) != own_file.as_ref());
            (lacks_one || adds_one).then_some(Self { service, earlier, lacks_one })
        };
        change.changed().filter_map(|(_, new)| difference(&new.annotations.name)).max_by_key(|found| found.lacks_one)
    }
}

/// A user who names files has chosen them. A bare `skep apply` takes whatever the directory has.
pub(super) fn other_files(change: &StackTransition<'_>) -> Vec<Loss> {
    let Some(checkout) = change.wanted.checkout.as_ref().filter(|checkout| checkout.has_default_files) else {
        return Vec::new();
    };
    let Some(FileDifference { service, earlier, .. }) = FileDifference::of(change) else { return Vec::new() };
    let before = as_typed(earlier, change);
    let now = as_typed(files_of(change.wanted, service).unwrap_or_default(), change);
    let advice = if checkout.is_commit {
        "name the files with `skep stack follow --file`".to_owned()
    } else {
        let environment = change.wanted.environment().map(|own| format!(" -e {}", own.name)).unwrap_or_default();
        let command = |files: &[String]| {
            let flags: String = files.iter().flat_map(|file| [" -f ".to_owned(), quote(file)]).collect();
            format!("`skep apply{environment}{flags}`")
        };
        format!("{} keeps the files, and {} changes them", command(&before), command(&now))
    };
    let text = format!(
        "the last release was made from {}, and this one would be made from {}: {advice}",
        listed(&before, "and"),
        listed(&now, "and")
    );
    vec![Loss::new(LossKind::Value, FILES, service, text)]
}

/// Whether `--env-file` names other files. The usual cause is staging's file without a stack for staging.
pub(super) fn has_other_env_files(last: &Sources, now: &Sources) -> bool {
    let names = |sources: &Sources| {
        let mut names = keys(sources.env_files.as_deref().unwrap_or_default());
        names.remove(".env");
        names
    };
    names(last) != names(now)
}

/// `None` if the files are not known, as with standard input.
fn files_of<'a>(wanted: &'a Wanted, service: &str) -> Option<&'a [String]> {
    let files = wanted.origins.get(&origin_key("service", service))?;
    (!files.is_empty() && !files.contains(&String::new())).then_some(files)
}

fn keys(paths: &[String]) -> BTreeSet<String> {
    paths.iter().map(|path| file_key(path)).collect()
}

/// The files as a user has named them, and in the order in which they are merged.
fn as_typed(paths: &[String], change: &StackTransition<'_>) -> Vec<String> {
    let earlier = change.history.revisions.iter().rev().map(|revision| &revision.wanted);
    let all = std::iter::once(change.wanted).chain(earlier).filter_map(|wanted| wanted.sources.as_deref());
    let names = |sources: &Sources| -> Vec<String> {
        sources.inputs.iter().map(|input| input.name.trim_prefix("./").to_owned()).collect()
    };
    all.map(names).find(|names| keys(names) == keys(paths)).unwrap_or_else(|| paths.to_vec())
}
