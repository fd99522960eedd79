//! `skep login` and `skep logout`, which keep a login on this machine, and `skep registry`, which keeps it in the cluster.

use std::io::Read;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use http::Method;
use skep_docker_json::types::system::{AuthConfig, AuthStatus};
use skep_proto::model::registry_auth::Login;
use skep_proto::model::repository::Confidential;

use crate::client::credentials::{Credentials, key_of};
use crate::client::{Client, encode, parse};
use crate::output::table::Table;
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

#[derive(Debug, Subcommand)]
pub enum RegistryCommand {
    /// Store a login, or a new password; no task is restarted
    Login {
        /// Only for the services of this stack [default: all services]
        #[arg(long)]
        stack: Option<String>,
        /// Let the managers get and renew the password with their program docker-credential-NAME, such as ecr-login
        #[arg(long, value_name = "NAME", conflicts_with_all = ["username", "password", "password_stdin"])]
        helper: Option<String>,
        #[command(flatten)]
        flags: LoginFlags,
    },
    /// Remove a stored login
    Logout {
        /// Remove the login of this stack [default: the login of the cluster]
        #[arg(long)]
        stack: Option<String>,
        #[command(flatten)]
        flags: LogoutFlags,
    },
    /// List the stored logins
    #[command(alias = "list")]
    Ls,
}

pub async fn run(command: RegistryCommand, client: &Client) -> anyhow::Result<()> {
    const LOGINS: &str = "/skep/logins";
    match command {
        RegistryCommand::Login { stack, helper: Some(helper), flags } => {
            let registry = key_of(flags.server.as_deref().unwrap_or_default());
            let login = Login { stack: stack.unwrap_or_default(), registry, helper, ..Login::default() };
            client.post(LOGINS, &login).await?;
            println!("Login Succeeded");
        }
        RegistryCommand::Login { stack, helper: None, flags } => {
            let (AuthConfig { username: user, password, serveraddress: registry, .. }, status) =
                checked(flags, &Credentials::read()?, client).await?;
            let password = Confidential(password);
            let login = Login { stack: stack.unwrap_or_default(), registry, user, password, ..Login::default() };
            client.post(LOGINS, &login).await?;
            println!("{status}");
        }
        RegistryCommand::Logout { stack, flags } => {
            let server = key_of(flags.server.as_deref().unwrap_or_default());
            let path = format!("{LOGINS}?stack={}&registry={}", encode(&stack.unwrap_or_default()), encode(&server));
            client.call(Method::DELETE, &path, None).await?;
            println!("Removing login credentials for {server}");
        }
        RegistryCommand::Ls => {
            let all: Vec<Login> = serde_json::from_slice(&client.call(Method::GET, LOGINS, None).await?)?;
            let mut table = Table::new(&["REGISTRY", "USER", "STACK", "HELPER"]);
            for Login { stack, registry, user, helper, .. } in all {
                table.row([registry, user, if stack.is_empty() { "(all)".to_owned() } else { stack }, helper]);
            }
            table.print();
        }
    }
    Ok(())
}

pub async fn login(flags: LoginFlags, client: &Client) -> anyhow::Result<()> {
    let mut credentials = Credentials::read()?;
    let (login, status) = checked(flags, &credentials, client).await?;
    credentials.put(&login.serveraddress, &login.username, &login.password)?;
    println!("{status}");
    Ok(())
}

/// The login that the flags or the user give, once the registry has accepted it, and the registry's answer.
async fn checked(
    flags: LoginFlags,
    credentials: &Credentials,
    client: &Client,
) -> anyhow::Result<(AuthConfig, String)> {
    let server = key_of(flags.server.as_deref().unwrap_or_default());
    let (user, password) = if flags.password_stdin {
        let user = flags.username.context("Must provide --username with --password-stdin")?;
        let mut password = String::new();
        std::io::stdin().read_to_string(&mut password).context("reading the password")?;
        (user, password.trim_end_matches(['\r', '\n']).to_owned())
    } else {
        let asks = flags.username.is_none() && flags.password.is_none();
        match if asks { credentials.get(&server)? } else { None } {
            Some(known) => (known.user, known.secret),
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
    Ok((request, answer.status))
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
