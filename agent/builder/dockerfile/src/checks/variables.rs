//! The checks that follow variables and paths.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::{MAX_WARNINGS, Surroundings, add};
use crate::instruction::{Instruction, Kind};
use crate::stages::{Dockerfile, Stage};
use crate::words::nearest;
use crate::{Expander, Lines, Warning};
use skep_proto::git::GitAddress;
use skep_proto::path::clean_relative;

/// Names that are compared with an undefined one, for a suggestion.
const MAX_SUGGESTIONS: usize = 200;

/// The variables in a word for which `is_defined` is false.
fn undefined(expand: impl FnOnce(&dyn crate::Variables), is_defined: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let missing = RefCell::new(BTreeSet::new());
    expand(&|name: &str| {
        if !is_defined(name) {
            missing.borrow_mut().insert(name.to_owned());
        }
        // Its value does not matter here, and `${NAME:?}` must not end the scan.
        Some("x".to_owned())
    });
    missing.into_inner()
}

/// The lines of `FROM`.
pub fn bases(file: &Dockerfile, around: &Surroundings<'_>, found: &mut Vec<Warning>) {
    let expander = Expander::new(file.escape);
    let declared: BTreeSet<&str> = file
        .arguments
        .iter()
        .map(|argument| &argument.name)
        .chain(around.automatic.keys())
        .map(String::as_str)
        .collect();
    let defaults = file.global_arguments(&expander, &BTreeMap::new(), around.automatic);
    for stage in &file.stages {
        for text in [&stage.image, &stage.platform] {
            let names = undefined(|values| drop(expander.word(text, values)), |name| declared.contains(name));
            for name in names.iter().take(MAX_WARNINGS.saturating_sub(found.len())) {
                let near = nearest(name, declared.iter().copied().take(MAX_SUGGESTIONS));
                let near = near.map(|near| format!(" (did you mean {near}?)")).unwrap_or_default();
                let text = format!("FROM argument '{name}' is not declared{near}");
                add(found, "UndefinedArgInFrom", "Declare it with ARG before the first FROM", text, stage.lines);
            }
        }
        if let Ok(defaults) = &defaults
            && let Ok(name) = expander.word(&stage.image, &|name: &str| defaults.get(name).cloned())
            && !(around.is_reference)(&name)
        {
            let text = format!("Default value for ARG {} results in empty or invalid base image name", stage.image);
            add(found, "InvalidDefaultArgInFrom", "The build should work without --build-arg", text, stage.lines);
        }
        let is_named_so = stage.platform.split('/').take(2).any(|part| stage.name.contains(part));
        if !stage.platform.is_empty() && !stage.platform.contains('$') && !is_named_so {
            let text = format!("FROM --platform flag should not use constant value {:?}", stage.platform);
            add(found, "FromPlatformFlagConstDisallowed", "Give --platform to the build", text, stage.lines);
        }
    }
}

/// Warns of variables that nothing defines, and adds those that the stage defines to `defined`.
pub fn uses(stage: &Stage, expander: &Expander, defined: &mut BTreeSet<String>, found: &mut Vec<Warning>) {
    for Instruction { kind, lines, text: _ } in &stage.instructions {
        if let Kind::Arg(all) = kind {
            // Each sees those before it.
            for (name, default) in all {
                let scan = |values: &dyn crate::Variables| {
                    if let Some(text) = default {
                        drop(expander.word(text, values));
                    }
                };
                report(&undefined(scan, |name| defined.contains(name)), defined, *lines, found);
                defined.insert(name.clone());
            }
            continue;
        }
        let scan = |values: &dyn crate::Variables| {
            expanded_words(kind).into_iter().for_each(|text| drop(expander.word(text, values)));
            if let Kind::Copy(copy) = kind {
                let heredocs = copy.heredocs.iter().filter(|heredoc| heredoc.is_expanded);
                heredocs.for_each(|heredoc| drop(expander.text(&heredoc.content, values)));
            }
        };
        report(&undefined(scan, |name| defined.contains(name)), defined, *lines, found);
        if let Kind::Env(pairs) = kind {
            defined.extend(pairs.iter().map(|(name, _)| name.clone()));
        }
    }
}

fn report(names: &BTreeSet<String>, defined: &BTreeSet<String>, lines: Lines, found: &mut Vec<Warning>) {
    for name in names.iter().take(MAX_WARNINGS.saturating_sub(found.len())) {
        let near = nearest(name, defined.iter().map(String::as_str).take(MAX_SUGGESTIONS));
        let near = near.map(|near| format!(" (did you mean ${near}?)")).unwrap_or_default();
        let text = format!("Usage of undefined variable '${name}'{near}");
        add(found, "UndefinedVar", "Define variables with ARG or ENV before their use", text, lines);
    }
}

/// The words in which BuildKit looks for undefined variables. Commands are left to their shell.
fn expanded_words(kind: &Kind) -> Vec<&String> {
    match kind {
        Kind::Env(pairs) | Kind::Label(pairs) => pairs.iter().flat_map(|(name, value)| [name, value]).collect(),
        Kind::Copy(copy) => {
            copy.sources.iter().chain([&copy.target, &copy.chown, &copy.chmod, &copy.checksum]).collect()
        }
        Kind::Run(run) => run.mounts.iter().collect(),
        Kind::Workdir(word) | Kind::User(word) | Kind::StopSignal(word) => vec![word],
        Kind::Volume(words) => words.iter().collect(),
        Kind::From { .. }
        | Kind::Arg(_)
        | Kind::Cmd(_)
        | Kind::Entrypoint(_)
        | Kind::Expose(_)
        | Kind::Shell(_)
        | Kind::Healthcheck(_)
        | Kind::Onbuild(_)
        | Kind::Maintainer(_) => Vec::new(),
    }
}

/// Sources that `.dockerignore` excludes. With exceptions, something below them may be there.
pub fn ignored_sources(stage: &Stage, around: &Surroundings<'_>, found: &mut Vec<Warning>) {
    if around.ignore.has_exceptions() {
        return;
    }
    for instruction in &stage.instructions {
        let Kind::Copy(copy) = &instruction.kind else { continue };
        if !copy.from.is_empty() {
            continue;
        }
        let is_path = |source: &&String| !source.contains(['$', '<', ':']) && !GitAddress::is_git(source);
        for source in copy.sources.iter().filter(is_path) {
            let path = clean_relative(source);
            if !path.is_empty() && around.ignore.excludes(path.as_bytes()) {
                let verb = if copy.is_add { "Add" } else { "Copy" };
                let text = format!("Attempting to {verb} file {path:?} that is excluded by .dockerignore");
                add(found, "CopyIgnoredFile", "The context does not have this file", text, instruction.lines);
            }
        }
    }
}
