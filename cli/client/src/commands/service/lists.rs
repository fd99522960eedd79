//! Flags of `service create` and `service update` for lists: `update` has one flag to add entries, and one to remove
//! them.

use anyhow::{Context, bail};
use clap::Args;
use skep_docker_json::types::network::Network;
use skep_docker_json::types::service::{
    ContainerSpec, DiscreteResource, DnsConfig, GenericResource, NetworkAttachment, TaskSpec,
};

use super::mount;
use crate::client::{Client, encode};
use crate::commands::{pairs, text_lines};

/// Flags of `service create`.
#[derive(Debug, Default, Args)]
pub struct Lists {
    /// DNS server of the containers; may be repeated
    #[arg(long)]
    dns: Vec<String>,
    /// DNS option; may be repeated
    #[arg(long)]
    dns_option: Vec<String>,
    /// DNS search domain; may be repeated
    #[arg(long)]
    dns_search: Vec<String>,
    /// File of environment variables, one NAME=VALUE per line; may be repeated
    #[arg(long)]
    env_file: Vec<std::path::PathBuf>,
    /// Generic resource to reserve, KIND=AMOUNT; may be repeated
    #[arg(long)]
    generic_resource: Vec<String>,
    /// Add a line to /etc/hosts, NAME:IP; may be repeated (Docker's --host; here, that flag chooses the daemon)
    #[arg(long)]
    add_host: Vec<String>,
}

/// Flags of `service update`.
#[derive(Debug, Default, Args)]
pub struct ListChanges {
    /// Add or change a label of the containers, KEY=VALUE; may be repeated
    #[arg(long)]
    container_label_add: Vec<String>,
    /// Remove a label of the containers; may be repeated
    #[arg(long)]
    container_label_rm: Vec<String>,
    /// Add a DNS server; may be repeated
    #[arg(long)]
    dns_add: Vec<String>,
    /// Remove a DNS server; may be repeated
    #[arg(long)]
    dns_rm: Vec<String>,
    /// Add a DNS option; may be repeated
    #[arg(long)]
    dns_option_add: Vec<String>,
    /// Remove a DNS option; may be repeated
    #[arg(long)]
    dns_option_rm: Vec<String>,
    /// Add a DNS search domain; may be repeated
    #[arg(long)]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain; may be repeated
    #[arg(long)]
    dns_search_rm: Vec<String>,
    /// Reserve a generic resource, KIND=AMOUNT; may be repeated
    #[arg(long)]
    generic_resource_add: Vec<String>,
    /// Remove a reservation of a generic resource; may be repeated
    #[arg(long)]
    generic_resource_rm: Vec<String>,
    /// Add a line of /etc/hosts, NAME:IP; may be repeated
    #[arg(long)]
    host_add: Vec<String>,
    /// Remove lines of /etc/hosts, NAME or NAME:IP; may be repeated
    #[arg(long)]
    host_rm: Vec<String>,
    /// Add or change a mount, by its target; may be repeated
    #[arg(long)]
    mount_add: Vec<String>,
    /// Remove a mount by its target; may be repeated
    #[arg(long)]
    mount_rm: Vec<String>,
    /// Connect to a network; may be repeated
    #[arg(long)]
    network_add: Vec<String>,
    /// Disconnect from a network; may be repeated
    #[arg(long)]
    network_rm: Vec<String>,
}

impl Lists {
    /// Applies the flags to a spec.
    ///
    /// # Errors
    /// When a value is invalid, or a file cannot be read.
    pub fn apply(&self, task: &mut TaskSpec) -> anyhow::Result<()> {
        reserve(task, &self.generic_resource, &[])?;
        let container = task.container_spec.get_or_insert_default();
        // Variables of the command line come later, and override these.
        container.env.splice(0..0, text_lines(&self.env_file)?);
        change_dns(container, |dns| &mut dns.nameservers, &self.dns, &[]);
        change_dns(container, |dns| &mut dns.options, &self.dns_option, &[]);
        change_dns(container, |dns| &mut dns.search, &self.dns_search, &[]);
        change(&mut container.hosts, &hosts(&self.add_host)?, &[]);
        Ok(())
    }
}

impl ListChanges {
    /// Applies the changes to a spec. Removals come before additions.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn apply(&self, task: &mut TaskSpec) -> anyhow::Result<()> {
        reserve(task, &self.generic_resource_add, &self.generic_resource_rm)?;
        let container = task.container_spec.get_or_insert_default();
        container.labels.retain(|key, _| !self.container_label_rm.contains(key));
        container.labels.extend(pairs(&self.container_label_add));
        change_dns(container, |dns| &mut dns.nameservers, &self.dns_add, &self.dns_rm);
        change_dns(container, |dns| &mut dns.options, &self.dns_option_add, &self.dns_option_rm);
        change_dns(container, |dns| &mut dns.search, &self.dns_search_add, &self.dns_search_rm);
        container.hosts.retain(|line| !self.removes_host(line));
        change(&mut container.hosts, &hosts(&self.host_add)?, &[]);
        let added = self.mount_add.iter().map(|text| mount::parse(text)).collect::<anyhow::Result<Vec<_>>>()?;
        let is_replaced = |target: &String| added.iter().any(|new| new.target == *target);
        container.mounts.retain(|mount| !self.mount_rm.contains(&mount.target) && !is_replaced(&mount.target));
        container.mounts.extend(added);
        Ok(())
    }

    /// Applies `--network-rm` and `--network-add`. The spec has ids, and users write names.
    ///
    /// # Errors
    /// When a network to remove does not exist.
    pub async fn change_networks(&self, networks: &mut Vec<NetworkAttachment>, client: &Client) -> anyhow::Result<()> {
        for name in &self.network_rm {
            let found: Network = client.get(&format!("/networks/{}", encode(name))).await?;
            networks.retain(|network| network.target != found.id && network.target != found.name);
        }
        networks.extend(attachments(&self.network_add));
        Ok(())
    }

    fn removes_host(&self, line: &str) -> bool {
        let (ip, names) = line.split_once(' ').unwrap_or_default();
        self.host_rm.iter().any(|rm| {
            let (name, address) = rm.split_once(':').map_or((rm.as_str(), None), |(n, a)| (n, Some(a)));
            names.split_whitespace().any(|n| n == name) && address.is_none_or(|a| a == ip)
        })
    }
}

pub fn attachments(networks: &[String]) -> impl Iterator<Item = NetworkAttachment> {
    networks.iter().map(|name| NetworkAttachment { target: name.clone(), ..NetworkAttachment::default() })
}

/// Removes strings from a list, and adds missing ones.
pub fn change(values: &mut Vec<String>, add: &[String], rm: &[String]) {
    values.retain(|value| !rm.contains(value));
    for text in add {
        if !values.contains(text) {
            values.push(text.clone());
        }
    }
}

fn change_dns(
    container: &mut ContainerSpec,
    list: fn(&mut DnsConfig) -> &mut Vec<String>,
    add: &[String],
    rm: &[String],
) {
    if !add.is_empty() || !rm.is_empty() {
        change(list(container.dns_config.get_or_insert_default()), add, rm);
    }
}

/// Converts `NAME:IP` to the `IP NAME` of Swarm's API.
fn hosts(given: &[String]) -> anyhow::Result<Vec<String>> {
    let read = |text: &String| {
        let (name, ip) = text.split_once(':').with_context(|| format!("bad format for add-host: {text:?}"))?;
        Ok(format!("{ip} {name}"))
    };
    given.iter().map(read).collect()
}

fn reserve(task: &mut TaskSpec, add: &[String], rm: &[String]) -> anyhow::Result<()> {
    if add.is_empty() && rm.is_empty() {
        return Ok(());
    }
    let mut wanted = Vec::new();
    for text in add {
        let (kind, amount) = text.split_once('=').with_context(|| format!("{text:?} is not KIND=AMOUNT"))?;
        let Ok(amount) = amount.parse::<i64>() else {
            bail!(
                "invalid generic-resource request `{text}`, Named Generic Resources is not supported for service create or update"
            )
        };
        wanted.push(DiscreteResource { kind: kind.to_owned(), value: amount });
    }
    let known = &mut task.resources.get_or_insert_default().reservations.get_or_insert_default().generic_resources;
    let is_gone = |old: &DiscreteResource| rm.contains(&old.kind) || wanted.iter().any(|new| new.kind == old.kind);
    known.retain(|resource| !resource.discrete_resource_spec.as_ref().is_some_and(is_gone));
    let generic = |resource| GenericResource { discrete_resource_spec: Some(resource), named_resource_spec: None };
    known.extend(wanted.into_iter().map(generic));
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Parser)]
    struct Create {
        #[command(flatten)]
        lists: Lists,
    }

    #[derive(Debug, Parser)]
    struct Update {
        #[command(flatten)]
        changes: ListChanges,
    }

    #[test]
    fn update_removes_what_create_added() {
        let given = "x --dns 1.1.1.1 --add-host h:1.2.3.4 --add-host i:1.2.3.4 --generic-resource gpu=2";
        let mut task = TaskSpec::default();
        Create::try_parse_from(given.split(' ')).unwrap().lists.apply(&mut task).unwrap();
        let wanted = json!({"DNSConfig": {"Nameservers": ["1.1.1.1"]}, "Hosts": ["1.2.3.4 h", "1.2.3.4 i"]});
        assert_eq!(json!(task.container_spec), wanted);
        let reserved = json!({"GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}]});
        assert_eq!(json!(task.resources), json!({"Reservations": reserved}));

        let change = "x --dns-rm 1.1.1.1 --dns-add 2.2.2.2 --host-rm h --generic-resource-rm gpu \
                      --container-label-add a=b --mount-add type=tmpfs,target=/t";
        Update::try_parse_from(change.split_whitespace()).unwrap().changes.apply(&mut task).unwrap();
        let wanted = json!({
            "DNSConfig": {"Nameservers": ["2.2.2.2"]}, "Hosts": ["1.2.3.4 i"], "Labels": {"a": "b"},
            "Mounts": [{"Type": "tmpfs", "Target": "/t"}],
        });
        assert_eq!(json!(task.container_spec), wanted);
        assert_eq!(json!(task.resources), json!({"Reservations": {}}));
    }

    #[test]
    fn a_reservation_is_an_amount() {
        let lists = Create::try_parse_from(["x", "--generic-resource", "gpu=UUID1"]).unwrap().lists;
        let error = lists.apply(&mut TaskSpec::default()).unwrap_err().to_string();
        assert!(error.contains("Named Generic Resources is not supported"));
    }
}
