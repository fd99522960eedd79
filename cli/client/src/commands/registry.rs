//! `skep login` and `skep logout`.

use std::io::Read;

use anyhow::{Context, ensure};
use clap::Args;
use skep_docker_json::types::system::{AuthConfig, AuthStatus};

use crate::client::credentials::{Credentials, key_of};
use crate::client::{Client, parse};
use crate::terminal;

/// Log in to a registry
#[derive(Debug, Args)]
pub struct LoginFlags {
    /// Password; other users can see it in the list of processes
    #[arg(short, long)]
    password: Option<String>,
    /// Read the password from standard input
    #[arg(long, conflicts_with = "password")]
    password_stdin: bool,
    /// User name
    #[arg(short, long)]
    username: Option<String>,
    /// The registry [default: Docker Hub]
    server: Option<String>,
}

/// Log out from a registry
#[derive(Debug, Args)]
pub struct LogoutFlags {
    /// The registry [default: Docker Hub]
    server: Option<String>,
}

pub async fn login(flags: LoginFlags, client: &Client) -> anyhow::Result<()> {
    let server = key_of(flags.server.as_deref().unwrap_or_default());
    let mut credentials = Credentials::read()?;
    let (user, password) = if flags.password_stdin {
        let user = flags.username.context("Must provide --username with --password-stdin")?;
        let mut password = String::new();
        std::io::stdin().read_to_string(&mut password).context("reading the password")?;
        (user, password.trim_end_matches(['\r', '\n']).to_owned())
    } else {
        let asks = flags.username.is_none() && flags.password.is_none();
        match if asks { credentials.get(&server)? } else { None } {
            Some(known) => known,
            None => {
                let user = flags.username.map_or_else(|| terminal::ask("Username: "), Ok)?;
                let password = flags.password.map_or_else(|| terminal::ask_hidden("Password: "), Ok)?;
                (user, password)
            }
        }
    };
    ensure!(!user.is_empty(), "Error: username is required");
    ensure!(!password.is_empty(), "Error: password is required");
    let request = AuthConfig { username: user, password, serveraddress: server, identitytoken: String::new() };
    let answer: AuthStatus = parse(&client.post("/auth", &request).await?)?;
    credentials.put(&request.serveraddress, &request.username, &request.password)?;
    println!("{}", answer.status);
    Ok(())
}

pub fn logout(flags: &LogoutFlags) -> anyhow::Result<()> {
    let server = key_of(flags.server.as_deref().unwrap_or_default());
    if Credentials::read()?.forget(&server)? {
        println!("Removing login credentials for {server}");
    } else {
        println!("Not logged in to {server}");
    }
    Ok(())
}
