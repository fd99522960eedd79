//! Writes a stack of the cluster as a Compose file. Applying that file changes nothing.
//!
//! Each field of a spec is removed as it is written. Remaining fields have no equivalent in Compose and are reported,
//! so nothing is lost silently. The content of secrets cannot be read, so secrets and configs are written as external.

mod container_keys;
mod deploy;
mod mounts;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use skep_docker_json::fields::canonical;
use skep_proto::labels::DEPENDS_ON_LABEL;
use skep_proto::model::dependency::{self, Condition};
use skep_proto::model::task_network::SHARED_NETWORK;
use skep_proto::reference::full_image;
use skep_proto::reference::without_digest;

use crate::export::{Export, ExportError, Obstacle, VNI_OPTION};
use crate::stack::{IMAGE_LABEL, STACK_LABEL};
use crate::yaml_text::{self, Dollar};

/// # Errors
/// One line for each field that a Compose file cannot express.
pub fn export(from: &Export<'_>) -> Result<String, ExportError> {
    let mut writer =
        Writer { from, networks: BTreeMap::new(), volumes: Map::new(), files: BTreeMap::new(), problems: Vec::new() };
    let mut services = Map::new();
    for (name, spec) in &from.services {
        match name.strip_prefix(&format!("{}_", from.stack)) {
            Some(key) if !key.is_empty() => drop(services.insert(key.to_owned(), writer.service(name, spec))),
            _ => writer.problems.push(Obstacle::ForeignName { name: name.clone(), stack: from.stack.to_owned() }),
        }
    }
    let mut file =
        Map::from_iter([("name".to_owned(), json!(from.stack)), ("services".to_owned(), Value::Object(services))]);
    let networks: Map<String, Value> =
        writer.networks.iter().map(|(key, name)| (key.clone(), network(from, key, name))).collect();
    let files = |list: &str| -> Map<String, Value> {
        let own = writer.files.iter().filter(|((l, _), _)| l == list);
        own.map(|((_, key), name)| (key.clone(), json!({"external": true, "name": name}))).collect()
    };
    for (key, section) in [
        ("networks", networks),
        ("volumes", writer.volumes.clone()),
        ("secrets", files("secrets")),
        ("configs", files("configs")),
    ] {
        if !section.is_empty() {
            file.insert(key.to_owned(), Value::Object(section));
        }
    }
    if !writer.problems.is_empty() {
        return Err(ExportError::Obstacles(writer.problems));
    }
    Ok(yaml_text::write(&Value::Object(file), Dollar::Doubled))
}

fn network(from: &Export<'_>, key: &str, name: &str) -> Value {
    let Some(shown) = from.networks.get(name) else { return json!({"external": true, "name": name}) };
    let mut out = Map::new();
    if name != format!("{}_{key}", from.stack) {
        out.insert("name".into(), json!(name));
    }
    for (word, member) in [("attachable", "Attachable"), ("internal", "Internal"), ("enable_ipv6", "EnableIPv6")] {
        if shown[member] == true {
            out.insert(word.into(), json!(true));
        }
    }
    out.extend(container_keys::ipam(from, name, shown).map(|ipam| ("ipam".to_owned(), ipam)));
    // The cluster adds the VNI that it allocated.
    let options: Map<String, Value> = members(&shown["Options"]).filter(|(k, _)| k.as_str() != VNI_OPTION).collect();
    if !options.is_empty() {
        out.insert("driver_opts".into(), Value::Object(options));
    }
    let labels: Map<String, Value> = members(&shown["Labels"]).filter(|(k, _)| k.as_str() != STACK_LABEL).collect();
    if !labels.is_empty() {
        out.insert("labels".into(), Value::Object(labels));
    }
    Value::Object(out)
}

fn members(value: &Value) -> impl Iterator<Item = (String, Value)> + '_ {
    value.as_object().into_iter().flatten().map(|(k, v)| (k.clone(), v.clone()))
}

struct Writer<'a> {
    from: &'a Export<'a>,
    /// Name in the cluster, by key.
    networks: BTreeMap<String, String>,
    volumes: Map<String, Value>,
    /// Name in the cluster, by (`secrets` or `configs`, key).
    files: BTreeMap<(String, String), String>,
    problems: Vec<Obstacle>,
}

/// Removes a field whose name may contain dots.
fn remove(value: &mut Value, key: &str) -> Option<Value> {
    value.as_object_mut()?.remove(key)
}

/// Removes the field at a path.
fn take(value: &mut Value, path: &str) -> Option<Value> {
    let (first, rest) = path.split_once('.').map_or((path, None), |(f, r)| (f, Some(r)));
    let map = value.as_object_mut()?;
    let Some(rest) = rest else { return map.remove(first) };
    let taken = take(map.get_mut(first)?, rest);
    if map.get(first).is_some_and(|v| v.as_object().is_some_and(Map::is_empty)) {
        map.remove(first);
    }
    taken
}

/// One step is `x-pre-deploy`, which all releases of Compose accept.
fn pre_start(spec: &mut Value, out: &mut Value) {
    let Some(Value::Array(steps)) = take(spec, "TaskTemplate.PreDeploy") else { return };
    let keys = [
        ("Command", "entrypoint"),
        ("Args", "command"),
        ("Image", "image"),
        ("User", "user"),
        ("Dir", "working_dir"),
        ("Env", "environment"),
        ("Privileged", "privileged"),
    ];
    let written = |step: &Value| -> Value {
        keys.iter().filter_map(|(member, key)| Some((*key, step.get(member)?.clone()))).collect()
    };
    match steps.as_slice() {
        [only] => out[skep_proto::labels::PRE_DEPLOY_KEY] = written(only),
        _ => out["pre_start"] = steps.iter().map(written).collect(),
    }
}

/// Converts nanoseconds to a duration.
fn duration(value: &Value) -> Value {
    json!(format!("{}ns", value.as_u64().unwrap_or(0)))
}

impl Writer<'_> {
    fn service(&mut self, name: &str, spec: &Value) -> Value {
        let mut spec = canonical(&mounts::without_storage(spec));
        let mut out = json!({});
        drop(take(&mut spec, "Name"));
        container_keys::write_container(&mut spec, &mut out);
        self.labels(&mut spec, &mut out);
        self.container(&mut spec, &mut out);
        self.networks(name, &mut spec, &mut out);
        container_keys::write(&mut spec, &mut out);
        deploy::write(&mut spec, &mut out);
        ports(&mut spec, &mut out);
        pre_start(&mut spec, &mut out);
        if let Some(log) = take(&mut spec, "TaskTemplate.LogDriver") {
            out["logging"] =
                json!({"driver": log["Name"], "options": log.get("Options").cloned().unwrap_or(json!({}))});
        }
        if spec["TaskTemplate"]["Pod"] == json!({"Name": "", "First": {"role": "Main", "pull": "Never"}}) {
            drop(take(&mut spec, "TaskTemplate.Pod"));
            out["pull_policy"] = json!("never");
        }
        let mut left = Vec::new();
        leaves(&spec, &mut Vec::new(), &mut left);
        let of = |path: String| Obstacle::ComposeField { name: name.to_owned(), path };
        self.problems.extend(left.into_iter().map(of));
        out
    }

    fn labels(&mut self, spec: &mut Value, out: &mut Value) {
        let mut labels: Map<String, Value> = take(spec, "Labels").as_ref().map(members).into_iter().flatten().collect();
        labels.remove(STACK_LABEL);
        if spec["Mode"]["Replicated"].is_object()
            && let Some(name) = labels.remove(skep_proto::labels::CONTAINER_NAME_LABEL)
        {
            out["container_name"] = name;
        }
        if spec["Mode"]["Replicated"].is_object()
            && let Some(Value::String(ports)) = labels.remove(skep_proto::labels::EXPOSE_LABEL)
        {
            out["expose"] = ports.split(',').collect();
        }
        let written = labels.remove(IMAGE_LABEL).and_then(|v| v.as_str().map(str::to_owned));
        let image = take(spec, "TaskTemplate.ContainerSpec.Image")
            .and_then(|v| v.as_str().map(str::to_owned))
            .unwrap_or_default();
        // The image as the file had it. If a client resolved its digest, the next apply finds the digest again.
        let tagged = full_image(without_digest(&image));
        out["image"] = json!(written.filter(|w| full_image(w) == image || full_image(w) == tagged).unwrap_or(image));
        let prefix = format!("{}_", self.from.stack);
        let all = labels.iter().map(|(k, v)| (k.clone(), v.as_str().unwrap_or_default().to_owned())).collect();
        let dependencies = dependency::read(&all).unwrap_or_default();
        if !dependencies.is_empty() && dependencies.iter().all(|d| self.from.services.contains_key(&d.service)) {
            labels.remove(DEPENDS_ON_LABEL);
            for d in &dependencies {
                let key = d.service.strip_prefix(&prefix).unwrap_or(&d.service);
                let condition: Condition = d.condition;
                out["depends_on"][key] = json!({"condition": condition.as_str()});
                if !d.is_required {
                    out["depends_on"][key]["required"] = json!(false);
                }
            }
        }
        if !labels.is_empty() {
            out["deploy"]["labels"] = Value::Object(labels);
        }
    }

    fn container(&mut self, spec: &mut Value, out: &mut Value) {
        let mut container = take(spec, "TaskTemplate.ContainerSpec").unwrap_or_else(|| json!({}));
        for (member, key) in [
            ("Command", "entrypoint"),
            ("Args", "command"),
            ("Hostname", "hostname"),
            ("Dir", "working_dir"),
            ("User", "user"),
            ("Groups", "group_add"),
            ("TTY", "tty"),
            ("OpenStdin", "stdin_open"),
            ("ReadOnly", "read_only"),
            ("StopSignal", "stop_signal"),
            ("Init", "init"),
            ("Sysctls", "sysctls"),
            ("OomScoreAdj", "oom_score_adj"),
            ("CapabilityAdd", "cap_add"),
            ("CapabilityDrop", "cap_drop"),
            ("DNSConfig.Nameservers", "dns"),
            ("DNSConfig.Search", "dns_search"),
            ("DNSConfig.Options", "dns_opt"),
            ("Env", "environment"),
        ] {
            if let Some(value) = take(&mut container, member) {
                out[key] = value;
            }
        }
        if let Some(mut labels) = take(&mut container, "Labels") {
            drop(remove(&mut labels, STACK_LABEL));
            if labels.as_object().is_some_and(|l| !l.is_empty()) {
                out["labels"] = labels;
            }
        }
        if let Some(grace) = take(&mut container, "StopGracePeriod") {
            out["stop_grace_period"] = duration(&grace);
        }
        let mut options = Vec::new();
        if take(&mut container, "Privileges.NoNewPrivileges").is_some() {
            options.push("no-new-privileges:true");
        }
        if container["Privileges"]["Seccomp"]["Mode"] == "unconfined" {
            drop(take(&mut container, "Privileges.Seccomp.Mode"));
            options.push("seccomp:unconfined");
        }
        if container["Privileges"]["AppArmor"]["Mode"] == "disabled" {
            drop(take(&mut container, "Privileges.AppArmor.Mode"));
            options.push("apparmor:unconfined");
        }
        if !options.is_empty() {
            out["security_opt"] = json!(options);
        }
        if take(&mut container, "Privileges.Privileged").is_some() {
            out["privileged"] = json!(true);
        }
        if let Some(Value::Array(devices)) = take(&mut container, "Privileges.Devices") {
            let text = |device: &Value, key: &str| device[key].as_str().unwrap_or_default().to_owned();
            let line = |device: &Value| {
                let parts = ["PathOnHost", "PathInContainer", "CgroupPermissions"].map(|key| text(device, key));
                if skep_proto::model::isolation::is_cdi_name(&parts[0]) {
                    json!(parts[0])
                } else {
                    json!(parts.join(":"))
                }
            };
            out["devices"] = devices.iter().map(line).collect();
        }
        if let Some(Value::Array(hosts)) = take(&mut container, "Hosts") {
            let line =
                |h: &Value| h.as_str().and_then(|h| h.split_once(' ')).map(|(ip, name)| json!(format!("{name}={ip}")));
            out["extra_hosts"] = hosts.iter().filter_map(line).collect();
        }
        for (limit, value) in take(&mut container, "Ulimits").as_ref().map(members).into_iter().flatten() {
            let number = |member: &str| value.get(member).cloned().unwrap_or(json!(0));
            out["ulimits"][limit] = json!({"soft": number("Soft"), "hard": number("Hard")});
        }
        if let Some(mut check) = take(&mut container, "Healthcheck") {
            for (member, key) in [
                ("Interval", "interval"),
                ("Timeout", "timeout"),
                ("StartPeriod", "start_period"),
                ("StartInterval", "start_interval"),
            ] {
                if let Some(value) = take(&mut check, member) {
                    out["healthcheck"][key] = duration(&value);
                }
            }
            for (member, key) in [("Test", "test"), ("Retries", "retries")] {
                if let Some(value) = take(&mut check, member) {
                    out["healthcheck"][key] = value;
                }
            }
            put_back(&mut container, "Healthcheck", check);
        }
        self.files(&mut container, out, "Secrets", "secrets", "SecretName");
        self.files(&mut container, out, "Configs", "configs", "ConfigName");
        self.mounts(&mut container, out);
        put_back(&mut spec["TaskTemplate"], "ContainerSpec", container);
    }

    fn files(&mut self, container: &mut Value, out: &mut Value, member: &str, key: &str, name: &str) {
        let mut uses = Vec::new();
        for (_, reference) in take(container, member).as_ref().map(members).into_iter().flatten() {
            let source = reference[name].as_str().unwrap_or_default().to_owned();
            self.files.insert((key.to_owned(), source.clone()), source.clone());
            let file = &reference["File"];
            let mode = file["Mode"].as_u64().unwrap_or(0);
            let owner = |word: &str| file[word].as_str().unwrap_or("0").to_owned();
            uses.push(json!({"source": source, "target": file["Name"], "uid": owner("UID"), "gid": owner("GID"), "mode": format!("0{mode:o}")}));
        }
        if !uses.is_empty() {
            out[key] = Value::Array(uses);
        }
    }

    fn networks(&mut self, service: &str, spec: &mut Value, out: &mut Value) {
        let own = service.strip_prefix(&format!("{}_", self.from.stack)).unwrap_or(service);
        for (name, mut attachment) in take(spec, "TaskTemplate.Networks").as_ref().map(members).into_iter().flatten() {
            drop(take(&mut attachment, "Target"));
            if let Some(other) = name.strip_prefix(&format!("{SHARED_NETWORK}{}_", self.from.stack)) {
                out["network_mode"] = json!(format!("service:{other}"));
                continue;
            }
            let key = name.strip_prefix(&format!("{}_", self.from.stack)).unwrap_or(&name).to_owned();
            self.networks.insert(key.clone(), name);
            out["networks"][&key] = json!({});
            if let Some(Value::Array(mut aliases)) = take(&mut attachment, "Aliases") {
                // The service's own name is always an alias.
                aliases.retain(|alias| alias != own);
                if !aliases.is_empty() {
                    out["networks"][&key]["aliases"] = Value::Array(aliases);
                }
            }
            if let Some(options) = take(&mut attachment, "DriverOpts") {
                container_keys::write_options(options, &mut out["networks"][&key]);
            }
        }
    }
}

/// Puts the rest of a removed object back, so that it is reported.
fn put_back(value: &mut Value, key: &str, part: Value) {
    if part.as_object().is_some_and(|p| !p.is_empty()) {
        value[key] = part;
    }
}

fn ports(spec: &mut Value, out: &mut Value) {
    let mut ports = Vec::new();
    for (_, port) in take(spec, "EndpointSpec.Ports").as_ref().map(members).into_iter().flatten() {
        let mut written = json!({});
        for (member, word) in [
            ("TargetPort", "target"),
            ("PublishedPort", "published"),
            ("Protocol", "protocol"),
            ("HostIP", "host_ip"),
            ("PublishMode", "mode"),
            ("Name", "name"),
        ] {
            if let Some(value) = port.get(member) {
                written[word] = value.clone();
            }
        }
        ports.push(written);
    }
    if !ports.is_empty() {
        out["ports"] = Value::Array(ports);
    }
}

/// The paths of all remaining fields.
fn leaves(value: &Value, path: &mut Vec<String>, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            for (key, value) in map {
                path.push(key.clone());
                leaves(value, path, found);
                path.pop();
            }
        }
        Value::Null => {}
        _ => found.push(path.join(".")),
    }
}
