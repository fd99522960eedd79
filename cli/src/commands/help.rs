//! The help of `skep`, which fits one screen, and the list of all commands.

use std::fmt::Write;

use clap::Command;

use super::Invocation;

/// Groups and their commands, the most used first.
pub const GROUPS: [(&str, &[&str]); 7] = [
    (
        "The application in this directory",
        &[
            "init",
            "apply",
            "status",
            "open",
            "logs",
            "exec",
            "env",
            "restart",
            "rollback",
            "preview",
            "port-forward",
            "down",
        ],
    ),
    ("The cluster", &["cluster", "node", "dashboard", "doctor", "lab", "swarm"]),
    (
        "Services of the cluster",
        &[
            "service",
            "stack",
            "network",
            "secret",
            "config",
            "registry",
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
            "stop",
            "start",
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
    ("General", &["inspect", "events", "changes", "info", "system", "version", "completion", "commands", "help"]),
    ("The daemon", &["daemon"]),
];

const FIRST_SCREEN: &str = "\
The application in this directory (add -e staging for another environment):
  init       Write a Compose file for a Dockerfile, or for static files
  apply      Build and release the Compose file, or Kubernetes manifests
  status     Show its health, addresses, data and slow pages; open visits it
  logs       Print its logs; exec runs a command in a service
  env        List, set and generate its variables; preview runs its branches
  restart    Restart its services; rollback returns to the previous release
  down       Remove it, with --volumes also its data
  port-forward, service run, stack protect, stack follow: reach a database, run
             a command once, add standbys and backups, deploy from git
In a service of the file, `x-route: 8080` or `x-route: shop.example.com -> 8080`
gives it an address with HTTPS, in place of `ports`. There are also x-pre-deploy
and, under deploy, x-schedule, x-autoscale and x-canary. x-protect is top-level.

The cluster (connect with DOCKER_HOST=ssh://root@a, as the docker CLI does):
  cluster    `skep cluster create root@a root@b root@c` installs it by SSH
  node       List, add and retire servers
  doctor     Find problems; dashboard shows them in a browser, notify sends them
";
const LAB: &str = "  lab        `skep lab up` starts a cluster on this machine, to try it out\n";
const REST: &str = "`skep commands` lists all commands, and `skep COMMAND --help` explains one.";

/// The command line, with a help text of one screen.
pub fn command() -> Command {
    let lab = if cfg!(node) { LAB } else { "" };
    Invocation::grammar()
        .help_template(format!("{{usage-heading}} skep [--host HOST] COMMAND\n\n{FIRST_SCREEN}{lab}\n{REST}\n"))
}

/// All commands, in groups.
pub fn all() -> String {
    let command = Invocation::grammar();
    let mut text = String::new();
    for (group, names) in GROUPS {
        let found = names.iter().filter_map(|name| Some((name, about(&command, name)?)));
        let lines: Vec<String> = found.map(|(name, about)| format!("  {name:<13} {about}\n")).collect();
        if !lines.is_empty() {
            let _ = write!(text, "{group}:\n{}\n", lines.concat());
        }
    }
    text + "`skep COMMAND --help` explains a command, and the flags for the connection.\n"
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
    fn every_command_is_in_one_group() {
        let command = Invocation::grammar();
        let listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let count = listed.iter().filter(|name| **name == sub.get_name()).count();
            assert_eq!(count, 1, "{} is in one group", sub.get_name());
        }
        assert!(all().contains("\n  apply         Change the cluster to match files"), "{}", all());
    }

    #[test]
    fn the_first_help_fits_a_terminal_of_24_lines() {
        let help = super::command().render_long_help().to_string();
        assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    }
}
