//! Gives a stack new variables without a checkout. Pure.
//!
//! The [files of the last revision](skep_proto::model::stack::wanted::sources) are read with the variables of then, and with those of now. Each
//! field that differs is changed in the revision's specs, which keep their built images, sent files and storage.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skep_core::apply::{Base64, FileContent};
use skep_core::view::View;
use skep_manifest::sources::{is_stand_in, read_again};
use skep_manifest::stack::{DeclaredFile, Stack, StackService};
use skep_proto::model::stack::wanted::sources::{Sources, Variables};
use skep_proto::model::stack::wanted::{FileWanted, Wanted};
use skep_proto::model::{Dialect, ServiceSpec};
use skep_proto::text::listed;

use crate::{Request, Revision, StackError, StackLimit};

/// It holds secrets, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Amendment {
    /// `None` if the stack has no release yet, or no service would change.
    pub request: Option<Request>,
    /// The changed variables that the files do not use.
    pub unused: BTreeSet<String>,
    pub warnings: Vec<String>,
}

pub(crate) fn of(state: &View, stack: &str) -> Result<Amendment, StackError> {
    let history = crate::revisions::history(state, stack)?;
    let Some((last, present)) = history.last().zip(history.last_wanted()) else { return Ok(Amendment::default()) };
    let before = present.sources.as_deref().ok_or_else(|| needs_apply("the last release has not kept its files"))?;
    let stored: Variables = state.stack(stack)?.variables.into_iter().map(|(name, value)| (name, value.0)).collect();
    // The services may still have the values from before a release that has failed.
    let good = history.revisions.iter().rfind(|one| !one.failed).and_then(|one| one.wanted.sources.as_deref());
    let earlier = [before].into_iter().chain(good).map(|sources| &sources.stored);
    let changed: BTreeSet<_> = earlier.clone().flat_map(|earlier| differing(earlier, &stored)).collect();
    let mut sources = Sources { stored, ..before.clone() };
    sources.shell.retain(|name, _| !changed.contains(name));
    let new = read_again(&sources).map_err(|problems| {
        StackError::Invalid(format!("the files of the last release cannot be read with these variables\n{problems}"))
    })?;
    let mut amendment = Amendment { unused: &changed - &used(&new, &sources), ..Amendment::default() };
    amendment.unused.retain(|name| sources.stored.contains_key(name));
    let mut request = Request::of_rollback(&Revision { wanted: present.clone(), ..Revision::default() }, last);
    let unchanged = request.wanted.services.clone();
    for stored in earlier {
        // Older variables need not suit the newest files.
        let Ok(old) = read_again(&Sources { stored: stored.clone(), ..before.clone() }) else { continue };
        amendment.warnings.extend(check(&old, &new)?);
        amend(&mut request, &old, &new)?;
    }
    amendment.warnings.dedup();
    let mut amended = request.wanted.clone();
    amended.services.retain(|name, spec| unchanged.get(name) != Some(spec));
    if amended.services.is_empty() && request.contents.is_empty() {
        return Ok(amendment);
    }
    if sources.is_limited {
        let only_amended = Wanted { name: amended.name, services: amended.services, ..Wanted::default() };
        let wanted = Wanted { files: request.wanted.files[..request.contents.len()].to_vec(), ..only_amended };
        StackLimit::of_repository(stack, state).check_request(&Request { wanted, ..Request::default() }, state)?;
    }
    request.source =
        format!("variables: {}", listed(&(&changed - &amendment.unused).into_iter().collect::<Vec<_>>(), "and"));
    request.wanted.is_amendment = request.wanted.has(Dialect::Compose);
    request.wanted.directives.variables = new.parts.directives.variables;
    request.wanted.sources = Some(Box::new(sources));
    Ok(Amendment { request: Some(request), ..amendment })
}

fn needs_apply(why: &str) -> StackError {
    StackError::Invalid(format!("{why}, so the variables take effect with the next `skep apply` or commit"))
}

fn differing<'a>(one: &'a Variables, other: &'a Variables) -> impl Iterator<Item = String> + 'a {
    one.keys().chain(other.keys()).filter(|name| one.get(*name) != other.get(*name)).cloned()
}

/// The stored variables that the files refer to, or pass on with `env_file`.
fn used(files: &Stack, sources: &Sources) -> BTreeSet<String> {
    let referred = files.sources.references().values().flat_map(|found| found.set.iter().chain(&found.valueless));
    let containers = files.parts.services.iter().flat_map(|service| &service.spec.task.containers);
    let lines = containers.flat_map(|container| &container.env).filter_map(|line| line.split_once('='));
    let passed = lines.filter(|(name, value)| sources.stored.get(*name).is_some_and(|own| own == value));
    referred.cloned().chain(passed.map(|(name, _)| name.to_owned())).collect()
}

/// Refuses what only a checkout can change. Returns warnings.
fn check(old: &Stack, new: &Stack) -> Result<Vec<String>, StackError> {
    let keys = |files: &Stack| files.parts.services.iter().map(|service| service.key.clone()).collect::<Vec<_>>();
    let names = |files: &Stack| files.parts.files.iter().map(|file| file.name.clone()).collect::<Vec<_>>();
    let before = &old.parts;
    let now = &new.parts;
    let external = |files: &Stack| Wanted::from(files).external_networks;
    if keys(old) != keys(new)
        || names(old) != names(new)
        || (&before.networks, external(old)) != (&now.networks, external(new))
        || before.directives.protection != now.directives.protection
    {
        return Err(needs_apply("a variable changes the stack's services, networks, secrets or protection"));
    }
    let mut warnings = Vec::new();
    for (old, new) in before.services.iter().zip(&now.services) {
        let key = &new.key;
        let life_cycle =
            |parts: &skep_manifest::stack::Parts| parts.directives.life_cycles.get(&new.spec.annotations.name).copied();
        if !old.spec.mounts().eq(new.spec.mounts()) || life_cycle(before) != life_cycle(now) {
            return Err(needs_apply(&format!("a variable changes the mounts or the restarts of {key}")));
        }
        if new.build.is_some() && !old.spec.task.images().eq(new.spec.task.images()) {
            return Err(needs_apply(&format!("a variable names the image that is built for {key}")));
        }
        if old.build != new.build {
            warnings.push(format!("the image of {key} was built with the old value: `skep apply` builds it again"));
        }
    }
    Ok(warnings)
}

/// Changes what differs between two readings of the same files.
fn amend(request: &mut Request, old: &Stack, new: &Stack) -> Result<(), StackError> {
    for (old, new) in old.parts.services.iter().zip(&new.parts.services) {
        if let Some(spec) = request.wanted.services.get_mut(&new.spec.annotations.name) {
            spec.adopt(&comparable(old), &comparable(new));
        }
    }
    let files = old.parts.files.iter().zip(&new.parts.files);
    files.filter(|(old, new)| old.content != new.content).try_for_each(|(_, new)| replace_file(request, new))
}

fn comparable(service: &StackService) -> ServiceSpec {
    service.whole_spec().canonical()
}

/// Has the services use the new content of a secret or config. The plan then gives it its next name.
fn replace_file(request: &mut Request, file: &DeclaredFile) -> Result<(), StackError> {
    let content = file.content.as_ref().map(|content| content.0.clone()).filter(|content| !is_stand_in(content));
    let content = content.ok_or_else(|| needs_apply(&format!("a variable names the file of {}", file.key)))?;
    let Request { wanted, contents, .. } = request;
    let is_version = |kind, name: &str| {
        let is_numbered = |rest: &str| rest.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok());
        kind == file.kind && name.strip_prefix(&file.name).is_some_and(|rest| rest.is_empty() || is_numbered(rest))
    };
    if wanted.files.iter().any(|known| known.has_content && is_version(known.kind, &known.name)) {
        return Ok(());
    }
    for spec in wanted.services.values_mut() {
        spec.rename_files(|kind, name| is_version(kind, name).then(|| file.name.clone()));
    }
    wanted.files.retain(|known| !is_version(known.kind, &known.name));
    let DeclaredFile { kind, key, name, is_named, labels, template_driver, .. } = file.clone();
    wanted.files.insert(0, FileWanted { kind, key, name, is_named, has_content: true });
    contents.insert(0, Some(FileContent { labels, template_driver, data: Base64(content) }));
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::document::Stored;
    use skep_proto::model::repository::Confidential;

    use super::*;
    use crate::testing::Cluster;

    /// The files of a token passed its limits with the values of then, and an admin's apply is not checked at all.
    #[test]
    fn a_variable_gives_the_files_of_a_token_no_rights() {
        let amended = |is_limited, name: &str| {
            let mut cluster = Cluster::new();
            let file = "services: {web: {image: x, privileged: '${ROOT:-false}', environment: {A: '${A:-}'}}}";
            let mut request = cluster.request(file);
            request.wanted.sources.as_mut().unwrap().is_limited = is_limited;
            let stack = request.wanted.name.clone();
            cluster.run(request);
            let state = cluster.state();
            let path = skep_proto::model::stack::Stack::path(&stack);
            let mut stored = state.stack(&stack).unwrap();
            stored.variables.insert(name.into(), Confidential("true".into()));
            cluster.put(&path, stored.content());
            of(&cluster.state(), &stack).map(|amendment| amendment.request.is_some())
        };
        assert!(amended(false, "ROOT").unwrap() && amended(true, "A").unwrap());
        assert!(amended(true, "ROOT").unwrap_err().to_string().contains("privileged"));
    }
}
