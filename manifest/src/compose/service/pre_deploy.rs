//! `pre_start` of the Compose Specification, and `x-pre-deploy`, which is one such step.

use skep_proto::labels::PRE_DEPLOY_KEY;
use skep_proto::model::ServiceMode;
use skep_proto::model::pre_deploy::{MAX_STEPS, PreDeployStep};

use super::environment;
use crate::Problems;
use crate::compose::{Names, settings};
use crate::decode::{boolean, command, entries, items, text, unknown_key};
use crate::yaml::Node;

const KEYS: [&str; 8] =
    ["command", "entrypoint", "image", "user", "working_dir", "environment", "privileged", "per_replica"];

/// The steps of a service, in the order in which they run.
pub fn read(service: &Node, mode: ServiceMode, names: &Names<'_>, problems: &mut Problems) -> Vec<PreDeployStep> {
    let listed = service.get("pre_start").map(|list| items(list, "pre_start", problems)).unwrap_or_default();
    let own = service.get(PRE_DEPLOY_KEY).filter(|node| !node.is_null());
    let all = listed.iter().map(|node| (node, "a step of pre_start")).chain(own.map(|node| (node, PRE_DEPLOY_KEY)));
    let mut steps = Vec::new();
    for (node, what) in all {
        if mode.is_job() {
            problems.add(node.location, "a job has no steps before it: make them part of its command");
            break;
        }
        if steps.len() == MAX_STEPS {
            problems.add(node.location, format!("a service has at most {MAX_STEPS} steps: join some in a script"));
            break;
        }
        steps.push(step(node, what, names, problems));
    }
    steps
}

fn step(node: &Node, what: &str, names: &Names<'_>, problems: &mut Problems) -> PreDeployStep {
    let mut step = PreDeployStep::default();
    if node.as_text().is_some() {
        problems.add(node.location, format!("{what} is a mapping, like {{command: ./migrate}}"));
        return step;
    }
    for field in entries(node, what, problems) {
        let value = &field.value;
        match field.key.as_str() {
            "command" => step.args = command(value, "command", problems),
            "entrypoint" => {
                step.command = command(value, "entrypoint", problems);
                // Docker represents an empty entry point by one empty word.
                if step.command.is_empty() && !value.is_null() {
                    step.command.push(String::new());
                }
            }
            "image" => {
                step.image = text(value, "image", problems);
                if let Some(text) = crate::check::image(&step.image) {
                    problems.add(value.location, text);
                }
            }
            "user" => step.user = text(value, "user", problems),
            "working_dir" => step.dir = text(value, "working_dir", problems),
            "environment" => step.env = environment::lines(None, Some(value), names, problems),
            "privileged" => step.privileged = boolean(value, "privileged", problems),
            "per_replica" => {
                if boolean(value, "per_replica", problems) {
                    let text = "per_replica: a step runs once for its service: run it in the entrypoint instead";
                    problems.add(field.location, text);
                }
            }
            key if key.starts_with("x-") => settings::foreign_extension(field, problems),
            _ => unknown_key(field, what, &KEYS, problems),
        }
    }
    if step.args.is_empty() && step.command.is_empty() && step.image.is_empty() {
        problems.add(node.location, format!("{what} needs a command"));
    }
    step
}
