//! The commands that need the parts of a node.

use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use skep_client::commands::block_on;
use skep_daemon::gateway::process::{self, ServeFlags};

mod commit;
mod lab;
mod restore;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the daemon of this node
    Daemon(Box<skep_daemon::config::Flags>),
    /// Answer DNS queries of this node's containers; started by the daemon
    #[command(hide = true)]
    Net(skep_daemon::net::NetFlags),
    /// Work on a repository of backups; started by the daemon
    #[command(hide = true)]
    BackupWorker,
    /// Apply a commit of a followed repository; started by the daemon
    #[command(hide = true)]
    ProposeCommit(commit::ConfinedFlags),
    /// Run a whole cluster on this machine, for trials and tests
    Lab(lab::LabCommand),
}

/// A command below one of the client's nouns.
#[derive(Debug)]
pub enum Verb {
    Gateway(GatewayAction),
    Cluster(ClusterAction),
}

// A doc comment would replace the help text of `skep gateway`.
#[derive(Debug, Subcommand)]
pub enum GatewayAction {
    /// Answer requests for routes; started by the daemon
    #[command(hide = true)]
    Serve(ServeFlags),
}

#[derive(Debug, Subcommand)]
pub enum ClusterAction {
    /// Create a manager from a backup, in a directory that no daemon has used; then start the daemon there
    Restore(Box<restore::RestoreArgs>),
}

impl Command {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Daemon(flags) => skep_daemon::run(*flags, crate::COMMIT),
            Self::Net(flags) => skep_daemon::net::run(flags),
            Self::BackupWorker => Ok(skep_backup::worker::main()),
            Self::ProposeCommit(flags) => commit::run(flags).map(|()| ExitCode::SUCCESS),
            Self::Lab(command) => lab::run(command),
        }
    }
}

impl Verb {
    pub fn add_to(noun: clap::Command) -> clap::Command {
        match noun.get_name() {
            "gateway" => GatewayAction::augment_subcommands(noun),
            "cluster" => ClusterAction::augment_subcommands(noun),
            _ => noun,
        }
    }

    /// `None` for any other command.
    pub fn of(given: &ArgMatches) -> Option<Result<Self, clap::Error>> {
        let (name, noun) = given.subcommand()?;
        match (name, noun.subcommand_name()?) {
            ("gateway", verb) if GatewayAction::has_subcommand(verb) => {
                Some(GatewayAction::from_arg_matches(noun).map(Self::Gateway))
            }
            ("cluster", verb) if ClusterAction::has_subcommand(verb) => {
                Some(ClusterAction::from_arg_matches(noun).map(Self::Cluster))
            }
            _ => None,
        }
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Gateway(GatewayAction::Serve(flags)) => process::run(flags),
            Self::Cluster(ClusterAction::Restore(args)) => block_on(restore::run(*args)).map(|()| ExitCode::SUCCESS),
        }
    }
}
