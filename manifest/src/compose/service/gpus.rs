//! The three ways to ask for GPUs, as names of CDI devices: `gpus`, reserved `devices`, and `runtime: nvidia`.

use skep_docker_json::spec::device_requests;
use skep_docker_json::types::host_config::DriverRequest;
use skep_proto::model::ContainerSpec;
use skep_proto::model::isolation::DeviceMapping;

use crate::Problems;
use crate::decode::{entries, items, parsed, text, texts, unknown_key};
use crate::yaml::Node;

const KEYS: [&str; 5] = ["driver", "count", "device_ids", "capabilities", "options"];
const ALL: i64 = -1;

/// `container` has its variables.
pub fn read(service: &Node, container: &mut ContainerSpec, is_swarm: bool, problems: &mut Problems) {
    let reserved = ["deploy", "resources", "reservations", "devices"]
        .iter()
        .try_fold(service, |node, key| node.get(key).map(|node| &**node));
    if is_swarm {
        let text = "devices: `stack deploy` does not support it: use `skep apply`, or generic_resources";
        if let Some(node) = reserved {
            problems.add(node.location, text);
        }
        return;
    }
    let mut requests = Vec::new();
    for node in
        service.get("gpus").map(|node| &**node).into_iter().chain(reserved).filter(|node| !super::is_default(node))
    {
        match node.as_text() {
            Some("all") => requests.push((node.location, of_gpus(Vec::new()))),
            Some(other) => problems.add(node.location, format!("GPUs are `all` or a list, not {other:?}")),
            None => requests
                .extend(items(node, "devices", problems).iter().map(|item| (item.location, request(item, problems)))),
        }
    }
    if let Some(runtime) = service.get("runtime")
        && runtime.as_text() == Some("nvidia")
        && requests.is_empty()
    {
        // Images for that runtime set the variable to `all`.
        let ids = container.env.iter().find_map(|line| line.strip_prefix("NVIDIA_VISIBLE_DEVICES=")).unwrap_or("all");
        if !["", "none", "void"].contains(&ids) {
            requests.push((runtime.location, of_gpus(ids.split(',').map(|id| id.trim().to_owned()).collect())));
        }
    }
    for (location, request) in requests {
        match device_requests::read(&[request]) {
            Ok(names) => container
                .privileges
                .get_or_insert_default()
                .devices
                .extend(names.into_iter().map(DeviceMapping::of_cdi)),
            Err(error) => {
                problems.add(location, format!("{error}: name a CDI device under `devices`, as in vendor.com/gpu=0"))
            }
        }
    }
}

/// Without ids, all of them.
fn of_gpus(ids: Vec<String>) -> DriverRequest {
    DriverRequest {
        count: if ids.is_empty() { ALL } else { 0 },
        device_ids: Some(ids),
        capabilities: Some(vec![vec!["gpu".to_owned()]]),
        ..DriverRequest::default()
    }
}

fn request(node: &Node, problems: &mut Problems) -> DriverRequest {
    let mut request = of_gpus(node.get("device_ids").map(|ids| texts(ids, "device_ids", problems)).unwrap_or_default());
    for field in entries(node, "a device", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "driver" => request.driver = text(value, "driver", problems),
            "count" if value.as_text() == Some("all") => request.count = ALL,
            "count" => request.count = parsed(value, "count", "a number or all", problems).unwrap_or(ALL),
            // A CDI device brings all libraries of its driver, so NVIDIA's own capabilities select nothing.
            "capabilities" if node.get("driver").is_none() => {
                request.capabilities = Some(vec![texts(value, "capabilities", problems)])
            }
            "capabilities" | "device_ids" => {}
            "options" => problems.warn(field.location, "options: they have no effect on CDI devices"),
            _ => unknown_key(field, "a device", &KEYS, problems),
        }
    }
    request
}
