//! The command line: the client's commands, and those that need the parts of a node.

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use skep_client::commands::{self as client, Connection, block_on};
use skep_daemon::gateway::process::{self, ServeFlags};

mod completion;
pub mod help;
mod lab;
mod restore;

/// A parsed command line.
#[derive(Debug)]
pub enum Invocation {
    Top(Box<Cli>),
    Gateway(GatewayAction),
    Cluster(ClusterAction),
}

/// One cluster behind one Docker-compatible socket.
#[derive(Debug, Parser)]
#[command(name = "skep", version = crate::VERSION, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Client(Box<client::Command>),
    /// Run the daemon of this node
    Daemon(Box<skep_daemon::config::Flags>),
    /// Answer DNS queries of this node's containers; started by the daemon
    #[command(hide = true)]
    Net(skep_daemon::net::NetFlags),
    /// Work on a repository of backups; started by the daemon
    #[command(hide = true)]
    BackupWorker,
    Completion(completion::CompletionFlags),
    /// Run a whole cluster on this machine, for trials and tests
    Lab(lab::LabCommand),
}

// Added to the client's `skep gateway`. A doc comment would replace the help text of that command.
#[derive(Debug, Subcommand)]
pub enum GatewayAction {
    /// Answer requests for routes; started by the daemon
    #[command(hide = true)]
    Serve(ServeFlags),
}

// Added to the client's `skep cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterAction {
    /// Create a manager from a backup, in a directory that no daemon has used; then start the daemon there
    Restore(Box<restore::RestoreArgs>),
}

impl Invocation {
    /// All commands of the program.
    pub fn grammar() -> clap::Command {
        Cli::command().mut_subcommands(|noun| match noun.get_name() {
            "gateway" => GatewayAction::augment_subcommands(noun),
            "cluster" => ClusterAction::augment_subcommands(noun),
            _ => noun,
        })
    }

    /// `given` was matched by [`Self::grammar`].
    pub fn from_matches(given: &ArgMatches) -> Result<Self, clap::Error> {
        match given.subcommand() {
            Some(("gateway", noun)) if noun.subcommand_name().is_some_and(GatewayAction::has_subcommand) => {
                GatewayAction::from_arg_matches(noun).map(Self::Gateway)
            }
            Some(("cluster", noun)) if noun.subcommand_name().is_some_and(ClusterAction::has_subcommand) => {
                ClusterAction::from_arg_matches(noun).map(Self::Cluster)
            }
            _ => Cli::from_arg_matches(given).map(|cli| Self::Top(Box::new(cli))),
        }
    }

    /// # Errors
    /// The error to print.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Gateway(GatewayAction::Serve(flags)) => process::run(flags),
            Self::Cluster(ClusterAction::Restore(args)) => block_on(restore::run(*args)).map(|()| ExitCode::SUCCESS),
            Self::Top(cli) => match cli.command {
                Command::Client(command) => client::run(*command, &cli.connection, crate::COMMIT),
                Command::Daemon(flags) => skep_daemon::run(*flags, crate::COMMIT),
                Command::Net(flags) => skep_daemon::net::run(flags),
                Command::BackupWorker => Ok(skep_backup::worker::main()),
                Command::Completion(flags) => completion::run(flags).map(|()| ExitCode::SUCCESS),
                Command::Lab(command) => lab::run(command),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Invocation {
        Invocation::from_matches(&Invocation::grammar().try_get_matches_from(line.split(' ')).unwrap()).unwrap()
    }

    #[test]
    fn no_two_flags_of_a_command_have_the_same_name() {
        Invocation::grammar().debug_assert();
    }

    #[test]
    fn a_noun_has_the_verbs_of_the_client_and_those_of_a_node() {
        let restore = "skep cluster restore backup --passphrase-file key --advertise-addr 192.0.2.1";
        assert!(matches!(parse(restore), Invocation::Cluster(_)));
        assert!(matches!(parse("skep gateway serve --dir /gateway"), Invocation::Gateway(_)));
        for line in ["skep cluster backups", "skep gateway inspect", "skep ps"] {
            assert!(matches!(parse(line), Invocation::Top(cli) if matches!(cli.command, Command::Client(_))), "{line}");
        }
    }
}
