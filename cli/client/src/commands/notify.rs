//! `skep notify`: webhooks for problems of the cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use skep_docker_json::types::extensions::{NewWebhook, WebhookSummary};

use super::each;
use super::swarm_settings::duration;
use crate::client::{Client, encode};
use crate::output::table::Table;

/// Send problems of the cluster to a webhook
#[derive(Debug, Args)]
pub struct NotifyCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a webhook, and send it a test message
    Add {
        /// URL of the webhook; Slack, Mattermost, Discord and programs that read JSON can receive the messages
        url: String,
        /// Name of the webhook
        #[arg(long, default_value = "default")]
        name: String,
        /// Also send a message at this interval, such as 5m, for a receiver that raises an alarm when the messages stop
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        every: Option<Duration>,
        /// Also send a message when a release of a stack has finished
        #[arg(long)]
        releases: bool,
    },
    /// List webhooks, with the number of open problems that were reported to each
    #[command(alias = "list")]
    Ls,
    /// Remove webhooks
    #[command(alias = "remove")]
    Rm {
        /// Names of webhooks
        #[arg(required = true)]
        names: Vec<String>,
    },
}

pub async fn run(command: NotifyCommand, client: &Client) -> anyhow::Result<()> {
    let client = client.clone().with_version(None);
    match command.action {
        Action::Add { url, name, every, releases } => {
            let every = every.map_or(0, |every| every.as_secs().max(1));
            client.post("/skep/webhooks", &NewWebhook { name: name.clone(), url, every, releases }).await?;
            println!("{name}");
        }
        Action::Ls => {
            let webhooks: Vec<WebhookSummary> = client.get("/skep/webhooks").await?;
            let mut table = Table::new(&["NAME", "SERVER", "REPORTED PROBLEMS", "EVERY"]);
            for WebhookSummary { name, server, open, every } in webhooks {
                let every = if every == 0 { "-".into() } else { format!("{every}s") };
                table.row([name, server.unwrap_or_default(), open.to_string(), every]);
            }
            table.print();
        }
        Action::Rm { names } => {
            each(&names, async |name: &str| {
                client.call(Method::DELETE, &format!("/skep/webhooks/{}", encode(name)), None).await?;
                println!("{name}");
                Ok(())
            })
            .await?;
        }
    }
    Ok(())
}
