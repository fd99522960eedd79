//! Objects can be created again from their inspection. Tools that update containers (Watchtower, Portainer) do this:
//! they remove the old container and create the new one from its inspection.

use serde_json::{Value, json};
use skep_backend::Engine;

use crate::face::Face;

/// Containers with many kinds of settings, as clients request them.
fn requests() -> Vec<(&'static str, Value)> {
    let host = |host: Value| json!({ "HostConfig": host });
    vec![
        ("plain", json!({"Cmd": ["sleep", "9"]})),
        ("a shell's", json!({"Entrypoint": ["sh", "-c"], "Cmd": ["sleep 9"], "Tty": true, "OpenStdin": true})),
        ("declared ports", json!({"ExposedPorts": {"8080/tcp": {}, "53/udp": {}}})),
        ("removed variables", json!({"Env": ["A=1", "EMPTY=", "GONE"]})),
        (
            "published ports",
            host(json!({"PortBindings": {
                "80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}, {"HostIp": "", "HostPort": "0"}],
                "81/tcp": [], "82/udp": null, "83/tcp": [{"HostPort": "9000-9010"}],
            }})),
        ),
        ("all ports", host(json!({"PublishAllPorts": true}))),
        (
            "mounts",
            host(json!({
                "Binds": ["/tmp:/h:rw", "/tmp:/r:ro,z", "data:/d"], "Tmpfs": {"/run": "", "/t": "size=64m,mode=1777"},
                "Mounts": [{"Type": "volume", "Source": "vv", "Target": "/v", "VolumeOptions": {"NoCopy": true}}],
            })),
        ),
        ("a volume without a name", json!({"Volumes": {"/data": {}}})),
        ("the node's network", host(json!({"NetworkMode": "host"}))),
        ("no network", host(json!({"NetworkMode": "none"}))),
        ("the default network by its other name", host(json!({"NetworkMode": "default"}))),
        (
            "a network of its own",
            json!({
                "HostConfig": {"NetworkMode": "net"},
                "NetworkingConfig": {"EndpointsConfig": {"net": {"Aliases": ["db"], "IPAMConfig": {"IPv4Address": "172.19.0.9"}}}},
            }),
        ),
        (
            "two networks",
            json!({
                "HostConfig": {"NetworkMode": "bridge"},
                "NetworkingConfig": {"EndpointsConfig": {"bridge": null, "net": null}},
            }),
        ),
        (
            "limits",
            host(json!({"Memory": 67_108_864, "NanoCpus": 500_000_000, "PidsLimit": 100,
            "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}]})),
        ),
        (
            "settings of the cgroup",
            host(json!({"Memory": 67_108_864, "MemorySwap": -1, "MemoryReservation": 33_554_432,
            "CpuShares": 512, "CpuQuota": 50_000, "CpuPeriod": 100_000, "CpusetCpus": "0", "OomScoreAdj": 500})),
        ),
        (
            "settings of devices",
            host(json!({"BlkioWeight": 100, "BlkioWeightDevice": [{"Path": "/dev/sda", "Weight": 200}],
            "BlkioDeviceReadBps": [{"Path": "/dev/sda", "Rate": 1000}], "CgroupParent": "/batch", "MemorySwappiness": 0,
            "CpuRealtimeRuntime": 1000, "CpuRealtimePeriod": 2000, "OomKillDisable": true,
            "DeviceRequests": [{"Driver": "cdi", "DeviceIDs": ["vendor.com/gpu=0"]}]})),
        ),
        (
            "a name and an address of its own",
            json!({"Domainname": "example.org", "HostConfig": {"NetworkMode": "net", "Annotations": {"a": "b"}},
                "NetworkingConfig": {"EndpointsConfig": {"net": {"MacAddress": "02:00:00:00:00:09"}}}}),
        ),
        (
            "profiles and paths",
            host(json!({"SecurityOpt": ["seccomp={\"defaultAction\":\"SCMP_ACT_ALLOW\"}", "apparmor=mine"],
            "MaskedPaths": ["/proc/kcore"], "ReadonlyPaths": [], "IpcMode": "shareable"})),
        ),
        ("privileged", host(json!({"Privileged": true}))),
        ("nothing hidden", host(json!({"MaskedPaths": [], "ReadonlyPaths": []}))),
        (
            "security options",
            host(json!({"SecurityOpt": ["no-new-privileges"], "CapAdd": ["NET_ADMIN"], "CapDrop": ["ALL"],
            "ReadonlyRootfs": true, "UsernsMode": "host", "IpcMode": "shareable", "PidMode": "host", "CgroupnsMode": "private"})),
        ),
        (
            "names",
            host(json!({"ExtraHosts": ["a:1.2.3.4", "host.docker.internal:host-gateway"], "Dns": ["1.1.1.1"],
            "DnsSearch": [], "DnsOptions": ["ndots:2"]})),
        ),
        ("a log", host(json!({"LogConfig": {"Type": "", "Config": {"max-size": "1m"}}}))),
        ("a restart policy", host(json!({"RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3}}))),
        (
            "details",
            host(json!({"Isolation": "default", "Runtime": "runc", "ShmSize": 8_388_608, "Init": true,
            "ContainerIDFile": "/tmp/id", "ConsoleSize": [24, 80], "VolumeDriver": "local"})),
        ),
        (
            "a health check",
            json!({"Healthcheck": {"Test": ["CMD", "true"], "Interval": 2_000_000_000}, "StopSignal": "SIGINT",
            "StopTimeout": -1, "Labels": {"a": "b"}, "User": "1", "WorkingDir": "/tmp"}),
        ),
    ]
}

/// The request for a container like the inspected one, as those tools build it.
fn recreate_request(shown: &Value) -> Value {
    let mut request = shown["Config"].clone();
    request["HostConfig"] = shown["HostConfig"].clone();
    request["NetworkingConfig"] = json!({"EndpointsConfig": shown["NetworkSettings"]["Networks"]});
    request
}

/// The part of an inspection that both containers must share.
fn shared_part(shown: &Value) -> Value {
    let mut networks = shown["NetworkSettings"]["Networks"].clone();
    for endpoint in networks.as_object_mut().into_iter().flat_map(|networks| networks.values_mut()) {
        endpoint.as_object_mut().unwrap().retain(|key, _| !["EndpointID", "DNSNames"].contains(&key.as_str()));
    }
    json!([shown["Config"], shown["HostConfig"], shown["Path"], shown["Args"], networks])
}

#[tokio::test]
async fn containers_can_be_created_again_from_their_inspection() {
    let face = Face::open().await;
    face.send("POST", "/networks/create", &json!({"Name": "net"})).await;
    for (kind, mut body) in requests() {
        body["Image"] = "bb:1".into();
        if body["Cmd"].is_null() {
            body["Cmd"] = json!(["sleep", "9"]);
        }
        face.send("POST", "/containers/create?name=box", &body).await;
        let first = face.get("/containers/box/json").await;
        face.send("DELETE", "/containers/box", &Value::Null).await;
        face.send("POST", "/containers/create?name=box", &recreate_request(&first)).await;
        let second = face.get("/containers/box/json").await;
        assert_eq!(shared_part(&first), shared_part(&second), "{kind}");
        face.send("DELETE", "/containers/box", &Value::Null).await;
    }
}

#[tokio::test]
async fn inspection_shows_what_was_posted() {
    let face = Face::open().await;
    for (kind, mut body) in requests() {
        body["Image"] = "bb:1".into();
        if kind.contains("network") {
            // dockerd replaces the name `default`, and the fake has no other networks.
            continue;
        }
        face.send("POST", "/containers/create?name=box", &body).await;
        let shown = face.get("/containers/box/json").await;
        for (key, posted) in body["HostConfig"].as_object().into_iter().flatten() {
            // dockerd sets the driver.
            let mut posted = posted.clone();
            if key == "LogConfig" {
                posted["Type"] = "json-file".into();
            }
            if key == "Mounts" {
                continue;
            }
            assert!(contains(&shown["HostConfig"][key], &posted), "{kind}: {key} is {}", shown["HostConfig"][key]);
        }
        for key in ["ExposedPorts", "Env", "Volumes", "StopTimeout", "Labels"] {
            assert!(contains(&shown["Config"][key], &body[key]), "{kind}: {key} is {}", shown["Config"][key]);
        }
        face.send("DELETE", "/containers/box", &Value::Null).await;
    }
}

/// Whether `whole` contains everything in `part`; null matches anything.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (_, Value::Null) => true,
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(key, value)| contains(whole.get(key).unwrap_or(&Value::Null), value))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| contains(whole, part))
        }
        (whole, part) => whole == part,
    }
}

#[tokio::test]
async fn services_networks_and_volumes_can_be_created_again_from_their_inspection() {
    let face = Face::open().await;
    let subnet = json!({"Driver": "default", "Config": [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1"}]});
    let cases = [
        (
            "networks",
            "",
            json!({"Name": "x", "Driver": "overlay", "Attachable": true, "Labels": {"a": "b"}, "IPAM": subnet}),
        ),
        ("networks", "", json!({"Name": "x", "Attachable": true, "Internal": true, "Options": {"k": "v"}})),
        ("volumes", "", json!({"Name": "x", "Labels": {"a": "b"}, "DriverOpts": {"type": "tmpfs"}})),
        (
            "services",
            "Spec",
            json!({"Name": "x", "Labels": {"a": "b"}, "Mode": {"Global": {}}, "TaskTemplate": {
            "ContainerSpec": {"Image": "bb:1", "Args": ["sleep", "9"], "Env": ["A=1"], "Hosts": ["1.2.3.4 a"],
                "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}}},
            "Resources": {"Limits": {"NanoCPUs": 500_000_000}}, "Placement": {"Constraints": ["node.role==manager"]}},
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}),
        ),
    ];
    for (path, part, body) in cases {
        face.send("POST", &format!("/{path}/create"), &body).await;
        let shown = face.get(&format!("/{path}/x")).await;
        let mut request = if part.is_empty() { shown.clone() } else { shown[part].clone() };
        if path == "volumes" {
            // Requests name the options differently.
            request["DriverOpts"] = shown["Options"].clone();
        }
        face.send("DELETE", &format!("/{path}/x"), &Value::Null).await;
        face.send("POST", &format!("/{path}/create"), &request).await;
        let mut again = face.get(&format!("/{path}/x")).await;
        for own in ["Id", "ID", "Created", "CreatedAt", "UpdatedAt", "Version", "Endpoint"] {
            if let Some(value) = shown.get(own) {
                again[own] = value.clone();
            }
        }
        assert_eq!(again, shown, "{path}");
        face.send("DELETE", &format!("/{path}/x"), &Value::Null).await;
    }
}

#[tokio::test]
async fn a_client_before_1_41_gets_the_nodes_cgroup_namespace_on_cgroup_version_1() {
    let face = Face::open().await;
    for (version, expected) in [("1.40", Some(true)), ("1.41", None)] {
        let body = json!({"Image": "bb:1", "Cmd": ["true"]});
        let created = face.send("POST", &format!("/v{version}/containers/create"), &body).await;
        let container = face.world.engine("nodeA").container(created["Id"].as_str().unwrap()).await.unwrap();
        assert_eq!(container.config.isolation.host_cgroups, expected, "{version}");
    }
}
