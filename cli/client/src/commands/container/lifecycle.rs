//! Commands that change the state of containers, each for several at once.

use clap::Args;
use http::Method;

use super::attach::ExitWaiter;
use crate::client::{Client, encode, is_not_found};
use crate::commands::project::{self, StackFlag};
use crate::commands::{application, each};

/// Containers, by name or id.
#[derive(Debug, Args)]
pub struct Names {
    /// The containers
    #[arg(required = true)]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub struct StopFlags {
    #[command(flatten)]
    how: StopOptions,
    /// The containers
    #[arg(required = true)]
    containers: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RestartFlags {
    #[command(flatten)]
    how: StopOptions,
    #[command(flatten)]
    stack: StackFlag,
    /// Containers, or services of the Compose file here; a service's tasks are replaced as in a release [default: all
    /// running services of the file]
    names: Vec<String>,
}

#[derive(Debug, Args)]
struct StopOptions {
    /// Signal to send
    #[arg(short, long)]
    signal: Option<String>,
    /// Seconds until the container is killed; -1 to wait forever
    #[arg(short = 't', long = "timeout", visible_alias = "time", allow_hyphen_values = true)]
    timeout: Option<i64>,
}

/// Send a signal to containers
#[derive(Debug, Args)]
pub struct KillFlags {
    /// Signal to send
    #[arg(short, long, default_value = "KILL")]
    signal: String,
    /// The containers
    #[arg(required = true)]
    containers: Vec<String>,
}

/// Remove containers
#[derive(Debug, Args)]
pub struct RmFlags {
    /// Also remove running containers
    #[arg(short, long)]
    force: bool,
    /// Also remove their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
    /// Remove a link, CONTAINER/ALIAS, and not the container
    #[arg(short, long)]
    link: bool,
    /// The containers
    #[arg(required = true)]
    containers: Vec<String>,
}

/// Rename a container
#[derive(Debug, Args)]
pub struct RenameFlags {
    /// The container
    container: String,
    /// The new name
    name: String,
}

/// Runs `pause` or `unpause`.
pub async fn plain(names: Names, verb: &str, client: &Client) -> anyhow::Result<()> {
    each(&names.containers, async |name| {
        client.call(Method::POST, &format!("/containers/{}/{verb}", encode(name)), None).await?;
        println!("{name}");
        Ok(())
    })
    .await
}

/// Runs `stop` or `restart`.
pub async fn stop(flags: StopFlags, verb: &str, client: &Client) -> anyhow::Result<()> {
    let signal = flags.how.signal.map(|s| format!("signal={}", encode(&s)));
    let timeout = flags.how.timeout.map(|t| format!("t={t}"));
    let query: Vec<String> = signal.into_iter().chain(timeout).collect();
    each(&flags.containers, async |name| {
        let path = format!("/containers/{}/{verb}?{}", encode(name), query.join("&"));
        client.call(Method::POST, &path, None).await?;
        println!("{name}");
        Ok(())
    })
    .await
}

pub async fn restart(flags: RestartFlags, client: &Client) -> anyhow::Result<()> {
    let RestartFlags { how, stack, names } = flags;
    let mut services = Vec::new();
    let mut containers = Vec::new();
    if names.is_empty() {
        services = application::running_services(client, &stack.get()?).await?;
    }
    for name in names {
        match project::service_for(client, &name, &stack).await? {
            Some(service) => services.push(service),
            None => containers.push(name),
        }
    }
    let is_plain = how.signal.is_none() && how.timeout.is_none();
    anyhow::ensure!(is_plain || services.is_empty(), "a service stops by its stop_signal and stop_grace_period");
    stop(StopFlags { how, containers }, "restart", client).await?;
    application::restart(client, &services).await
}

pub async fn kill(flags: KillFlags, client: &Client) -> anyhow::Result<()> {
    each(&flags.containers, async |name| {
        let path = format!("/containers/{}/kill?signal={}", encode(name), encode(&flags.signal));
        client.call(Method::POST, &path, None).await?;
        println!("{name}");
        Ok(())
    })
    .await
}

/// With `-f`, a missing container is reported, but is no failure, as with Docker's client.
pub async fn rm(flags: RmFlags, client: &Client) -> anyhow::Result<()> {
    each(&flags.containers, async |name| {
        let force = u8::from(flags.force);
        let volumes = u8::from(flags.volumes);
        // A link is named by two parts of the path.
        let parts: Vec<String> = name.trim_matches('/').splitn(2, '/').map(encode).collect();
        let link = u8::from(flags.link);
        let path = format!("/containers/{}?force={force}&v={volumes}&link={link}", parts.join("/"));
        match client.call(Method::DELETE, &path, None).await {
            Ok(_) => println!("{name}"),
            Err(error) if flags.force && is_not_found(&error) => eprintln!("{error}"),
            Err(error) => return Err(error),
        }
        Ok(())
    })
    .await
}

pub async fn wait(names: Names, client: &Client) -> anyhow::Result<()> {
    each(&names.containers, async |name| {
        let path = format!("/containers/{}", encode(name));
        println!("{}", ExitWaiter::begin(client, &path, "not-running").await?.code().await?);
        Ok(())
    })
    .await
}

pub async fn rename(flags: RenameFlags, client: &Client) -> anyhow::Result<()> {
    let path = format!("/containers/{}/rename?name={}", encode(&flags.container), encode(&flags.name));
    client.call(Method::POST, &path, None).await.map(drop)
}
