//! What a service consists of, and what its last change was.

use maud::{Html, html};
use serde_json::Value;
use skep_docker_json::fields;
use skep_docker_json::visible;
use skep_observe::overview::ServiceOverview;
use skep_proto::model::action::Action;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::finding::Subject;
use skep_proto::model::role::Role;
use skep_proto::model::{ContainerSpec, ServiceSpec};
use skep_proto::quantity::{bytes, count, cpus};
use skep_proto::reference::{with_short_digest, without_digest};

use super::{Context, action, amounts, concealed, stack_link, when};
use crate::live::piece;

/// Shown in place of a value that may be a secret.
const HIDDEN: &str = "•••";

pub fn section(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let task = &service.service.spec.task;
    let networks: Vec<&str> = task.networks.iter().map(|n| cx.overview().network_name(&n.target)).collect();
    let resources = &task.resources;
    let reserved = resources.reservations.as_ref().map(|r| amounts(r.nano_cpus, r.memory)).unwrap_or_default();
    let limits = resources.limits.as_ref().map(|l| amounts(l.nano_cpus, l.memory)).unwrap_or_default();
    let facts = [
        ("Networks", networks.join(", ")),
        ("Constraints", task.placement.constraints.join(", ")),
        ("Reserved", reserved),
        ("Limits", limits),
    ];
    piece(
        "configuration",
        &html! {
            section #configuration {
                h2 { "Configuration" }
                @for container in &task.containers { (container_facts(cx, container)) }
                (list(&facts))
                @for container in &task.containers { (variables(cx, container)) }
            }
        },
    )
}

fn list(facts: &[(&str, String)]) -> Html {
    html! { dl { @for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) { dt { (name) } dd { code { (value) } } } } }
}

fn container_facts(cx: &Context<'_>, container: &ContainerSpec) -> Html {
    let facts = [
        ("Container", container.name.clone()),
        ("Image", without_digest(&container.image).to_owned()),
        ("Mounts", container.mounts.iter().map(mount).collect::<Vec<_>>().join(", ")),
        ("Secrets", container.secrets.iter().map(|s| s.name.clone()).collect::<Vec<_>>().join(", ")),
        ("Configs", container.configs.iter().map(|c| c.name.clone()).collect::<Vec<_>>().join(", ")),
    ];
    // Values of variables and of Secrets become arguments.
    let check = container.healthcheck.as_ref().map_or(&[][..], |check| &check.test);
    let commands = [("Entry point", &container.command[..]), ("Command", &container.args), ("Health check", check)];
    html! {
        (list(&facts))
        dl { @for (name, words) in commands.iter().filter(|(_, words)| !words.is_empty()) {
            dt { (name) } dd { @if cx.may(Role::Admin) { (concealed(&html! { code { (words.join(" ")) } })) } @else { (HIDDEN) } }
        } }
    }
}

fn variables(cx: &Context<'_>, container: &ContainerSpec) -> Html {
    html! {
        @if !container.env.is_empty() {
            details {
                summary { (count(container.env.len(), "environment variable")) }
                dl { @for one in &container.env {
                    @let (name, value) = one.split_once('=').unwrap_or((one, ""));
                    dt { (name) } dd { code { @if cx.may(Role::Admin) { (value) } @else { (HIDDEN) } } }
                } }
            }
        }
    }
}

fn mount(mount: &Mount) -> String {
    let source = match mount.kind {
        MountKind::Tmpfs => "tmpfs",
        MountKind::Volume if mount.source.is_empty() => "anonymous volume",
        MountKind::Bind | MountKind::Volume => &mount.source,
    };
    format!("{source} → {}{}", mount.target, if mount.read_only { " (read-only)" } else { "" })
}

/// A field that differs.
pub struct Difference {
    name: String,
    old: Option<String>,
    new: Option<String>,
    /// Only admins see its values.
    is_secret: bool,
}

/// The fields in which two specs differ, as `skep apply` shows them. Only admins see more of them than the read-only socket.
pub fn differences(cx: &Context<'_>, before: Value, now: Value) -> Vec<Difference> {
    let whole = [&before, &now].map(fields::canonical);
    let public = [before, now].map(|spec| fields::canonical(&visible::show("ServiceSpec", spec)));
    let texts = |field: &fields::Field, [before, now]: &[Value; 2]| {
        let text = |value: &Value, spec: &Value| match fields::at(spec, &field.path) {
            Some(seen) if seen == value || seen.is_array() => readable(&field.path, seen),
            _ => HIDDEN.to_owned(),
        };
        (field.old.as_ref().map(|old| text(old, before)), field.new.as_ref().map(|new| text(new, now)))
    };
    let shown = |field: &fields::Field| {
        let own = texts(field, if cx.may(Role::Admin) { &whole } else { &public });
        let is_secret = own != texts(field, &public);
        Difference { name: fields::shown(&field.path), old: own.0, new: own.1, is_secret }
    };
    fields::diff(&whole[0], &whole[1]).iter().map(shown).collect()
}

pub fn difference_table(differences: &[Difference]) -> Html {
    html! {
        table.diff { @for Difference { name, old, new, is_secret } in differences { tr {
            @let values = html! { @if let Some(old) = old { del { (old) } } @if let Some(new) = new { ins { (new) } } };
            th { (name) }
            td { @if *is_secret { (concealed(&values)) } @else { (values) } }
        } } }
    }
}

/// Docker's API has durations in nanoseconds, CPUs in billionths, memory in bytes and commands as lists.
fn readable(path: &[String], value: &Value) -> String {
    let number = value.as_u64().filter(|number| *number > 0);
    let words: Option<Vec<&str>> = value.as_array().and_then(|list| list.iter().map(Value::as_str).collect());
    match (path.last().map_or("", String::as_str), number, words) {
        ("Delay" | "Window" | "Monitor" | "Interval" | "Timeout" | "StartPeriod" | "StopGracePeriod", Some(n), _) => {
            if n % 1_000_000_000 == 0 {
                format!("{} s", n / 1_000_000_000)
            } else {
                format!("{} ms", n / 1_000_000)
            }
        }
        ("Image", ..) => with_short_digest(value.as_str().unwrap_or_default()).to_owned(),
        ("MemoryBytes", Some(n), _) => bytes(n),
        ("NanoCPUs", Some(n), _) => format!("{} CPUs", cpus(i64::try_from(n).unwrap_or(i64::MAX))),
        (_, _, Some(words)) => words.join(" "),
        _ => fields::value_shown(Some(value)),
    }
}

/// When a service was changed last, and by whom.
fn author(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let subject = Subject::Service(service.name().to_owned());
    let change = cx.snapshot.history().iter().find(|entry| entry.is_change && entry.subject == subject);
    html! {
        @if let Some(change) = change {
            (when(change.at)) @if !change.author.is_empty() { " by " b { (change.author) } }
        } @else { (when(service.service.meta.updated_at)) }
    }
}

pub fn last_change(cx: &Context<'_>, service: &ServiceOverview) -> Html {
    let found = &service.service;
    let Some(previous) = &found.previous else {
        return piece(
            "changes",
            &html! {
                section #changes {
                    h2 { "Last change" }
                    @if found.update_status.is_some() {
                        p { "The last change was rolled back: " (author(cx, service)) "." }
                        @if !service.stack().is_empty() { p.quiet { "What was tried is on the page of the stack " (stack_link(service.stack())) "." } }
                    } @else { p.quiet { "None since it was created " (when(found.meta.created_at)) "." } }
                }
            },
        );
    };
    let json =
        |spec: &ServiceSpec| serde_json::to_value(skep_docker_json::spec::service::show(spec)).unwrap_or_default();
    let differences = differences(cx, json(&previous.spec), json(&found.spec));
    piece(
        "changes",
        &html! {
                    section #changes {
                        h2 { "Last change" }
                        p { (author(cx, service)) @if let Some(update) = found.update_status.as_ref().filter(|u| !u.message.is_empty()) { ": " (update.message) } }
                        @if differences.is_empty() { p.quiet { "The configuration is as it was before." } }
                        @else {
                                                (difference_table(&differences))
        (action(cx, Role::Operator, "Roll back", &Action::Rollback { service: service.name().to_owned() }, &html! {}))
                        }
                        @if !service.stack().is_empty() { p.quiet { "Earlier releases are on the page of the stack " (stack_link(service.stack())) "." } }
                    }
                },
    )
}
