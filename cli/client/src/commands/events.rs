//! `skep events`.

use clap::Args;
use serde_json::Value;
use skep_docker_json::types::system::EventMessage;

use super::filters;
use crate::client::{Client, encode};

/// Print events of the cluster and this node as they occur
#[derive(Debug, Args)]
pub struct EventsCommand {
    /// Filter, KEY=VALUE: type, event, scope, service, node, container, label, …; may be repeated
    #[arg(short, long)]
    filter: Vec<String>,
    /// Start with events since this time, in seconds since 1970 or RFC 3339. Managers keep a few thousand events of the
    /// cluster, and each node its own last 256; `skep changes` covers 90 days
    #[arg(long)]
    since: Option<String>,
    /// Stop at this time, in the same form
    #[arg(long)]
    until: Option<String>,
    /// Print complete events as JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(command: EventsCommand, client: &Client) -> anyhow::Result<()> {
    let mut path = format!("/events?filters={}", filters(&super::filter_pairs(&command.filter)?));
    for (key, moment) in [("since", &command.since), ("until", &command.until)] {
        if let Some(moment) = moment {
            path += &format!("&{key}={}", encode(moment));
        }
    }
    if command.json {
        return client.follow(&path, |event: Value| println!("{event}")).await;
    }
    client.follow(&path, |event| println!("{}", line(&event))).await
}

/// Formats an event as Docker's client does: time, type, action, id, and the sorted attributes.
fn line(event: &EventMessage) -> String {
    let at = jiff::Timestamp::from_nanosecond(event.time_nano.into()).unwrap_or_default();
    let shown: Vec<String> = event.actor.attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    format!("{at:.9} {} {} {} ({})", event.kind, event.action, event.actor.id, shown.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_time_the_action_and_the_attributes() {
        let event = serde_json::json!({
            "Type": "service", "Action": "update", "timeNano": 1_500_000_000_i64,
            "Actor": {"ID": "abc", "Attributes": {"name": "web", "replicas.new": "3"}},
        });
        let event = serde_json::from_value(event).unwrap();
        assert_eq!(line(&event), "1970-01-01T00:00:01.500000000Z service update abc (name=web, replicas.new=3)");
    }
}
