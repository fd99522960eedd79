//! The command line: one file per noun.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use crate::client::{Client, encode};

mod application;
mod apply;
pub mod backup_file;
pub mod backup_target;
mod build;
pub mod cluster;
mod connection;
mod consent;
mod container;
mod dashboard;
mod doctor;
mod encrypt;
mod events;
mod file;
mod file_reference;
mod follow;
mod gateway;
mod history;
mod image;
mod inspect;
mod kubeconfig;
mod migrate;
mod network;
mod node;
mod notify;
mod planned_moves;
mod port_forward;
mod project;
mod protection;
mod prune;
mod registry;
mod servers;
mod service;
mod stack;
mod stack_files;
mod stack_removal;
mod stack_storage;
mod swarm;
mod swarm_settings;
mod system;
mod tasks;
mod token;
mod top;
pub mod volume;

pub use apply::commit::propose_commit;
pub use connection::{Connection, block_on};
use tasks::{TaskFlags, TasksOf};

#[derive(Debug, Subcommand)]
pub enum Command {
    Apply(apply::ApplyCommand),
    #[command(flatten)]
    Application(application::Verb),
    Swarm(swarm::SwarmCommand),
    Node(node::NodeCommand),
    Service(service::ServiceCommand),
    Stack(stack::StackCommand),
    PortForward(port_forward::ForwardFlags),
    Network(network::NetworkCommand),
    Route(gateway::RouteCommand),
    Gateway(gateway::GatewayCommand),
    Cluster(cluster::ClusterCommand),
    BackupTarget(backup_target::TargetCommand),
    Build(Box<build::BuildFlags>),
    Builder(build::BuilderCommand),
    Volume(volume::VolumeCommand),
    /// Create, inspect and remove secrets: confidential content that tasks get in memory
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Create, inspect and remove configs: small files that tasks get
    #[command(subcommand)]
    Config(file::Action),
    Container(container::ContainerCommand),
    #[command(flatten)]
    ContainerVerb(container::Verb),
    Events(events::EventsCommand),
    Changes(history::changes::ChangesFlags),
    Image(image::ImageCommand),
    #[command(flatten)]
    ImageVerb(image::Verb),
    /// Show any object in full, as JSON
    Inspect(inspect::InspectFlags),
    Kubeconfig(kubeconfig::KubeconfigFlags),
    Login(registry::LoginFlags),
    Logout(registry::LogoutFlags),
    /// Store logins to registries in the cluster, for all nodes
    #[command(subcommand)]
    Registry(registry::RegistryCommand),
    /// Show the versions of client and daemon
    Version(system::FormatFlags),
    /// Show the state of the daemon and its node
    Info(system::FormatFlags),
    /// Show and free the disk space that this node uses
    #[command(subcommand)]
    System(system::SystemCommand),
    Doctor(doctor::DoctorFlags),
    Dashboard(dashboard::DashboardFlags),
    Token(token::TokenCommand),
    Notify(notify::NotifyCommand),
}

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    #[command(flatten)]
    File(file::Action),
    Encrypt(encrypt::EncryptFlags),
}

/// `commit` is that of the program, for `skep version`.
///
/// # Errors
/// The error to print.
pub fn run(command: Command, connection: &Connection, commit: &str) -> anyhow::Result<ExitCode> {
    let client = || connection.client();
    match command {
        Command::Apply(command) => block_on(apply::run(command, &client()?))?,
        Command::Application(verb) => return block_on(application::run(verb, connection)),
        Command::Swarm(command) => block_on(swarm::run(command, &client()?))?,
        Command::Node(command) => block_on(node::run(command, &client()?))?,
        Command::Service(command) => return block_on(service::run(command, &client()?)),
        Command::Stack(command) => block_on(stack::run(command, &client()?))?,
        Command::PortForward(flags) => block_on(port_forward::run(flags, &client()?))?,
        Command::Network(command) => block_on(network::run(command, &client()?))?,
        Command::Route(command) => block_on(gateway::run_route(command, &client()?))?,
        Command::Gateway(command) => block_on(gateway::run(command, &client()?))?,
        Command::Cluster(command) => block_on(cluster::run(command, client))?,
        Command::BackupTarget(command) => block_on(backup_target::run(command, &client()?))?,
        Command::Build(flags) => return block_on(build::run(*flags, &client()?)),
        Command::Builder(command) => block_on(build::run_builder(command, &client()?))?,
        Command::Volume(command) => block_on(volume::run(command, &client()?))?,
        Command::Secret(SecretCommand::File(action)) => block_on(file::run(file::Kind::Secret, action, &client()?))?,
        Command::Secret(SecretCommand::Encrypt(flags)) => block_on(encrypt::run(flags, &client()?))?,
        Command::Config(command) => block_on(file::run(file::Kind::Config, command, &client()?))?,
        Command::Container(command) => return block_on(container::run(command, &client()?)),
        Command::ContainerVerb(verb) => {
            let client = client()?;
            return block_on(async { container::with_hint(container::run_verb(verb, &client).await, &client).await });
        }
        Command::Image(command) => return block_on(image::run(command, &client()?)),
        Command::ImageVerb(verb) => block_on(image::run_verb(verb, &client()?))?,
        Command::Inspect(flags) => return block_on(inspect::run(flags, &client()?)),
        Command::Events(command) => block_on(events::run(command, &client()?))?,
        Command::Changes(flags) => block_on(history::changes::run(flags, &client()?))?,
        Command::Kubeconfig(flags) => block_on(kubeconfig::run(flags, &client()?))?,
        Command::Login(flags) => block_on(registry::login(flags, &client()?))?,
        Command::Logout(flags) => registry::logout(&flags)?,
        Command::Registry(command) => block_on(registry::run(command, &client()?))?,
        Command::Doctor(flags) => return block_on(doctor::run(flags, &client()?)),
        Command::Dashboard(flags) => block_on(dashboard::run(flags, &client()?))?,
        Command::Notify(command) => block_on(notify::run(command, &client()?))?,
        Command::Token(command) => block_on(token::run(command, &client()?))?,
        Command::Version(flags) => block_on(system::version(flags, commit, &client()?))?,
        Command::System(command) => block_on(system::run(command, &client()?))?,
        Command::Info(flags) => block_on(system::info(flags, &client()?))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// A string of a JSON value; empty for any other type.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Filters in the form of the Engine API, encoded for a query. Values of a repeated key are merged.
fn filters<K: AsRef<str>, V: AsRef<[String]>>(parts: &[(K, V)]) -> String {
    let mut map: BTreeMap<&str, BTreeMap<&String, bool>> = BTreeMap::new();
    for (key, values) in parts {
        map.entry(key.as_ref()).or_default().extend(values.as_ref().iter().map(|v| (v, true)));
    }
    encode(&json!(map).to_string())
}

/// Parses `KEY=VALUE` of `--filter`.
fn filter_pairs(given: &[String]) -> anyhow::Result<Vec<(String, Vec<String>)>> {
    let read = |text: &String| {
        let (key, value) = text.split_once('=').with_context(|| format!("invalid filter {text:?}: write KEY=VALUE"))?;
        Ok((key.trim().to_lowercase(), vec![value.trim().to_owned()]))
    };
    given.iter().map(read).collect()
}

/// Calls `act` for each object. A failure does not stop the others; all failures are reported at the end.
async fn each(names: &[String], mut act: impl AsyncFnMut(&str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for name in names {
        if let Err(error) = act(name).await {
            failures.push(crate::output::chain(&error));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Removes objects of a kind, and prints the name of each removed one.
async fn remove_each(client: &Client, root: &str, names: &[String]) -> anyhow::Result<()> {
    let remove = async |name: &str| {
        client.call(Method::DELETE, &format!("{root}/{}", encode(name)), None).await?;
        println!("{name}");
        Ok(())
    };
    each(names, remove).await
}

/// Prints objects of a kind as one JSON list, also when others are not found.
async fn inspect_each(client: &Client, root: &str, names: &[String]) -> anyhow::Result<()> {
    inspect_each_with(client, root, "", names).await
}

/// Like [`inspect_each`], with a query.
async fn inspect_each_with(client: &Client, root: &str, query: &str, names: &[String]) -> anyhow::Result<()> {
    let mut found: Vec<Value> = Vec::new();
    let result = each(names, async |name: &str| {
        found.push(client.get(&format!("{root}/{}{query}", encode(name))).await?);
        Ok(())
    });
    let result = result.await;
    println!("{}", serde_json::to_string_pretty(&found)?);
    result
}

/// Asks the user to confirm a destructive step.
fn confirm(warning: &str) -> anyhow::Result<bool> {
    let answer = crate::terminal::ask(&format!("{warning}\nAre you sure you want to continue? [y/N] "))?;
    Ok(["y", "yes"].contains(&answer.to_ascii_lowercase().as_str()))
}

/// Lines of files, without empty ones and comments.
fn text_lines(files: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(file).with_context(|| format!("open {}", file.display()))?;
        let wanted = text.lines().map(str::trim_start).filter(|l| !l.is_empty() && !l.starts_with('#'));
        lines.extend(wanted.map(str::to_owned));
    }
    Ok(lines)
}

fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|c| c.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Lines `KEY=VALUE` as a map; a line without `=` has an empty value.
fn pairs(lines: &[String]) -> BTreeMap<String, String> {
    let split = lines.iter().map(|line| line.split_once('=').unwrap_or((line, "")));
    split.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Overwrites a setting, if its flag is given.
fn set<T>(setting: &mut T, flag: Option<impl Into<T>>) {
    if let Some(value) = flag {
        *setting = value.into();
    }
}

/// Like [`set`], for a setting in a part that exists only once something is set in it.
fn set_in<P: Default, T>(part: &mut Option<P>, setting: fn(&mut P) -> &mut T, flag: Option<impl Into<T>>) {
    if flag.is_some() {
        set(setting(part.get_or_insert_default()), flag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_encoded_for_a_query() {
        assert_eq!(filters(&[("id", &["a b".to_owned()])]), "%7B%22id%22%3A%7B%22a%20b%22%3Atrue%7D%7D");
    }
}
