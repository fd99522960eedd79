//! `post_start` and `pre_stop`: a command that runs in the container.

use skep_proto::model::ContainerSpec;
use skep_proto::model::pod::Action;

use crate::Problems;
use crate::decode::{command, entries, items};
use crate::yaml::Entry;

pub fn read(field: &Entry, container: &mut ContainerSpec, problems: &mut Problems) {
    let key = field.key.as_str();
    let hook = match items(&field.value, key, problems) {
        [] => return,
        [hook] => hook,
        [_, second, ..] => {
            return problems.add(second.location, format!("{key} has one command: join them with sh -c"));
        }
    };
    let mut words = Vec::new();
    for part in entries(hook, "a hook", problems) {
        match part.key.as_str() {
            "command" => words = command(&part.value, "command", problems),
            other => {
                let text = format!("{other}: a hook has only a command, which runs with the container's own settings");
                problems.add(part.location, text);
            }
        }
    }
    if words.is_empty() {
        return problems.add(hook.location, "a hook needs a command");
    }
    let pod = container.pod.get_or_insert_default();
    *(if key == "post_start" { &mut pod.post_start } else { &mut pod.pre_stop }) =
        Some(Action::Exec { command: words });
}
