//! `skep dashboard`: serves the dashboard of a manager on a port of this machine, for as long as it runs.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use http::Method;
use skep_docker_json::types::extensions::{Grant, LoginLink};
use skep_proto::model::role::Role;
use tokio::net::{TcpListener, TcpStream};

use crate::client::{Client, parse, user};

/// Used unless another program has it.
const PORT: u16 = 7443;

/// Open the cluster's dashboard in a browser
#[derive(Debug, Args)]
pub struct DashboardFlags {
    /// Port of 127.0.0.1 [default: 7443, or another free one]
    #[arg(long)]
    port: Option<u16>,
    /// What the session may do: viewer, operator or admin
    #[arg(long, default_value = "admin")]
    role: Role,
    /// How long the session lasts, such as 12h or 7d
    #[arg(long, default_value = "12h", value_parser = session_length)]
    valid: Duration,
    /// Name of the session, which events show [default: your user name]
    #[arg(long)]
    name: Option<String>,
    /// Print a login link for a manager that serves `--dashboard` at this address, https://HOST:PORT, and exit
    #[arg(long, conflicts_with = "port")]
    url: Option<String>,
    /// End all sessions of the cluster, and exit
    #[arg(long)]
    end_sessions: bool,
}

/// Reads `30m`, `12h` or `7d`.
pub fn session_length(text: &str) -> Result<Duration, String> {
    let length = skep_proto::units::parse_typed_duration(text).filter(|length| length.as_secs() > 0);
    length.ok_or_else(|| format!("{text:?} is not a duration: write 30m, 12h, 7d or 1y"))
}

/// Runs until a signal ends it.
///
/// # Errors
/// When the daemon is no manager, or the port is taken.
pub async fn run(flags: DashboardFlags, client: &Client) -> anyhow::Result<()> {
    let client = client.clone().with_version(None);
    if flags.end_sessions {
        client.call(Method::DELETE, "/skep/dashboard/sessions", None).await?;
        println!("All sessions have ended.");
        return Ok(());
    }
    let name = flags.name.unwrap_or_else(user);
    let grant = Grant { name, role: flags.role, valid: flags.valid.as_secs() };
    let link: LoginLink = parse(&client.post("/skep/dashboard/links", &grant).await?)?;
    if let Some(url) = flags.url {
        println!("{}/login/{}", url.trim_end_matches('/'), link.secret);
        return Ok(());
    }
    let listener = match flags.port {
        Some(port) => {
            TcpListener::bind(("127.0.0.1", port)).await.with_context(|| format!("listening on port {port}"))?
        }
        None => match TcpListener::bind(("127.0.0.1", PORT)).await {
            Ok(listener) => listener,
            Err(_) => TcpListener::bind(("127.0.0.1", 0)).await.context("listening on 127.0.0.1")?,
        },
    };
    let port = listener.local_addr()?.port();
    println!("http://127.0.0.1:{port}/login/{}", link.secret);
    eprintln!("The link works once, in the next 10 minutes. Ctrl-C ends the dashboard.");
    // `SSH_CONNECTION` is the client's address and port, then the server's.
    if let Some(host) = std::env::var("SSH_CONNECTION").ok().and_then(|all| Some(all.split(' ').nth(2)?.to_owned())) {
        eprintln!("On your own machine, run this first: ssh -N -L {port}:127.0.0.1:{port} {host}");
    }
    loop {
        let (browser, _) = listener.accept().await.context("accepting a connection")?;
        let client = client.clone();
        skep_io::task::spawn(async move {
            if let Err(error) = carry(browser, &client).await {
                eprintln!("skep: {}", crate::output::chain(&error));
            }
        });
    }
}

/// Carries one connection of the browser to the daemon.
async fn carry(mut browser: TcpStream, client: &Client) -> anyhow::Result<()> {
    browser.set_nodelay(true)?;
    let mut daemon = client.hijack("/skep/dashboard", "").await?.connection;
    // Browsers end connections as they like.
    let _ = tokio::io::copy_bidirectional(&mut browser, &mut daemon).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_lasts_minutes_hours_or_days() {
        assert_eq!(session_length("90m"), Ok(Duration::from_secs(5400)));
        assert_eq!(session_length("7d"), Ok(Duration::from_secs(604_800)));
        assert_eq!(session_length("1y"), Ok(Duration::from_secs(365 * 86_400)));
        for wrong in ["", "d", "0h", "5", "-1h", "1M", "5ü"] {
            assert!(session_length(wrong).is_err(), "{wrong}");
        }
    }
}
