//! Changes the specs of a request for other values of the stored variables. Pure.
//!
//! The [files of a revision](skep_proto::model::stack::wanted::sources) are read with the variables of then, and with
//! those of now. Each field that differs is changed in the specs, which keep their built images, sent files and storage.

use std::collections::BTreeSet;

use skep_core::apply::{Base64, FileContent};
use skep_core::view::View;
use skep_manifest::sources::{is_stand_in, read_again};
use skep_manifest::stack::{DeclaredFile, Stack, StackService};
use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::wanted::sources::{Sources, Variables};
use skep_proto::model::stack::wanted::{FileWanted, Wanted, version_of};

use crate::{Request, Revision, StackError, StackLimit};

#[derive(Default)]
pub(super) struct Interpolated {
    /// The variables whose values have changed, and that the files use.
    pub used: BTreeSet<String>,
    /// The changed variables that are stored, and that the files do not use.
    pub unused: BTreeSet<String>,
    /// The secrets and configs that get another content.
    pub files: Vec<FileWanted>,
    pub has_changes: bool,
    pub warnings: Vec<String>,
}

/// The work on one request.
struct Update<'a> {
    request: &'a mut Request,
    earlier: &'a [&'a Variables],
    stored: &'a Variables,
    changed: BTreeSet<String>,
    /// The services that no reading of files has had yet.
    open: BTreeSet<String>,
    is_limited: bool,
    result: Interpolated,
}

/// Gives the services of `request` the values of `stored` in place of any of `earlier`. A service of another profile
/// or of other files is looked for in the files of `revisions`.
///
/// # Errors
/// If only an apply can make the change. The request may then be changed in part.
pub(super) fn update(
    request: &mut Request,
    earlier: &[&Variables],
    stored: &Variables,
    revisions: &[Revision],
    state: &View,
) -> Result<Interpolated, StackError> {
    let own = *request.wanted.sources.clone().ok_or_else(|| needs_apply("the release has not kept its files"))?;
    let unchanged = request.wanted.services.clone();
    let changed = earlier.iter().flat_map(|earlier| differing(earlier, stored)).collect();
    let open = unchanged.keys().cloned().collect();
    let mut update =
        Update { request, earlier, stored, changed, open, is_limited: false, result: Interpolated::default() };
    let current = with_stored(&own, stored, &update.changed);
    let new = read(&current)?;
    update.amend(&own, &new)?;

    let all_profiles = Sources { profiles: vec!["*".to_owned()], ..own };
    let older = revisions.iter().rev().filter_map(|revision| revision.wanted.sources.as_deref());
    for sources in older.chain([&all_profiles]) {
        if !update.open.is_empty()
            && let Ok(other) = read_again(&with_stored(sources, stored, &update.changed))
            && other.parts.services.iter().any(|service| update.open.contains(&service.spec.annotations.name))
        {
            update.amend(sources, &other)?;
        }
    }

    let Update { request, changed, is_limited, mut result, .. } = update;
    let mut services = request.wanted.services.clone();
    services.retain(|name, spec| unchanged.get(name) != Some(spec));
    result.has_changes = !(services.is_empty() && result.files.is_empty());
    if is_limited && result.has_changes {
        let stack = &request.wanted.name;
        let wanted = Wanted { name: stack.clone(), services, files: result.files.clone(), ..Wanted::default() };
        StackLimit::of_repository(stack, state).check_request(&Request { wanted, ..Request::default() }, state)?;
    }
    result.unused = changed.difference(&result.used).filter(|name| stored.contains_key(*name)).cloned().collect();
    result.warnings.dedup();
    request.wanted.directives.variables = new.parts.directives.variables;
    request.wanted.sources = Some(Box::new(current));
    Ok(result)
}

impl Update<'_> {
    /// Changes the open services that `sources` have. `new` is their reading with the stored variables.
    fn amend(&mut self, sources: &Sources, new: &Stack) -> Result<(), StackError> {
        let declared = new.parts.services.iter().map(|service| &service.spec.annotations.name);
        let services: BTreeSet<_> = declared.filter_map(|name| self.open.take(name)).collect();
        self.is_limited |= sources.is_limited;
        self.result.used.extend(&used(new, self.stored) & &self.changed);
        for stored in self.earlier {
            // Older variables need not suit the newest files.
            let Ok(old) = read_again(&Sources { stored: (*stored).clone(), ..sources.clone() }) else { continue };
            self.result.used.extend(&used(&old, stored) & &self.changed);
            self.result.warnings.extend(check(&old, new, &services)?);
            self.amend_services(&old, new, &services)?;
        }
        Ok(())
    }

    /// Changes what differs between two readings of the same files.
    fn amend_services(&mut self, old: &Stack, new: &Stack, services: &BTreeSet<String>) -> Result<(), StackError> {
        let mut mounted = BTreeSet::new();
        for (old, new) in old.parts.services.iter().zip(&new.parts.services) {
            let name = &new.spec.annotations.name;
            if services.contains(name)
                && let Some(spec) = self.request.wanted.services.get_mut(name)
            {
                spec.adopt(&comparable(old), &comparable(new));
                mounted.extend(skep_proto::model::stack::wanted::references(&new.whole_spec()));
            }
        }
        for (old, new) in old.parts.files.iter().zip(&new.parts.files) {
            if old.content != new.content && mounted.contains(&(new.kind, new.name.clone())) {
                self.result.files.push(replace_file(self.request, new)?);
            }
        }
        Ok(())
    }
}

/// The values of `changed` were stored after the release, and so win over its shell.
pub(super) fn with_stored(sources: &Sources, stored: &Variables, changed: &BTreeSet<String>) -> Sources {
    let mut sources = Sources { stored: stored.clone(), ..sources.clone() };
    sources.shell.retain(|name, _| !changed.contains(name));
    sources
}

pub(super) fn read(sources: &Sources) -> Result<Stack, StackError> {
    read_again(sources).map_err(|problems| {
        StackError::Invalid(format!("the files of the release cannot be read with these variables\n{problems}"))
    })
}

fn needs_apply(why: &str) -> StackError {
    StackError::Invalid(format!("{why}, so the variables take effect with the next `skep apply` or commit"))
}

pub(super) fn differing<'a>(one: &'a Variables, other: &'a Variables) -> impl Iterator<Item = String> + 'a {
    one.keys().chain(other.keys()).filter(|name| one.get(*name) != other.get(*name)).cloned()
}

pub(super) fn used_by(sources: &Sources) -> BTreeSet<String> {
    read_again(sources).map(|files| used(&files, &sources.stored)).unwrap_or_default()
}

/// The stored variables that the files refer to, or pass on with `env_file`.
fn used(files: &Stack, stored: &Variables) -> BTreeSet<String> {
    let referred = files.sources.references().values().flat_map(|found| found.set.iter().chain(&found.valueless));
    let containers = files.parts.services.iter().flat_map(|service| &service.spec.task.containers);
    let lines = containers.flat_map(|container| &container.env).filter_map(|line| line.split_once('='));
    let passed = lines.filter(|(name, value)| stored.get(*name).is_some_and(|own| own == value));
    referred.cloned().chain(passed.map(|(name, _)| name.to_owned())).collect()
}

/// Refuses what only a checkout can change. Returns warnings.
fn check(old: &Stack, new: &Stack, services: &BTreeSet<String>) -> Result<Vec<String>, StackError> {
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
        if !services.contains(&new.spec.annotations.name) {
            continue;
        }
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

fn comparable(service: &StackService) -> ServiceSpec {
    service.whole_spec().canonical()
}

/// Has the services use the new content of a secret or config. The plan then gives it its next name.
fn replace_file(request: &mut Request, file: &DeclaredFile) -> Result<FileWanted, StackError> {
    let content = file.content.as_ref().map(|content| content.0.clone()).filter(|content| !is_stand_in(content));
    let content = content.ok_or_else(|| needs_apply(&format!("a variable names the file of {}", file.key)))?;
    let DeclaredFile { kind, key, name, is_named, labels, template_driver, .. } = file.clone();
    let new = FileWanted { kind, key, name, is_named, has_content: true };
    for spec in request.wanted.services.values_mut() {
        without_version(spec, &new);
    }
    request.retain_files(|known| known.kind != new.kind || version_of(&known.name, &new.name).is_none());
    request.wanted.files.push(new.clone());
    request.contents.push(Some(FileContent { labels, template_driver, data: Base64(content) }));
    Ok(new)
}

/// Has the spec refer to the file itself, in place of any of its versions.
pub(super) fn without_version(spec: &mut ServiceSpec, file: &FileWanted) {
    let is_version = |kind, name: &str| kind == file.kind && version_of(name, &file.name).is_some();
    spec.rename_files(|kind, name| is_version(kind, name).then(|| file.name.clone()));
}
