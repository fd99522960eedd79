//! `skep token`: access for other programs.

use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;
use skep_docker_json::types::extensions::{CreatedToken, NewToken, RemovedToken};
use skep_docker_json::types::service::Service;
use skep_operations::access::{DEVELOPER_PORT, Token};
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::role::Role;
use skep_proto::text::{matches, printable};

use super::connection::invitation::{self, Invitation};
use super::dashboard::session_length;
use super::each;
use crate::client::{Client, encode, parse};
use crate::output::advise;
use crate::output::table::Table;

/// Create, list and remove tokens, which give programs and developers limited access
#[derive(Debug, Args)]
pub struct TokenCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a token, and print it; it cannot be shown again
    ///
    /// A CI reaches a manager whose daemon has `--dashboard 0.0.0.0:7443`. It needs the file from
    /// `skep swarm ca > ca.pem`, and these variables:
    ///
    ///   DOCKER_HOST=tcp://MANAGER:7443 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=. SKEP_TOKEN=…
    ///
    /// The files that a token for a stack applies may have routes, but no paths of nodes, and no published port below
    /// 30000.
    #[command(verbatim_doc_comment)]
    Create {
        /// The token's name
        name: String,
        /// What it allows: viewer, operator or admin
        #[arg(long, default_value = "viewer")]
        role: Role,
        /// Instead of a role: it builds and deploys this stack, or with 'shop-pr-*' the previews of shop, and
        /// sees nothing else; may be repeated
        #[arg(long, conflicts_with = "role")]
        stack: Vec<String>,
        /// It is for a person, who may also set variables, open consoles, forward ports and use the dashboard in the
        /// stacks that match --stack, such as 'shop-*'; prints the line with which that person connects
        #[arg(long, requires = "stack")]
        developer: bool,
        /// HOST:PORT at which the developer reaches a manager; may be repeated [default: port 7443 of all managers]
        #[arg(long, requires = "developer")]
        address: Vec<String>,
        /// How long it is valid, such as 12h or 90d [default: until it is removed]
        #[arg(long, value_parser = session_length)]
        valid: Option<Duration>,
    },
    /// List tokens
    #[command(alias = "list")]
    Ls,
    /// Remove tokens, end their sessions, and list the values that they could read
    #[command(alias = "remove")]
    Rm {
        /// Names of tokens
        #[arg(required = true)]
        names: Vec<String>,
    },
}

pub async fn run(command: TokenCommand, client: &Client) -> anyhow::Result<()> {
    let client = client.clone().with_version(None);
    match command.action {
        Action::Create { name, role, stack, developer, address, valid } => {
            let request = NewToken { name, role, valid: valid.map(|valid| valid.as_secs()), stacks: stack, developer };
            let made: CreatedToken = parse(&client.post("/skep/tokens", &request).await?)?;
            // Such a token would have more rights than were asked for.
            if made.stacks != request.stacks {
                client.call(Method::DELETE, &format!("/skep/tokens/{}", encode(&request.name)), None).await?;
                anyhow::bail!("this manager's release cannot limit tokens to stacks: upgrade it");
            }
            if developer {
                warn_of_unmatched(&client, &request.stacks).await?;
                return invite(&client, &request.name, made.token, address).await;
            }
            println!("{}", made.token);
            if !made.stacks.is_empty() {
                advise(
                    "give it only to a CI that you trust. It can run any image that the cluster can pull, read the logs \
                    of an earlier stack of the same name, create objects whose names begin with that name, and ask a \
                    forward-auth past its rate limit (docs/reference/tokens.md).",
                );
            }
        }
        Action::Ls => {
            let tokens: Vec<Token> = client.get("/skep/tokens").await?;
            let time = |at: skep_proto::model::Timestamp| {
                let at = i64::try_from(at.0).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
                at.map_or_else(|| "after the year 9999".into(), |at| format!("{at:.0}"))
            };
            let mut table = Table::new(&["NAME", "ROLE", "CREATED", "EXPIRES"]);
            for Token { name, role, created, expires, stacks, is_developer } in tokens {
                let kind = if is_developer { "developer" } else { "stacks" };
                let role = if stacks.is_empty() { role.to_string() } else { format!("{kind}:{}", stacks.join(",")) };
                table.row([name, role, time(created), expires.map_or_else(|| "never".into(), time)]);
            }
            table.print();
        }
        Action::Rm { names } => {
            each(&names, async |name: &str| {
                let answer = client.call(Method::DELETE, &format!("/skep/tokens/{}", encode(name)), None).await?;
                println!("{name}");
                let RemovedToken { readable } =
                    if answer.is_empty() { RemovedToken::default() } else { parse(&answer)? };
                for (stack, names) in readable {
                    eprintln!("{name} could read these values of {stack}: {}", printable(&names.join(", ")));
                }
                Ok(())
            })
            .await?;
        }
    }
    Ok(())
}

/// Such a pattern may be meant for later stacks, or be mistyped.
async fn warn_of_unmatched(client: &Client, patterns: &[String]) -> anyhow::Result<()> {
    let services: Vec<Service> = client.get("/services").await?;
    let stacks: Vec<_> = services.iter().filter_map(|service| service.spec.labels.get(STACK_LABEL)).collect();
    for pattern in patterns {
        if !stacks.iter().any(|stack| matches(pattern.as_bytes(), stack.as_bytes())) {
            eprintln!("note: no stack matches {pattern} yet");
        }
    }
    Ok(())
}

/// Prints the line with which a developer connects. Without `managers`, it has the addresses of all of them.
async fn invite(client: &Client, name: &str, token: String, mut managers: Vec<String>) -> anyhow::Result<()> {
    let (swarm, nodes) = tokio::try_join!(client.get::<Value>("/swarm"), client.get::<Vec<Value>>("/nodes"))?;
    if managers.is_empty() {
        let hosts = nodes.iter().filter_map(|node| node["ManagerStatus"]["Addr"].as_str()?.rsplit_once(':'));
        managers = hosts.map(|(host, _)| format!("{host}:{DEVELOPER_PORT}")).collect();
    }
    eprintln!("Send this line to {name} as you would a password. It connects to {}.", managers.join(", "));
    let roots = swarm["TLSInfo"]["TrustRoot"].as_str().unwrap_or_default().to_owned();
    println!("export {}={}", invitation::VARIABLE, Invitation { managers, roots, token }.encode()?);
    Ok(())
}
