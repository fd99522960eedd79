//! `skep stack variables` and `skep stack rights`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use http::Method;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::rights::Right;
use skep_proto::model::stack::variables::Variables;
use skep_proto::text::printable;
use skep_stack::settings::{Settings, SettingsChange};

use crate::client::Client;
use crate::commands::apply::read_variables;

#[derive(Debug, Args)]
pub struct VariableFlags {
    /// The stack
    stack: String,
    /// Replace all variables by those of this file; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// NAME=VALUE, or NAME to copy the client's variable; may be repeated
    #[arg(long, value_name = "VARIABLE")]
    set: Vec<String>,
    /// Remove a variable; may be repeated
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RightFlags {
    /// The stack
    stack: String,
    /// Approve a right, like port:8080; may be repeated
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<Right>,
    /// Withdraw a right; may be repeated
    #[arg(long, value_name = "RIGHT")]
    revoke: Vec<Right>,
}

pub async fn variables(flags: VariableFlags, client: &Client) -> anyhow::Result<()> {
    let variables = of_files(&flags.env_file)?;
    let unset = flags.unset.into_iter().collect();
    let mut change = SettingsChange { variables, unset, ..SettingsChange::default() };
    change.set = of_arguments(&flags.set)?;
    changed(&flags.stack, &change, client).await?.variables.iter().for_each(|name| println!("{name}"));
    Ok(())
}

pub async fn rights(flags: RightFlags, client: &Client) -> anyhow::Result<()> {
    let [allow, revoke] = [flags.allow, flags.revoke].map(|rights| rights.into_iter().collect());
    let settings =
        changed(&flags.stack, &SettingsChange { allow, revoke, ..SettingsChange::default() }, client).await?;
    settings.rights.iter().for_each(|right| println!("{}", printable(&right.to_string())));
    Ok(())
}

/// Each is `NAME=VALUE`, or the name of a variable of the client.
pub fn of_arguments(arguments: &[String]) -> anyhow::Result<Variables> {
    let read = |given: &String| {
        let of_shell = || std::env::var(given).with_context(|| format!("{given}: write NAME=VALUE"));
        let (name, value) = match given.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => (given.as_str(), of_shell()?),
        };
        Ok((name.to_owned(), Confidential(value)))
    };
    arguments.iter().map(read).collect()
}

/// `None` without files.
pub fn of_files(paths: &[PathBuf]) -> anyhow::Result<Option<Variables>> {
    let all = read_variables(paths)?.into_iter().map(|(name, value)| (name, Confidential(value)));
    Ok((!paths.is_empty()).then(|| all.collect()))
}

pub async fn change(stack: &str, change: &SettingsChange, client: &Client) -> anyhow::Result<()> {
    if change.is_empty() { Ok(()) } else { client.post(&path(stack), change).await.map(drop) }
}

async fn changed(stack: &str, wanted: &SettingsChange, client: &Client) -> anyhow::Result<Settings> {
    change(stack, wanted, client).await?;
    if !wanted.is_empty() {
        eprintln!(
            "note: this takes effect with the next apply or commit, or for a followed repository with `skep stack retry \
             {stack}`. `skep env set` releases a variable at once"
        );
    }
    Ok(serde_json::from_slice(&client.call(Method::GET, &path(stack), None).await?)?)
}

fn path(stack: &str) -> String {
    format!("{}/settings", super::path(stack))
}
