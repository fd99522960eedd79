//! The command line: the client's commands, and in a program with the parts of a node those that need them.

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use skep_client::commands::{self as client, Connection};

#[cfg(test)]
#[cfg(node)]
mod advice;
mod completion;
pub mod help;
#[cfg(node)]
mod node;
#[cfg(test)]
#[cfg(node)]
mod reference;

/// A parsed command line.
#[derive(Debug)]
pub enum Invocation {
    Top(Box<Cli>),
    #[cfg(node)]
    Verb(node::Verb),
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
    Completion(completion::CompletionFlags),
    /// List all commands
    Commands,
    #[cfg(node)]
    #[command(flatten)]
    Node(Box<node::Command>),
}

impl Invocation {
    /// All commands of the program.
    pub fn grammar() -> clap::Command {
        let grammar = Cli::command();
        #[cfg(node)]
        let grammar = grammar.mut_subcommands(node::Verb::add_to);
        grammar
    }

    /// `given` was matched by [`Self::grammar`].
    pub fn from_matches(given: &ArgMatches) -> Result<Self, clap::Error> {
        #[cfg(node)]
        if let Some(verb) = node::Verb::of(given) {
            return verb.map(Self::Verb);
        }
        Cli::from_arg_matches(given).map(|cli| Self::Top(Box::new(cli)))
    }

    /// # Errors
    /// The error to print.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            #[cfg(node)]
            Self::Verb(verb) => verb.run(),
            Self::Top(cli) => match cli.command {
                Command::Client(command) => client::run(*command, &cli.connection, crate::COMMIT),
                Command::Completion(flags) => completion::run(flags).map(|()| ExitCode::SUCCESS),
                Command::Commands => {
                    print!("{}", help::all());
                    Ok(ExitCode::SUCCESS)
                }
                #[cfg(node)]
                Command::Node(command) => command.run(),
            },
        }
    }
}

#[cfg(test)]
#[cfg(node)]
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
        assert!(matches!(parse(restore), Invocation::Verb(node::Verb::Cluster(_))));
        assert!(matches!(parse("skep gateway serve --dir /gateway"), Invocation::Verb(node::Verb::Gateway(_))));
        for line in ["skep cluster backups", "skep gateway inspect", "skep ps"] {
            assert!(matches!(parse(line), Invocation::Top(cli) if matches!(cli.command, Command::Client(_))), "{line}");
        }
    }
}
