//! Variables and secrets that would be lost or replaced.

use std::collections::BTreeMap;

use skep_proto::model::document::Unreadable;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::revision::newer_secrets;
use skep_proto::model::stack::variables::{Variables, concealed};
use skep_proto::model::stack::wanted::variables::{Part, Respelt};
use skep_proto::model::{FileKind, ServiceSpec};
use skep_proto::reference::{full_image, without_digest};

use super::StackTransition;

/// The ends of the names of variables that hold credentials.
const CREDENTIAL_NAMES: [&str; 7] = ["PASSWORD", "PASSWD", "PASS", "SECRET", "TOKEN", "KEY", "KEY_BASE"];

/// Variables that had a value at the last apply and have none now, as in a clone without its `.env`.
pub(super) fn unset(change: &StackTransition<'_>) -> Vec<Loss> {
    let StackTransition { wanted, observed, history, .. } = *change;
    if wanted.is_rollback {
        return Vec::new();
    }
    let Some(now) = &wanted.directives.variables else { return Vec::new() };
    let known = observed.last.as_ref().and_then(|last| last.directives.variables.as_ref());
    let specs = |service: &String| {
        let present = &observed.services.get(service)?.spec;
        let before = observed.last.as_ref().and_then(|last| last.services.get(service));
        Some((before.unwrap_or(present), wanted.services.get(service)?))
    };
    let mut lost = BTreeMap::new();
    for (name, uses) in &now.unset {
        // If the last apply recorded no variables, a lost value shows only as a change of the field that uses it.
        let has_changed =
            |(service, part): &(String, Part)| specs(service).is_some_and(|(old, new)| differs(part, old, new));
        let how = match known {
            Some(known) if known.set.contains(name) => "had a value at the last apply, and has none now",
            None if uses.iter().any(has_changed) => {
                "has no value, but the stack runs with a value other than its default"
            }
            Some(_) | None => continue,
        };
        lost.insert(name.as_str(), (uses.first().map_or("", |(service, _)| service), how));
    }
    for service in now.lacking_files.iter().filter(|own| known.is_none_or(|known| !known.lacking_files.contains(*own)))
    {
        let Some((old, new)) = specs(service).map(|(old, new)| (environment(old), environment(new))) else { continue };
        for name in old.into_keys().filter(|name| !new.contains_key(name)) {
            lost.insert(name, (service, "had a value at the last apply, and an env_file is missing or empty now"));
        }
    }
    for (service, name) in &now.empty_in_files {
        if specs(service).is_some_and(|(old, _)| environment(old).contains_key(name.as_str())) {
            lost.entry(name).or_insert((service, "had a value at the last apply, and is empty in an env_file now"));
        }
    }
    lost.retain(|name, _| !history.is_variable_undone(name));
    let loss = |(name, (service, how)): (&str, (&str, &str))| {
        let text = format!("the variable {name} {how}: set it, for example in .env or with --env-file");
        Loss::new(LossKind::Value, name, service, text)
    };
    lost.into_iter().map(loss).collect()
}

/// Variables that the last release took from its shell, and that would fall back to a value which nobody has changed
/// since, such as the placeholder in `.env`.
pub(super) fn of_last_shell(change: &StackTransition<'_>) -> Vec<Loss> {
    let wanted = change.wanted;
    let (Some(now), Some(used), Some(_)) = (wanted.sources.as_deref(), &wanted.directives.variables, &wanted.checkout)
    else {
        return Vec::new();
    };
    let Some(last) = change.history.last_sources(now) else { return Vec::new() };
    let files = &change.remarks.file_values;
    let mut losses = Vec::new();
    for (name, value) in last.shell.iter().filter(|(name, _)| used.set.contains(*name)) {
        let hidden = last.stored.get(name).or(files.before.get(name));
        let next = now.stored.get(name).or(files.after.get(name));
        let user = change.changed().find(|(old, _)| environment(old).values().any(|own| own.contains(value)));
        let user = user.or_else(|| change.changed().next());
        if let Some((service, _)) = user
            && !now.shell.contains_key(name)
            && next == hidden
            && next.is_some_and(|next| next != value)
        {
            let source = if now.stored.contains_key(name) { "the stored one" } else { "the one of a file" };
            let text = format!(
                "the last release took {name} from its shell, and this shell lacks it, so the value would become \
                 {source}: set it again, or store it with `skep env set`"
            );
            losses.push(Loss::new(LossKind::Value, name, &service.annotations.name, text));
        }
    }
    losses
}

/// Credentials that a service would lose, or get another value for. A stored value is what should run, so a change to
/// it is no loss, and neither is a service's losing it.
pub(super) fn credentials(change: &StackTransition<'_>) -> Result<Vec<Loss>, Unreadable> {
    let stored = change.state.stack(&change.wanted.name)?.variables;
    let is_stored = |text: &str| stored.values().any(|value| value.0 == text);
    let mut losses = Vec::new();
    for (old, new) in change.changed() {
        let service = &new.annotations.name;
        let next = environment(new);
        for (name, value) in environment(old) {
            let Some(present) = credential(name, value) else { continue };
            let what = match next.get(name).and_then(|value| credential(name, value)) {
                Some(next) if next == present || is_stored(next) => continue,
                Some(_) => "get another value for",
                None if is_stored(present) => continue,
                None => "lose",
            };
            losses.push(Loss::new(LossKind::Value, name, service, format!("{service} would {what} {name}")));
        }
    }
    Ok(losses)
}

/// Variables that would have another value in place of a stored one.
pub(super) fn outdated(old: &ServiceSpec, new: &ServiceSpec, stored: &Variables) -> Vec<Loss> {
    let service = &new.annotations.name;
    let present = environment(old);
    let next = environment(new);
    let mut losses = Vec::new();
    for (name, Confidential(value)) in stored {
        let has_value = |variable: &str, text: &str| {
            (variable == name && text == value) || concealed(text, [(name, value)]) != text
        };
        let mut users = present.iter().filter(|(variable, text)| has_value(variable, text));
        if users.any(|(variable, _)| next.get(variable).is_none_or(|text| !has_value(variable, text))) {
            let text = format!("{service} would run without the stored value of {name}");
            losses.push(Loss::new(LossKind::Value, name, service, text));
        }
    }
    losses
}

/// Credentials that are empty now, as after `skep env unset`, and would get a value again.
pub(super) fn withdrawn(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Loss> {
    let service = &new.annotations.name;
    let next = environment(new);
    let lines = old.task.containers.iter().flat_map(|container| &container.env);
    let empty = lines.filter_map(|line| line.strip_suffix('='));
    let returning = empty.filter(|name| next.get(name).is_some_and(|value| credential(name, value).is_some()));
    let loss =
        |name| Loss::new(LossKind::Value, name, service, format!("{service} would get a withdrawn value of {name}"));
    returning.map(loss).collect()
}

/// Variables that run with the spelling of the file, although Compose reads a number or a boolean there.
pub(super) fn respelt(change: &StackTransition<'_>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for Respelt { service, name, written } in change.wanted.directives.variables.iter().flat_map(|all| &all.respelt) {
        let has_spelling = |spec: &&ServiceSpec| environment(spec).get(name.as_str()) == Some(&written.as_str());
        if change.before.get(service).is_some_and(has_spelling) && !change.after.get(service).is_some_and(has_spelling)
        {
            let text = format!(
                "{service} would get another value for {name}, because Compose reads a number or a boolean where the \
                 file has no quotes: add quotes to keep the value"
            );
            losses.push(Loss::new(LossKind::Value, name, service, text));
        }
    }
    losses
}

/// The whole value of a variable whose name says so, or the password in a URL.
fn credential<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    let name = name.to_ascii_uppercase();
    if CREDENTIAL_NAMES.iter().any(|end| name.ends_with(end)) {
        return Some(value);
    }
    let (user, _) = value.split_once("://")?.1.rsplit_once('@')?;
    Some(user.split_once(':')?.1)
}

pub(super) fn dropped(change: &StackTransition<'_>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (old, new) in change.changed() {
        let service = &new.annotations.name;
        let next = environment(new);
        for name in environment(old).into_keys().filter(|name| !next.contains_key(name)) {
            losses.push(Loss::new(LossKind::Value, name, service, format!("{service} would lose {name}")));
        }
    }
    losses
}

/// Secrets that a service would lose, or get with another content.
pub(super) fn secrets(change: &StackTransition<'_>) -> Vec<Loss> {
    let mut losses = Vec::new();
    for (old, new) in change.changed() {
        let service = &new.annotations.name;
        let replaced = newer_secrets(old, new);
        for (kind, name) in old.files().filter(|file| new.files().all(|own| own != *file)) {
            if kind == FileKind::Secret {
                let what = if replaced.contains_key(name) { "get another content for" } else { "lose" };
                let text = format!("{service} would {what} the secret {name}");
                losses.push(Loss::new(LossKind::Value, name, service, text));
            }
        }
    }
    losses
}

/// Whether the files of variables or of secrets have other values than at the last release.
pub(super) fn differ_in_files(change: &StackTransition<'_>) -> bool {
    let files = &change.remarks.file_values;
    let is_replaced = |(name, value)| files.after.get(name).is_some_and(|next| next != value);
    files.before.iter().any(is_replaced) || change.changed().any(|(old, new)| !newer_secrets(old, new).is_empty())
}

/// The variables of its containers that have a value.
fn environment(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let lines = spec.task.containers.iter().flat_map(|container| &container.env);
    lines.filter_map(|line| line.split_once('=')).filter(|(_, value)| !value.is_empty()).collect()
}

/// Whether `old` has something in this part, and `new` something else.
fn differs(part: &Part, old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let old = values(part, old);
    old.iter().any(|text| !text.is_empty()) && old != values(part, new)
}

fn values(part: &Part, spec: &ServiceSpec) -> Vec<String> {
    let Some(container) = spec.task.containers.first() else { return Vec::new() };
    let labels = &spec.annotations.labels;
    match part {
        Part::Environment(name) => {
            environment(spec).remove(name.as_str()).map(str::to_owned).into_iter().collect::<Vec<_>>()
        }
        Part::Label(key) => labels.get(key).into_iter().chain(container.labels.get(key)).cloned().collect(),
        Part::Image => vec![full_image(without_digest(&container.image))],
        Part::Command => [&container.command[..], &container.args].concat(),
        Part::User => vec![container.user.clone()],
        Part::Ports => {
            let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            ports.map(|port| format!("{:?}", (port.address, port.published, port.target))).collect()
        }
        Part::Routes => spec.routes().iter().map(|route| route.host.clone()).collect(),
        Part::Other => Vec::new(),
    }
}
