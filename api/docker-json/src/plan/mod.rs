//! Shows a plan as text and as JSON.

mod namespaces;
mod new_service;
mod words;

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_proto::labels::IMAGE_LABEL;
use skep_proto::model::stack::plan::{Difference, Loss, Plan, PlanStep};
use skep_proto::quantity::{bytes, cpus};
use skep_proto::text::escaped;
use skep_proto::units::format_duration;

use self::new_service::short_image;
use self::words::word;
use crate::fields::passwords::hidden;
use crate::fields::{self, Field, sent_files, value_shown};

/// The fields for which one line stands when a mount is added, removed, or of another type.
const MOUNT_KEYS: [&str; 6] = [
    "Type",
    "Source",
    "Target",
    "BindOptions.CreateMountpoint",
    "VolumeOptions.NoCopy",
    "VolumeOptions.Labels.com.docker.stack.namespace",
];

/// The fields that Docker's API has in nanoseconds.
const DURATION_KEYS: [&str; 8] =
    ["Delay", "Interval", "Monitor", "StartInterval", "StartPeriod", "StopGracePeriod", "Timeout", "Window"];

/// The services that the history names for a release.
const OUTLINED: usize = 3;

/// A plan for programs.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Report {
    pub stack: String,
    pub changes: Vec<PlannedChange>,
    pub drift: Vec<Drift>,
    pub notes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<Loss>,
}

/// A change that was made outside of the files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drift {
    pub service: String,
    /// `old` is the cluster's value, `new` that of the files.
    pub fields: Vec<Field>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlannedChange {
    /// `create`, `change` or `remove`.
    pub action: String,
    /// `service`, `network`, `secret`, `config` or `namespace`.
    pub kind: String,
    pub name: String,
    pub fields: Vec<Field>,
    /// For a new service, the nodes on which its tasks can run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
}

impl Drift {
    fn of(Difference { old, new }: &Difference) -> Self {
        Self { service: old.annotations.name.clone(), fields: fields::between(old, new).iter().map(hidden).collect() }
    }
}

/// A plan as users and their programs see it.
pub struct Shown<'a>(pub &'a Plan);

impl fmt::Display for Shown<'_> {
    /// One line for each change and each changed field, then changes outside of the files, and notes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut actions = Vec::new();
        for step in &self.0.steps {
            let StepParts { action, kind, name, fields } = parts(step);
            actions.push(action);
            let sign = match action {
                "create" => '+',
                "change" => '~',
                _ => '-',
            };
            writeln!(f, "{sign} {action} {kind} {name}")?;
            if let PlanStep::MakeService { spec, nodes, .. } = step {
                new_service::lines(spec, nodes).iter().try_for_each(|line| writeln!(f, "    {}", escaped(line)))?;
            }
            write_fields(f, &fields, is_of_pod(step))?;
            if let PlanStep::ChangeService { spec, replaces_tasks: true, .. } = step {
                new_service::wait_of_visitors(spec).iter().try_for_each(|line| writeln!(f, "    {line}"))?;
            }
        }
        for drift in self.0.drift.iter().map(Drift::of) {
            writeln!(
                f,
                "! service {} was changed outside of the files and keeps the change; --force undoes it:",
                drift.service
            )?;
            for field in &drift.fields {
                let Sides { old: is, new: should } = sides(field);
                writeln!(f, "    {}", escaped(&format!("{}: {is}, the files say {should}", word(field, true))))?;
            }
        }
        for note in &self.0.notes {
            writeln!(f, "note: {}", escaped(note))?;
        }
        for loss in &self.0.losses {
            writeln!(f, "loss: {}", escaped(&loss.text))?;
        }
        if self.0.steps.is_empty() {
            return writeln!(f, "stack {}: no changes", self.0.stack);
        }
        let count = |wanted: &str| actions.iter().filter(|action| **action == wanted).count();
        let counts = [("create", count("create")), ("change", count("change")), ("remove", count("remove"))];
        let words: Vec<String> =
            counts.iter().filter(|(_, n)| *n > 0).map(|(word, n)| format!("{n} to {word}")).collect();
        writeln!(f, "stack {}: {}", self.0.stack, words.join(", "))
    }
}

fn write_fields(f: &mut fmt::Formatter<'_>, fields: &[Field], is_of_pod: bool) -> fmt::Result {
    for field in said(fields).map(hidden) {
        if field.path == ["TaskTemplate", "ForceUpdate"] {
            writeln!(f, "    its tasks are replaced")?;
            continue;
        }
        if let Some((target, key)) = mount_key(&field)
            && MOUNT_KEYS.contains(&key.as_str())
            && mount_field(fields, target, "Type").is_some()
        {
            if key == "Type" {
                writeln!(f, "    {}", escaped(&mount_line(fields, target)))?;
            }
            continue;
        }
        if let Some((item, is_first)) = whole_item(&field, fields) {
            if is_first {
                writeln!(f, "    {}: {}", escaped(&item), if field.new.is_some() { "added" } else { "removed" })?;
            }
            continue;
        }
        if let Some(line) = sent_files::line(&field) {
            writeln!(f, "    {}", escaped(&line))?;
            continue;
        }
        let Sides { old, new } = sides(&field);
        writeln!(f, "    {}", escaped(&format!("{}: {old} -> {new}", word(&field, is_of_pod))))?;
    }
    Ok(())
}

/// The name of the port, secret or config that the field belongs to, if that is added or removed as a whole. Its first
/// field stands for all.
fn whole_item(field: &Field, all: &[Field]) -> Option<(String, bool)> {
    let words::Item { name, length, key } = words::item(&field.path)?;
    let mut own = all.iter().filter(|other| other.path.starts_with(&field.path[..length]));
    let is_first = own.clone().next()?.path == field.path;
    own.any(|other| other.path[length..] == [key] && other.old.is_some() != other.new.is_some())
        .then_some((name, is_first))
}

fn is_of_pod(step: &PlanStep) -> bool {
    matches!(step, PlanStep::SetNamespace { .. })
        || matches!(step, PlanStep::ChangeService { spec, .. } if spec.dialect() == skep_proto::model::Dialect::Kubernetes)
}

/// Without the records of skep, and without the label that only repeats the image.
fn said(fields: &[Field]) -> impl Iterator<Item = &Field> {
    let has_image = fields.iter().any(|field| field.of_container().is_some_and(|rest| rest == ["Image"]));
    fields
        .iter()
        .filter(move |field| !(field.path[0] == "Storage" || (has_image && field.path == ["Labels", IMAGE_LABEL])))
}

struct Sides {
    old: String,
    new: String,
}

/// The old and the new value. Text with an arrow of its own, as in a route, is quoted.
fn sides(field: &Field) -> Sides {
    let key = field.path.last().map_or("", String::as_str);
    let side = |value: Option<&Value>| match (value, value.and_then(Value::as_u64)) {
        (_, Some(nanos)) if DURATION_KEYS.contains(&key) => format_duration(Duration::from_nanos(nanos)),
        (_, Some(size)) if key.ends_with("Bytes") && size.is_multiple_of(1 << 30) => bytes(size),
        (_, Some(size)) if key.ends_with("Bytes") && size.is_multiple_of(1 << 20) => format!("{} MiB", size >> 20),
        (_, Some(mode)) if key == "Mode" => format!("{mode:04o}"),
        (_, Some(nanos)) if key == "NanoCPUs" => cpus(nanos.cast_signed()),
        (Some(Value::String(image)), _) if key == "Image" => short_image(image),
        (Some(Value::String(text)), _) if text.contains("->") => format!("\"{text}\""),
        _ => value_shown(value),
    };
    Sides { old: side(field.old.as_ref()), new: side(field.new.as_ref()) }
}

/// The target of the field's mount, and the rest of its path.
fn mount_key(field: &Field) -> Option<(&str, String)> {
    let [_, spec, list, target, rest @ ..] = &field.path[..] else { return None };
    (spec == "ContainerSpec" && list == "Mounts").then(|| (target.as_str(), rest.join(".")))
}

fn mount_field<'a>(fields: &'a [Field], target: &str, key: &str) -> Option<&'a Field> {
    fields.iter().find(|field| mount_key(field).is_some_and(|(at, own)| at == target && own == key))
}

fn mount_line(fields: &[Field], target: &str) -> String {
    let mut old = Vec::new();
    let mut new = Vec::new();
    for field in ["Type", "Source"].into_iter().filter_map(|key| mount_field(fields, target, key)) {
        old.extend(field.old.iter().map(|value| value_shown(Some(value))));
        new.extend(field.new.iter().map(|value| value_shown(Some(value))));
    }
    let side = |words: Vec<String>| if words.is_empty() { value_shown(None) } else { words.join(" ") };
    format!("mount {target}: {} -> {}", side(old), side(new))
}

struct StepParts<'a> {
    action: &'static str,
    kind: &'static str,
    name: &'a str,
    /// The changed fields.
    fields: Vec<Field>,
}

impl<'a> StepParts<'a> {
    fn whole(action: &'static str, kind: &'static str, name: &'a str) -> Self {
        Self { action, kind, name, fields: Vec::new() }
    }
}

fn parts(step: &PlanStep) -> StepParts<'_> {
    match step {
        PlanStep::MakeNetwork { name, .. } => StepParts::whole("create", "network", name),
        PlanStep::MakeFile { kind, name, .. } => StepParts::whole("create", kind.word(), name),
        PlanStep::SetNamespace { name, pods: None, .. } => StepParts::whole("remove", "namespace", name),
        PlanStep::SetNamespace { name, pods: Some(pods), present } => {
            let fields = namespaces::changes(&present.clone().unwrap_or_default(), pods);
            let action = if present.is_none() { "create" } else { "change" };
            StepParts { action, kind: "namespace", name, fields }
        }
        PlanStep::MakeService { name, .. } => StepParts::whole("create", "service", name),
        PlanStep::ChangeService { name, difference, .. } => {
            let fields = fields::between(&difference.old, &difference.new);
            StepParts { action: "change", kind: "service", name, fields }
        }
        PlanStep::RemoveService { name, .. } => StepParts::whole("remove", "service", name),
        PlanStep::RemoveNetwork { name, .. } => StepParts::whole("remove", "network", name),
        PlanStep::RemoveFile { kind, name, .. } => StepParts::whole("remove", kind.word(), name),
    }
}

impl Shown<'_> {
    pub fn report(&self) -> Report {
        let change = |step: &PlanStep| {
            let StepParts { action, kind, name, fields } = parts(step);
            let (fields, nodes) = match step {
                PlanStep::MakeService { spec, nodes, .. } => (new_service::fields(spec), Some(nodes.clone())),
                _ => (fields.iter().map(hidden).collect(), None),
            };
            PlannedChange { action: action.to_owned(), kind: kind.to_owned(), name: name.to_owned(), fields, nodes }
        };
        let changes = self.0.steps.iter().map(change).collect();
        Report {
            stack: self.0.stack.clone(),
            changes,
            drift: self.0.drift.iter().map(Drift::of).collect(),
            notes: self.0.notes.clone(),
            losses: self.0.losses.clone(),
        }
    }

    /// The services that it creates, changes and removes, for the history. It has no values.
    pub fn outline(&self) -> String {
        let of_step = |step: &PlanStep| {
            let StepParts { action, kind: "service", name, fields } = parts(step) else { return None };
            let name = name.strip_prefix(&self.0.stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name);
            let fields = said(&fields).filter(|field| field.path != ["TaskTemplate", "ForceUpdate"]);
            let fields: Vec<_> = fields.map(|field| word(field, is_of_pod(step))).collect();
            Some(match (action, &fields[..]) {
                ("create", _) => format!("+{name}"),
                ("remove", _) => format!("-{name}"),
                (_, []) => name.to_owned(),
                (_, [_] | [_, _]) => format!("{name} ({})", fields.join(", ")),
                (_, [first, others @ ..]) => format!("{name} ({first} and {} more)", others.len()),
            })
        };
        let all: Vec<_> = self.0.steps.iter().filter_map(of_step).collect();
        let more = all.len().checked_sub(OUTLINED).filter(|more| *more > 0).map(|more| format!("{more} more"));
        escaped(&all.into_iter().take(OUTLINED).chain(more).collect::<Vec<_>>().join(", "))
    }

    /// The numbers of created, changed and removed objects, for the history.
    pub fn summary(&self) -> String {
        let last = self.to_string();
        last.lines().last().and_then(|line| line.split_once(": ")).map(|(_, rest)| rest.to_owned()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_mounts_and_routes_are_readable() {
        let line = |path: &str, old: Value, new: Value| {
            let field = Field { path: path.split(' ').map(str::to_owned).collect(), old: Some(old), new: Some(new) };
            let Sides { old, new } = sides(&field);
            format!("{}: {old} -> {new}", word(&field, false))
        };
        assert_eq!(line("UpdateConfig Delay", 0.into(), 300_000_000_000_u64.into()), "update_config.delay: 0s -> 5m");
        assert_eq!(line("Labels skep.route", "a".into(), "a -> 80".into()), "label skep.route: a -> \"a -> 80\"");
        let source = "TaskTemplate ContainerSpec Mounts /data Source";
        assert_eq!(line(source, "a".into(), "b".into()), "mount /data, Source: a -> b");
        let limit = "TaskTemplate Resources Limits MemoryBytes";
        assert_eq!(line(limit, (64 << 20).into(), (1 << 30).into()), "resources.limits.memory: 64 MiB -> 1 GiB");
        assert_eq!(
            line(limit, (1100 << 20).into(), (1120 << 20).into()),
            "resources.limits.memory: 1100 MiB -> 1120 MiB"
        );
        let mode = "TaskTemplate ContainerSpec Secrets key File Mode";
        assert_eq!(line(mode, 292.into(), 256.into()), "secret key, mode: 0444 -> 0400");
        let share = "TaskTemplate Resources Limits NanoCPUs";
        assert_eq!(line(share, 500_000_000.into(), 2_000_000_000.into()), "resources.limits.cpus: 0.5 -> 2");
    }
}
