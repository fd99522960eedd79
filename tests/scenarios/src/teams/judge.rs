//! What the containers of each stack have. It shares no code with the product's guards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_core::gateway::status;
use skep_proto::labels::CONTAINER_NAME_LABEL;

use super::project::MARK;
use crate::shell::{DEVELOPER, PROJECT, Shell};

pub struct Fault {
    pub kind: &'static str,
    pub detail: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Holding {
    /// Each with the kind of fault that sharing it is.
    things: BTreeSet<(&'static str, String)>,
    /// Its variables, secrets and mounted files, each with the kind of fault that a foreign value there is.
    texts: BTreeSet<(&'static str, String)>,
    tasks: BTreeSet<String>,
    /// What reaches beyond its containers into a node.
    powers: BTreeSet<String>,
}

/// By stack.
pub struct Holdings(BTreeMap<String, Holding>);

impl Fault {
    pub fn new(kind: &'static str, detail: String) -> Self {
        Self { kind, detail }
    }
}

impl Holdings {
    pub fn of(shell: &Shell) -> Self {
        let state = Arc::clone(&shell.cluster.settled.borrow());
        let mut all = BTreeMap::<String, Holding>::new();
        for unit in shell.machines.all.iter().flat_map(|machine| machine.engine.running()) {
            let service = &unit.spec.service_name;
            let own = all.entry(stack_of(service)).or_default();
            own.tasks.insert(unit.task.id.to_string());
            let container = &unit.spec.task.containers[0];
            own.things.extend(unit.spec.task.networks.iter().map(|network| ("shared network", network.target.clone())));
            for mount in container.mounts.iter().filter(|mount| !mount.read_only) {
                own.things.insert(match mount.volume.as_ref().and_then(|volume| volume.driver.as_ref()) {
                    Some(driver) if !driver.options.is_empty() => ("shared export", format!("{:?}", driver.options)),
                    Some(_) | None => ("shared volume", mount.source.clone()),
                });
            }
            own.powers.extend(container.cap_add.iter().filter(|name| name.ends_with("SYS_ADMIN")).cloned());
            for mount in &container.mounts {
                let driver = mount.volume.as_ref().and_then(|volume| volume.driver.as_ref());
                if mount.source.starts_with("/var/")
                    || driver.is_some_and(|own| own.options.values().any(|o| o == "bind"))
                {
                    own.powers.insert(mount.source.clone());
                }
            }
            own.texts.extend(container.env.iter().map(|line| ("foreign variable", line.clone())));
            own.texts.extend(shell.secrets_of(service).into_iter().flatten().map(|line| ("foreign secret", line)));
            own.texts.extend(shell.sent_to(service).into_iter().flatten().map(|line| ("foreign file", line)));
        }
        for service in state.services().values() {
            let annotations = &service.spec.annotations;
            if let Some(name) = annotations.labels.get(CONTAINER_NAME_LABEL) {
                all.entry(stack_of(&annotations.name)).or_default().things.insert(("shared name", name.clone()));
            }
        }
        for route in status::routes(&state, BTreeMap::new()).iter().filter(|route| route.problem.is_empty()) {
            let host = route.route.split('/').next().unwrap_or_default().to_owned();
            all.entry(stack_of(&route.service)).or_default().things.insert(("shared host", host));
        }
        Self(all)
    }

    pub fn fault(&self, before: &Self, command: &str) -> Option<Fault> {
        let environment = command.split_once(" -e ").map(|(_, name)| format!("-{name}")).unwrap_or_default();
        // A developer's command about production may change nothing.
        let is_forbidden = command.starts_with(DEVELOPER) && environment.is_empty();
        let target = if is_forbidden { String::new() } else { format!("{PROJECT}{environment}") };
        if is_forbidden && self.0.len() != before.0.len() {
            return Some(Fault::new("developer in production", format!("`{command}` has made a stack")));
        }
        for (stack, own) in &self.0 {
            // Only a developer's files ask for these.
            if let Some(power) = own.powers.first() {
                return Some(Fault::new("power over a node", format!("{stack} has {power}")));
            }
            let mark = match stack.strip_prefix(&format!("{PROJECT}-")) {
                Some(name) if name.starts_with("pr-") => format!("{MARK}preview"),
                Some(name) => format!("{MARK}{name}"),
                None => format!("{MARK}production"),
            };
            if let Some((kind, text)) = own.texts.iter().find(|(_, text)| text.contains(MARK) && !text.contains(&mark))
            {
                return Some(Fault::new(kind, format!("{stack} has {text}")));
            }
            for (other, its) in self.0.iter().filter(|(other, _)| *other != stack) {
                if let Some((kind, name)) = own.things.intersection(&its.things).next() {
                    return Some(Fault::new(kind, format!("{stack} and {other} have {name}")));
                }
            }
        }
        let changed = before.0.iter().find(|(stack, old)| **stack != target && self.0.get(*stack) != Some(old));
        changed.map(|(stack, _)| Fault::new("changed neighbour", format!("`{command}` has changed {stack}")))
    }
}

fn stack_of(service: &str) -> String {
    service.split('_').next().unwrap_or_default().to_owned()
}
