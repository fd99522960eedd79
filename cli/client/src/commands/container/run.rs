//! `skep run` and `skep create`.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use http::Method;
use skep_docker_json::types::container::ContainerCreated;
use skep_proto::reference::with_default_tag;

use super::attach::{self, ExitWaiter};
use super::flags::ContainerFlags;
use crate::client::{Client, encode, is_not_found, parse};
use crate::commands::image::pull;
use crate::output::Status;
use crate::terminal::session::End;

/// Create a container and run it
#[derive(Debug, Args)]
pub struct RunFlags {
    /// Run the container in the background, and print its id
    #[arg(short, long)]
    detach: bool,
    /// Keys that detach from the container, such as ctrl-a,d
    #[arg(long, default_value = "")]
    detach_keys: String,
    /// Forward signals to the container
    #[arg(long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    sig_proxy: Switch,
    #[command(flatten)]
    container: ContainerFlags,
}

/// An alias, so that clap takes a value after an equals sign, and not a plain flag.
pub type Switch = bool;

pub async fn create_only(flags: ContainerFlags, client: &Client) -> anyhow::Result<()> {
    // `skep start` decides what to attach to.
    println!("{}", create(&flags, false, client).await?);
    Ok(())
}

/// The exit code is the container's, or 125, 126 or 127 as with Docker's client.
pub async fn run(flags: RunFlags, client: &Client) -> anyhow::Result<ExitCode> {
    started(&flags, client).await.map_err(|error| {
        let code = code_of(&crate::output::chain(&error));
        Status {
            code,
            message: format!("{}\n\nRun 'skep run --help' for more information", crate::output::chain(&error)),
        }
        .into()
    })
}

/// 127 if the command was not found, 126 if it cannot be executed, 125 for any other error (docker/cli,
/// `container/run.go`).
fn code_of(message: &str) -> u8 {
    if message.contains("executable file not found") || message.contains("no such file or directory") {
        127
    } else if message.contains("permission denied") || message.contains("is a directory") {
        126
    } else {
        125
    }
}

async fn started(flags: &RunFlags, client: &Client) -> anyhow::Result<ExitCode> {
    let container = &flags.container;
    let attach = container.attach(flags.detach)?;
    ensure!(
        !(container.tty && attach.stdin) || crate::terminal::is_input_a_terminal(),
        "the input device is not a TTY: -t needs one"
    );
    let id = create(container, flags.detach, client).await?;
    let path = format!("/containers/{id}");
    if flags.detach {
        return match client.call(Method::POST, &format!("{path}/start"), None).await {
            Ok(_) => {
                println!("{id}");
                Ok(ExitCode::SUCCESS)
            }
            Err(error) => {
                discard(container, &id, client).await;
                Err(error)
            }
        };
    }
    // Attach and wait before the start, so that no output and no exit is missed.
    let session = attach::session(&path, container.tty, attach.stdin, &flags.detach_keys);
    let connection = attach::connect(client, &session, &attach).await?;
    let waiting = ExitWaiter::begin(client, &path, if container.rm { "removed" } else { "next-exit" }).await?;
    if let Err(error) = client.call(Method::POST, &format!("{path}/start"), None).await {
        discard(container, &id, client).await;
        return Err(error);
    }
    let signals = attach::forward_signals(client, &path, flags.sig_proxy && !container.tty);
    let end = tokio::select! {
        end = session.run(client, connection) => end?,
        error = signals => return Err(error),
    };
    match end {
        End::Detached => Ok(ExitCode::SUCCESS),
        End::Output => waiting.end().await,
    }
}

/// Removes a container that failed to start, if it was to be removed at its end.
async fn discard(flags: &ContainerFlags, id: &str, client: &Client) {
    if flags.rm {
        // Errors are ignored: normally the daemon has removed it already.
        let _ = client.call(Method::DELETE, &format!("/containers/{id}?v=1&force=1"), None).await;
    }
}

/// Creates the container, and returns its id. Pulls a missing image.
async fn create(flags: &ContainerFlags, detached: bool, client: &Client) -> anyhow::Result<String> {
    ensure!(
        ["always", "missing", "never"].contains(&flags.pull.as_str()),
        "invalid pull option: '{}': must be one of \"always\", \"missing\" or \"never\"",
        flags.pull
    );
    if let Some(file) = &flags.cidfile {
        ensure!(
            !file.exists(),
            "container ID file found, make sure the other container isn't running or delete {}",
            file.display()
        );
    }
    let request = flags.request(detached)?;
    let shown = if flags.quiet { pull::Show::Nothing } else { pull::Show::StandardError };
    if flags.pull == "always" {
        pull::pull(client, flags.image(), flags.platform.as_deref(), shown).await?;
    }
    let path = format!(
        "/containers/create?name={}&platform={}",
        encode(flags.name.as_deref().unwrap_or_default()),
        encode(flags.platform.as_deref().unwrap_or_default())
    );
    let created = match client.post(&path, &request).await {
        Err(error)
            if flags.pull == "missing" && is_not_found(&error) && error.to_string().contains("No such image") =>
        {
            eprintln!("Unable to find image '{}' locally", with_default_tag(flags.image()));
            pull::pull(client, flags.image(), flags.platform.as_deref(), shown).await?;
            client.post(&path, &request).await?
        }
        result => result?,
    };
    let ContainerCreated { id, warnings } = parse(&created)?;
    warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    if let Some(file) = &flags.cidfile {
        std::fs::write(file, &id).with_context(|| format!("failed to write the container ID to {}", file.display()))?;
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_distinguishes_errors_of_the_command_from_others() {
        assert_eq!(code_of("exec: \"x\": executable file not found in $PATH"), 127);
        assert_eq!(code_of("exec: \"/etc\": permission denied"), 126);
        assert_eq!(code_of("Conflict. The container name is in use"), 125);
    }
}
