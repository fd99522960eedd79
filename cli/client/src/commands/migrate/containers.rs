//! Containers, created from their inspection.

use serde_json::{Map, Value, json};
use skep_proto::labels::TASK_ID_LABEL;

use super::networks::BUILT_IN;
use super::{Item, Work, create, names};
use crate::client::{Client, encode};
use crate::commands::text;

/// Settings by which a container shares a namespace of another one, as `container:ID`.
const SHARED: [&str; 3] = ["NetworkMode", "PidMode", "IpcMode"];

pub struct Container {
    pub name: String,
    /// Whether it runs in Docker, or would when Docker starts. To copy its volumes, the user has stopped it.
    pub is_wanted: bool,
    request: Value,
    volumes: Vec<String>,
}

/// `waiting` are volumes that cannot be copied yet.
pub async fn plan(client: &Client, containers: &[Value], waiting: &[String]) -> anyhow::Result<Vec<Item>> {
    let here = names(client, "/containers/json?all=1", |list| {
        let names = list.as_array().into_iter().flatten().flat_map(|one| one["Names"].as_array().cloned());
        names.flatten().collect()
    });
    let here = here.await?;
    let mut items = Vec::new();
    for container in containers.iter().filter(|container| !here.contains(&text(&container["Name"]))) {
        let name = text(&container["Name"]).trim_start_matches('/').to_owned();
        let mut volumes = volumes(container);
        let (about, work) = if container["Config"]["Labels"].get(TASK_ID_LABEL).is_some() {
            ("it belongs to a service: deploy that again".to_owned(), Work::Left)
        } else if let Some(volume) = volumes.iter().find(|volume| waiting.contains(volume)) {
            (format!("it needs the volume {volume}"), Work::Left)
        } else {
            volumes.sort_unstable();
            let request = request(container, containers);
            let policy = text(&container["HostConfig"]["RestartPolicy"]["Name"]);
            let is_wanted =
                container["State"]["Running"] == true || !["", "no", "on-failure"].contains(&policy.as_str());
            let taken = Container { name: name.clone(), is_wanted, request, volumes };
            (text(&container["Config"]["Image"]), Work::Container(taken))
        };
        items.push(Item { kind: "container", name, about, work });
    }
    Ok(items)
}

fn volumes(container: &Value) -> Vec<String> {
    let mounts = container["Mounts"].as_array().into_iter().flatten().filter(|mount| mount["Type"] == "volume");
    mounts.map(|mount| text(&mount["Name"])).collect()
}

/// The request that creates a copy (Engine API, "Create a container").
fn request(container: &Value, all: &[Value]) -> Value {
    let id = text(&container["Id"]);
    let short = id.get(..12).unwrap_or(&id);
    let mut request = container["Config"].clone();
    if request["Hostname"] == short {
        // Docker's default; the copy has another id.
        request["Hostname"] = json!("");
    }
    let mut host = container["HostConfig"].clone();
    for key in SHARED {
        if let Some(other) = host[key].as_str().and_then(|mode| mode.strip_prefix("container:")) {
            let found = all.iter().find(|container| container["Id"] == other).map(|found| text(&found["Name"]));
            host[key] = json!(format!("container:{}", found.as_deref().unwrap_or(other).trim_start_matches('/')));
        }
    }
    add_mounts(container, &mut host);
    // They are among the mounts.
    host["VolumesFrom"] = Value::Null;
    let mode = text(&host["NetworkMode"]);
    request["HostConfig"] = host;
    if !BUILT_IN.contains(&mode.as_str()) && !mode.starts_with("container:") {
        request["NetworkingConfig"] = json!({"EndpointsConfig": endpoints(container, short)});
    }
    request
}

/// Names the volumes that Docker made for the container, and what it has from others.
fn add_mounts(container: &Value, host: &mut Value) {
    let mut binds: Vec<Value> = host["Binds"].as_array().cloned().unwrap_or_default();
    let is_named = |target: &str| {
        let bound = binds.iter().filter_map(|bind| bind.as_str()?.split(':').nth(1));
        let mounted = host["Mounts"].as_array().into_iter().flatten().filter_map(|mount| mount["Target"].as_str());
        bound.chain(mounted).any(|known| known.trim_end_matches('/') == target.trim_end_matches('/'))
    };
    let mounts = container["Mounts"].as_array().into_iter().flatten();
    let missing = mounts.filter(|mount| !is_named(&text(&mount["Destination"]))).filter_map(|mount| {
        let source = match mount["Type"].as_str()? {
            "volume" => &mount["Name"],
            "bind" => &mount["Source"],
            _ => return None,
        };
        let mode = if mount["RW"] == false { ":ro" } else { "" };
        Some(json!(format!("{}:{}{mode}", text(source), text(&mount["Destination"]))))
    });
    let missing: Vec<Value> = missing.collect();
    binds.extend(missing);
    host["Binds"] = json!(binds);
}

/// Its networks with its names there. Addresses are not kept: Docker's network still has the subnet.
fn endpoints(container: &Value, short: &str) -> Map<String, Value> {
    let networks = container["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
    let endpoint = |(name, network): (&String, &Value)| {
        let aliases = network["Aliases"].as_array().into_iter().flatten().filter(|alias| **alias != short);
        (name.clone(), json!({"Aliases": aliases.collect::<Vec<_>>(), "DriverOpts": network["DriverOpts"]}))
    };
    networks.map(endpoint).collect()
}

impl Container {
    pub async fn take(&self, client: &Client) -> anyhow::Result<()> {
        create(client, &format!("/containers/create?name={}", encode(&self.name)), &self.request).await
    }

    /// A volume of the container that is among these.
    pub fn missing<'a>(&self, failed: &'a [String]) -> Option<&'a String> {
        failed.iter().find(|volume| self.volumes.contains(volume))
    }

    /// Whether it shares a namespace of another container, which must exist first.
    pub fn needs_another(&self) -> bool {
        let host = &self.request["HostConfig"];
        SHARED.iter().any(|key| host[key].as_str().is_some_and(|mode| mode.starts_with("container:")))
    }

    pub fn networks(&self) -> impl Iterator<Item = &String> {
        self.request["NetworkingConfig"]["EndpointsConfig"].as_object().into_iter().flatten().map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_volumes_names_and_networks_but_not_the_id() {
        let id = "0123456789abcdef";
        let database = json!({"Id": "feed", "Name": "/db"});
        let web = json!({
            "Id": id, "Name": "/web",
            "Config": {"Image": "nginx", "Hostname": "0123456789ab", "Volumes": {"/cache": {}}},
            "HostConfig": {"Binds": ["data:/data"], "NetworkMode": "back", "PidMode": "container:feed", "VolumesFrom": ["x"]},
            "Mounts": [
                {"Type": "volume", "Name": "data", "Destination": "/data", "RW": true},
                {"Type": "volume", "Name": "anonymous", "Destination": "/cache", "RW": true},
                {"Type": "bind", "Source": "/etc/x", "Destination": "/x", "RW": false},
                {"Type": "tmpfs", "Destination": "/tmp", "RW": true}
            ],
            "NetworkSettings": {"Networks": {"back": {"Aliases": ["0123456789ab", "www"], "IPAddress": "172.18.0.2"}}}
        });
        let request = request(&web, &[database, web.clone()]);
        assert_eq!((&request["Image"], &request["Hostname"]), (&json!("nginx"), &json!("")));
        let host = &request["HostConfig"];
        assert_eq!(host["Binds"], json!(["data:/data", "anonymous:/cache", "/etc/x:/x:ro"]));
        assert_eq!((&host["PidMode"], &host["VolumesFrom"]), (&json!("container:db"), &Value::Null));
        assert_eq!(
            request["NetworkingConfig"],
            json!({"EndpointsConfig": {"back": {"Aliases": ["www"], "DriverOpts": null}}})
        );
        assert_eq!(volumes(&web), ["data", "anonymous"]);
    }
}
