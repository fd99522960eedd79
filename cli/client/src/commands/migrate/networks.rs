//! Networks of containers.

use serde_json::{Value, json};

use super::{Item, Work, create, names};
use crate::client::{ApiError, Client};
use crate::commands::text;

/// Networks that every daemon has.
pub const BUILT_IN: [&str; 5] = ["default", "bridge", "host", "none", ""];

pub struct Network(Value);

/// Networks of the containers that are taken.
pub async fn plan(docker: &Client, client: &Client, containers: &[Item]) -> anyhow::Result<Vec<Item>> {
    let here = names(client, "/networks", |list| {
        list.as_array().into_iter().flatten().map(|network| network["Name"].clone()).collect()
    });
    let here = here.await?;
    let list: Vec<Value> = docker.get("/networks").await?;
    let is_used = |name: &String| {
        let mut taken = containers.iter().filter_map(|item| match &item.work {
            Work::Container(container) => Some(container),
            Work::Image(_) | Work::Volume(_) | Work::Network(_) | Work::Left => None,
        });
        taken.any(|container| container.networks().any(|network| network == name))
    };
    let mut items = Vec::new();
    for network in list {
        let name = text(&network["Name"]);
        if BUILT_IN.contains(&name.as_str()) || here.contains(&name) || !is_used(&name) {
            continue;
        }
        let (about, work) = if network["Scope"] == "local" {
            (text(&network["Driver"]), Work::Network(Network(network)))
        } else {
            (
                "it is a network of the Swarm: create it again in skep's cluster (skep network create)".to_owned(),
                Work::Left,
            )
        };
        items.push(Item { kind: "network", name, about, work });
    }
    Ok(items)
}

impl Network {
    /// While Docker's network exists, its subnet and the name of its link are taken: then the copy gets others.
    pub async fn take(&self, client: &Client) -> anyhow::Result<()> {
        match create(client, "/networks/create", &self.request(true)).await {
            Err(error) if error.is::<ApiError>() => {
                create(client, "/networks/create", &self.request(false)).await?;
                println!("network {}: with another subnet ({error})", text(&self.0["Name"]));
                Ok(())
            }
            result => result,
        }
    }

    fn request(&self, is_exact: bool) -> Value {
        let network = &self.0;
        let mut request = json!({
            "Name": network["Name"], "Driver": network["Driver"], "Internal": network["Internal"],
            "Attachable": network["Attachable"], "EnableIPv6": network["EnableIPv6"], "Options": network["Options"],
            "Labels": network["Labels"],
        });
        if is_exact {
            request["IPAM"] = network["IPAM"].clone();
        } else if let Some(options) = request["Options"].as_object_mut() {
            options.remove("com.docker.network.bridge.name");
        }
        request
    }
}
