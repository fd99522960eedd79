//! The help of `skep`: first steps, and the commands in groups.

use std::fmt::Write;

use clap::Command;

use super::Invocation;

/// Groups and their commands, the most used first.
pub const GROUPS: [(&str, &[&str]); 6] = [
    ("Getting started", &["lab", "swarm", "apply", "dashboard", "doctor"]),
    (
        "Services of the cluster",
        &[
            "service",
            "stack",
            "node",
            "network",
            "secret",
            "config",
            "registry",
            "port-forward",
            "cluster",
            "backup-target",
            "route",
            "gateway",
            "token",
            "notify",
            "kubeconfig",
        ],
    ),
    (
        "Containers of this node",
        &[
            "run",
            "ps",
            "logs",
            "exec",
            "stop",
            "start",
            "restart",
            "kill",
            "rm",
            "attach",
            "create",
            "pause",
            "unpause",
            "port",
            "rename",
            "cp",
            "diff",
            "export",
            "commit",
            "top",
            "stats",
            "update",
            "wait",
            "container",
            "volume",
        ],
    ),
    (
        "Images",
        &[
            "pull", "images", "build", "builder", "push", "tag", "rmi", "load", "save", "import", "history", "search",
            "image", "login", "logout",
        ],
    ),
    ("General", &["inspect", "events", "changes", "info", "system", "version", "completion", "help"]),
    ("The daemon", &["daemon"]),
];

const LAB: &str = "\
To try it out on this machine:
  skep lab up                  start a cluster, and print its DOCKER_HOST
  skep apply -f compose.yaml   run a Compose file or a Kubernetes manifest
  skep lab down                remove it all
";
const SERVERS: &str = "\
On servers: `skep cluster create root@a root@b root@c` installs skep by SSH and forms a cluster. The docker CLI works
with the same socket: export DOCKER_HOST=ssh://root@a, or unix:///run/skep/docker.sock on a server";

/// The command line, with a help text that lists the commands in groups.
pub fn command() -> Command {
    let command = Invocation::grammar();
    let mut text = String::new();
    for (group, names) in GROUPS {
        let found = names.iter().filter_map(|name| Some((name, about(&command, name)?)));
        let lines: Vec<String> = found.map(|(name, about)| format!("  {name:<10} {about}\n")).collect();
        if !lines.is_empty() {
            let _ = write!(text, "{group}:\n{}\n", lines.concat());
        }
    }
    let lab = if cfg!(node) { LAB } else { "" };
    let template = format!(
        "{{about}}\n\n{{usage-heading}} skep [--host HOST] COMMAND\n\n{lab}{SERVERS}\n\n{text}Options:\n{{options}}\n\nRun `skep COMMAND --help` for more about a command.\n"
    );
    command.help_template(template)
}

/// The one-line help of a command; `None` for a hidden or unknown one.
fn about(command: &Command, name: &str) -> Option<String> {
    if name == "help" {
        return Some("Print this, or the help of a command".to_owned());
    }
    let found = command.get_subcommands().find(|sub| sub.get_name() == name && !sub.is_hide_set())?;
    Some(found.get_about().map(ToString::to_string).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group_and_the_first_steps_come_first() {
        let command = Invocation::grammar();
        let listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let count = listed.iter().filter(|name| **name == sub.get_name()).count();
            assert_eq!(count, 1, "{} is in one group", sub.get_name());
        }
        let help = super::command().render_help().to_string();
        assert!(help.find("skep lab up") < help.find("Services of the cluster"), "{help}");
        assert!(help.contains("\n  apply      Change the cluster to match files"), "{help}");
    }
}
