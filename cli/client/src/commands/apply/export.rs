//! `skep stack export`: writes a stack of the cluster as a file.

use clap::{Args, ValueEnum};

use super::cluster;
use crate::client::Client;
use crate::commands::project::StackName;

/// Write a stack as a file; applying it changes nothing
#[derive(Debug, Args)]
pub struct ExportFlags {
    #[command(flatten)]
    stack: StackName,
    /// Output format
    #[arg(short, long, value_enum, default_value = "compose")]
    output: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// A Compose file
    Compose,
    /// Kubernetes manifests
    Kube,
}

/// Writes the file to standard output.
///
/// # Errors
/// When the format cannot express something.
pub async fn run(flags: ExportFlags, client: &Client) -> anyhow::Result<()> {
    let format = if flags.output == Format::Kube { "kube" } else { "compose" };
    let exported = cluster::export(client, &flags.stack.get()?, format).await?;
    exported.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    print!("{}", exported.text);
    Ok(())
}
